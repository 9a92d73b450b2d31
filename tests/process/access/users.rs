//! Users and ACL rules stored in the cluster take effect on all nodes immediately.

use std::net::SocketAddr;
use std::process::Stdio;

use codec::{ProtocolVersion, Qos, ReasonCode};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, wait_until};
use tokio::io::AsyncWriteExt;

use crate::cli::commands::{ask, ask_json, holdfast, run};
use crate::cluster::histories::{fingerprint, wait_purged};
use crate::harness::access::{Files, cluster, connected, expect_ended, refused, transient};
use crate::harness::exchange::Sent;
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;

/// A command that asks for a password.
async fn ask_with_password(admin: SocketAddr, arguments: &[&str], password: &str) -> String {
    let mut command = holdfast(arguments);
    command.args(["--url", &format!("http://{admin}")]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input
        .write_all(format!("{password}\n").as_bytes())
        .await
        .unwrap();
    drop(input);
    let output = child.wait_with_output().await.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn a_user_may_log_in_on_every_node_as_soon_as_the_command_returns() {
    let name = "a_user_may_log_in_on_every_node_as_soon_as_the_command_returns";
    let mut cluster = cluster(name, 3, "anonymous = false\n".to_owned()).await;
    let login = |client: &str, password: &str| transient(client, V5, ("alice", password));
    // A node refuses an address after ten failures.
    for round in 0..3 {
        let first = format!("first-{round}");
        let admin = cluster.admin(1 + round % 3);
        ask_with_password(admin, &["users", "add", "alice"], &first).await;
        let mut clients = Vec::new();
        for node in 1..=3 {
            let client = format!("c{node}");
            clients.push(connected(&cluster, node, &login(&client, &first)).await);
            let other = refused(&cluster, node, &login("other", "wrong")).await;
            assert_eq!(other, Some(ReasonCode::BadUserNameOrPassword));
        }
        ask_with_password(admin, &["users", "password", "alice"], "second").await;
        for (node, client) in (1..=3).zip(&mut clients) {
            expect_ended(client, V5, ReasonCode::NotAuthorized).await;
            let old = refused(&cluster, node, &login("old", &first)).await;
            assert_eq!(old, Some(ReasonCode::BadUserNameOrPassword));
            connected(&cluster, node, &login("new", "second")).await;
        }
        ask(admin, &["users", "remove", "alice"]).await;
        for node in 1..=3 {
            refused(&cluster, node, &login("gone", "second")).await;
        }
    }
    let url = format!("http://{}", cluster.admin(1));
    let nobody = run(&["users", "remove", "alice", "--url", &url]).await;
    assert!(
        nobody.error.contains("user \"alice\" does not exist"),
        "{}",
        nobody.error
    );

    // Files and the cluster's users go together, and all of it is durable.
    let files = Files::new();
    files.passwords(&[("bob", "b"), ("carol", "c")]);
    let path = files.path("passwd");
    ask(
        cluster.admin(2),
        &["users", "import", path.to_str().unwrap()],
    )
    .await;
    ask(cluster.admin(2), &["users", "groups", "bob", "ops", "dev"]).await;
    cluster.restart_all().await;
    connected(&cluster, 3, &transient("b", V5, ("bob", "b"))).await;
    let users = ask_json(cluster.admin(3), &["users", "list"]).await;
    let expected = serde_json::json!([
        { "name": "bob", "groups": ["ops", "dev"] },
        { "name": "carol", "groups": [] },
    ]);
    assert_eq!(users["users"], expected);
}

/// Whether a message to that topic gets through to a subscriber who may see everything.
async fn gets_through(client: &mut Client, watcher: &mut Client, topic: &str) -> bool {
    Sent::new(topic, "x", Qos::AtMostOnce)
        .publish(client, 1)
        .await;
    Sent::new("open", "end", Qos::AtMostOnce)
        .publish(client, 1)
        .await;
    let first = watcher.take_message().await;
    if first.topic == "open" {
        return false;
    }
    assert_eq!(watcher.take_message().await.topic, "open");
    true
}

#[tokio::test]
async fn rules_hold_for_connected_clients_on_all_nodes() {
    let name = "rules_hold_for_connected_clients_on_all_nodes";
    let cluster = cluster(name, 3, "anonymous = true\n".to_owned()).await;
    let admin = cluster.admin(1);
    ask_with_password(admin, &["users", "add", "boss", "--group", "ops"], "b").await;
    let mut watcher = connected(&cluster, 2, &transient("w", V5, ("boss", "b"))).await;
    watcher.subscribe("#", Qos::AtMostOnce).await;
    let mut client = connected(&cluster, 3, &transient("c", V5, ("", ""))).await;
    assert!(gets_through(&mut client, &mut watcher, "a/b").await);

    let add = async |who: &str, allow: &str, topic: &str| {
        let rule = [
            "rules",
            "add",
            "--who",
            who,
            allow,
            "publish,subscribe",
            topic,
        ];
        ask(admin, &rule).await
    };
    add("group:ops", "--allow", "#").await;
    let said = add("all", "--allow", "open").await;
    assert!(
        said.contains("anything that no rule allows is denied"),
        "{said}"
    );
    // Not refused and ended: QoS 0 is only dropped.
    assert!(!gets_through(&mut client, &mut watcher, "a/b").await);
    add("anonymous", "--allow", "a/#").await;
    assert!(gets_through(&mut client, &mut watcher, "a/b").await);
    let denied = [
        "rules", "add", "--before", "1", "--who", "client:c", "--deny", "publish", "a/b",
    ];
    ask(admin, &denied).await;
    assert!(!gets_through(&mut client, &mut watcher, "a/b").await);
    ask(admin, &["rules", "remove", "1"]).await;
    assert!(gets_through(&mut client, &mut watcher, "a/b").await);

    let list = ask(cluster.admin(3), &["rules", "list"]).await;
    assert_eq!(list.lines().count(), 4, "{list}");
    let url = format!("http://{admin}");
    let wrong = [
        "rules", "add", "--who", "role:x", "--allow", "publish", "a", "--url", &url,
    ];
    let wrong = run(&wrong).await;
    assert_eq!(wrong.code, 1, "{}", wrong.error);
    let expected = "invalid --who \"role:x\": expected";
    assert!(wrong.error.contains(expected), "{}", wrong.error);
}

/// A container brings its first user along, once.
#[tokio::test]
async fn a_new_cluster_gets_the_user_of_the_configuration() {
    let name = "a_new_cluster_gets_the_user_of_the_configuration";
    let auth = "anonymous = false\nfirst_user = \"root\"\nfirst_password = \"r\"\n".to_owned();
    let options = ClusterOptions { auth, ..options() };
    let mut cluster = Cluster::start(name, options).await;
    let login = |password| transient("c", V5, ("root", password));
    wait_until("the user is there", READY_WITHIN, async || {
        let history = cluster.history();
        Client::connect(cluster.mqtt(2), &login("r"), history)
            .await
            .is_ok()
    })
    .await;
    ask_with_password(cluster.admin(1), &["users", "password", "root"], "other").await;
    cluster.restart_all().await;
    connected(&cluster, 1, &login("other")).await;
    let printed = ask_json(cluster.admin(1), &["users", "list"]).await;
    assert_eq!(printed["users"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn users_and_rules_hold_on_a_node_that_restarts_and_catches_up_by_snapshot() {
    let name = "users_and_rules_hold_on_a_node_that_restarts_and_catches_up_by_snapshot";
    let options = ClusterOptions {
        shards: 1,
        snapshot_after: 16,
        auth: "anonymous = true\n".to_owned(),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let admin = cluster.admin(1);
    ask_with_password(admin, &["users", "add", "boss"], "b").await;
    for (who, topic) in [("user:boss", "#"), ("all", "open")] {
        let allow = "publish,subscribe";
        ask(
            admin,
            &["rules", "add", "--who", who, "--allow", allow, topic],
        )
        .await;
    }
    cluster.terminate_and_wait(3).await;
    let stopped_at = fingerprint(&cluster, 3).await;
    // Each connection adds at least one entry to the log.
    for _ in 0..50 {
        connected(&cluster, 1, &transient("filler", V5, ("", ""))).await;
    }
    // Either node can be the leader.
    for node in [1, 2] {
        wait_purged(&cluster, node, &stopped_at).await;
    }
    cluster.restart(3);
    cluster.wait_node_ready(3).await;
    let installed = cluster.metric(3, "holdfast_raft_snapshots_total", ("event", "installed"));
    assert!(installed.await > 0.0);

    let guess = refused(&cluster, 3, &transient("g", V5, ("boss", "guess"))).await;
    assert_eq!(guess, Some(ReasonCode::BadUserNameOrPassword));
    let mut watcher = connected(&cluster, 2, &transient("w", V5, ("boss", "b"))).await;
    watcher.subscribe("#", Qos::AtMostOnce).await;
    let mut client = connected(&cluster, 3, &transient("c", V5, ("", ""))).await;
    assert!(!gets_through(&mut client, &mut watcher, "secret").await);
}
