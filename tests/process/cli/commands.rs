//! The `holdfast` commands that query a node, with text and JSON output.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::ports::Port;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, client_id_in_shard, wait_until};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::harness::access::{self, Files};
use crate::harness::scene::options;

const IN_TIME: Duration = Duration::from_secs(60);

/// What a command printed, and its exit code.
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) error: String,
}

pub(crate) fn holdfast(arguments: &[&str]) -> Command {
    let mut command = Command::new(options().binary);
    command.args(arguments);
    for variable in ["HOLDFAST_URL", "HOLDFAST_TOKEN_FILE", "HOLDFAST_MQTT_URL"] {
        command.env_remove(variable);
    }
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

pub(crate) async fn run(arguments: &[&str]) -> Ran {
    let output = timeout(IN_TIME, holdfast(arguments).output()).await;
    let output = output.expect("it ends in time").expect("it starts");
    Ran {
        code: output.status.code().expect("it was not killed"),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        error: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Runs a command that asks the admin port, and must succeed.
pub(crate) async fn ask(admin: SocketAddr, arguments: &[&str]) -> String {
    let url = format!("http://{admin}");
    let ran = run(&[arguments, &["--url", &url]].concat()).await;
    assert_eq!(ran.code, 0, "{arguments:?}: {}{}", ran.out, ran.error);
    ran.out
}

pub(crate) async fn ask_json(admin: SocketAddr, arguments: &[&str]) -> Value {
    let out = ask(admin, &[arguments, &["--json"]].concat()).await;
    serde_json::from_str(&out).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {out}"))
}

#[tokio::test]
async fn commands_show_and_change_the_cluster() {
    let name = "commands_show_and_change_the_cluster";
    let cluster = Cluster::start(name, options()).await;
    let admin = cluster.admin(2);
    let options = ConnectOptions::persistent("shown", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    client.subscribe("s/+", Qos::AtLeastOnce).await;

    // A node is ready with a majority, possibly before all its links are up.
    wait_until("the cluster is healthy", IN_TIME, async || {
        let status = ask(admin, &["status"]).await;
        status.starts_with("cluster test: healthy\n")
    })
    .await;
    assert_eq!(
        ask_json(admin, &["status"]).await["nodes"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
    assert_eq!(ask_json(admin, &["members", "list"]).await[2]["id"], 3);
    assert_eq!(ask(admin, &["healthcheck"]).await, "ok\n");
    assert_eq!(ask(admin, &["healthcheck", "--live"]).await, "ok\n");
    let url = format!("http://{admin}");
    // A node that has just started may not be able to lead yet.
    wait_until("the leaderships are balanced", IN_TIME, async || {
        run(&["leader", "balance", "--url", &url]).await.code == 0
    })
    .await;

    wait_until("the node has applied that", IN_TIME, async || {
        let list = ask_json(admin, &["sessions", "list", "--filter", "client=sho*"]).await;
        list["clients"][0]["client_id"] == "shown"
    })
    .await;
    let shown = ask(admin, &["sessions", "show", "shown"]).await;
    assert!(
        shown.contains("connection.address") && shown.contains("s/+"),
        "{shown}"
    );
    wait_until("node 1 remembers that it was there", IN_TIME, async || {
        let history = cluster.get(2, "/api/v1/nodes/1/history").await;
        history.is_some_and(|(_, text)| text.contains("\"connections\":1"))
    })
    .await;
    let matching = ask_json(admin, &["topics", "match", "s/1"]).await;
    assert_eq!(matching["subscriptions"][0]["filter"], "s/+");
    let none = ask_json(admin, &["subscriptions", "list", "--topic", "x"]).await;
    assert_eq!(none["subscriptions"], serde_json::json!([]));

    assert!(
        ask(admin, &["sessions", "kick", "shown"])
            .await
            .contains("closed")
    );
    client.expect_closed(IN_TIME).await;
    ask(admin, &["sessions", "kick", "shown", "--purge"]).await;
    let absent = run(&["sessions", "show", "shown", "--url", &url]).await;
    assert_eq!(absent.code, 1, "{}{}", absent.out, absent.error);
}

/// A script that drains one node after another must not get past the quorum check.
#[tokio::test]
async fn peers_know_of_a_drain_when_the_command_returns() {
    let name = "peers_know_of_a_drain_when_the_command_returns";
    let cluster = Cluster::start(name, options()).await;
    let url = format!("http://{}", cluster.admin(2));
    let may_stop = async |node: &str| {
        run(&["drain", "--check", "--node", node, "--url", &url])
            .await
            .code
            == 0
    };
    for _ in 0..5 {
        wait_until("either node can be stopped", IN_TIME, async || {
            may_stop("2").await && may_stop("3").await
        })
        .await;
        ask(cluster.admin(3), &["drain", "--node", "3"]).await;
        assert!(!may_stop("2").await);
        ask(cluster.admin(3), &["undrain", "--node", "3"]).await;
    }
}

/// Before somebody stops a node, also one that nobody has drained.
#[tokio::test]
async fn a_node_says_whether_it_may_be_stopped() {
    let name = "a_node_says_whether_it_may_be_stopped";
    let mut cluster = Cluster::start(name, options()).await;
    let url = format!("http://{}", cluster.admin(1));
    let check = async |node: &str| run(&["drain", "--check", "--node", node, "--url", &url]).await;
    wait_until("each may be stopped", IN_TIME, async || {
        check("1").await.code == 0 && check("2").await.code == 0
    })
    .await;
    assert_eq!(check("2").await.out, "node 2 can be stopped safely\n");
    cluster.kill(3);
    wait_until("node 2 is needed", IN_TIME, async || {
        check("2").await.code == 1
    })
    .await;
    let refused = check("2").await.error;
    assert!(
        refused.contains("holdfast: stopping node 2 would lose the quorum: 1 of 3"),
        "{refused}"
    );
    // Nothing was done: it serves on once the dead node's shards have other leaders.
    cluster.wait_node_ready(2).await;
    let status = ask(cluster.admin(1), &["status"]).await;
    assert!(
        status.starts_with("cluster test: degraded: node 3 is unreachable"),
        "{status}"
    );
    let admin = format!("http://{}", cluster.admin(1));
    let compare = async || run(&["compare", "--url", &admin]).await;
    // A comparison cannot start while node 1 still forwards to a leader on node 3.
    wait_until("a comparison names the member", IN_TIME, async || {
        let compared = compare().await;
        assert_ne!(compared.code, 0, "{}", compared.out);
        compared.code == 1 && compared.error.contains("node 3 was not compared")
    })
    .await;
}

#[tokio::test]
async fn subscribe_prints_jobs_that_arrive_before_the_suback() {
    let name = "subscribe_prints_jobs_that_arrive_before_the_suback";
    let cluster = Cluster::start(name, options()).await;
    let (url, group) = (format!("mqtt://{}", cluster.mqtt(1)), "$share/g/jobs");
    ask(cluster.admin(1), &["groups", "declare", group]).await;
    for job in ["one", "two", "three"] {
        run(&["publish", "jobs", "-q", "1", "-m", job, "--url", &url]).await;
    }
    let ran = run(&["subscribe", group, "-q", "1", "--count", "3", "--url", &url]).await;
    assert_eq!(ran.out, "jobs one\njobs two\njobs three\n", "{}", ran.error);
}

/// Also as the smoke test of an installation: one node, with the handshake of each QoS.
#[tokio::test]
async fn publish_and_subscribe_are_a_client_of_every_qos() {
    let name = "publish_and_subscribe_are_a_client_of_every_qos";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            ..options()
        },
    )
    .await;
    let url = format!("mqtt://{}", cluster.mqtt(1));
    let mut subscriber = holdfast(&["subscribe", "p/#", "-q", "2", "--count", "3", "--url", &url])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(subscriber.stdout.take().expect("it is piped")).lines();
    let admin = cluster.admin(1);
    wait_until("it has subscribed", IN_TIME, async || {
        let list = ask_json(admin, &["subscriptions", "list"]).await;
        list["subscriptions"][0]["filter"] == "p/#"
    })
    .await;
    for qos in ["0", "1", "2"] {
        let message = format!("at {qos}");
        let ran = run(&[
            "publish", "p/q", "--qos", qos, "-m", &message, "--retain", "--url", &url,
        ])
        .await;
        assert_eq!(ran.code, 0, "{}", ran.error);
        let line = timeout(IN_TIME, lines.next_line())
            .await
            .expect("in time")
            .unwrap();
        assert_eq!(line.as_deref(), Some(format!("p/q at {qos}").as_str()));
    }
    let ended = timeout(IN_TIME, subscriber.wait())
        .await
        .expect("it ends in time")
        .unwrap();
    assert!(ended.success());

    assert_eq!(ask(admin, &["retained", "get", "p/q"]).await, "at 2\n");
    let list = ask_json(admin, &["retained", "list", "p/#"]).await;
    assert_eq!(list["retained"][0]["payload_bytes"], 4);
    assert_eq!(
        ask(admin, &["retained", "delete", "--filter", "p/#"]).await,
        "deleted 1 retained message\n"
    );
    let refused = run(&["publish", "$SYS/x", "--qos", "1", "-m", "x", "--url", &url]).await;
    assert_eq!(refused.code, 1, "{}", refused.error);
    let expected =
        "Not authorized (0x87): cannot publish to $SYS/: these topics are reserved for the broker";
    assert!(refused.error.contains(expected), "{}", refused.error);
}

#[tokio::test]
async fn exit_codes_tell_usage_from_a_node_that_is_not_there() {
    let free = Port::reserve();
    let nobody = format!("http://{}", free.address());
    let mqtt = format!("mqtt://{}", free.address());
    let cases: [(&[&str], i32); 11] = [
        (&["status", "--url", &nobody], 3),
        (&["healthcheck", "--url", &nobody], 3),
        (&["publish", "t", "-m", "x", "--url", &mqtt], 3),
        (&["publish", "t/#", "-m", "x", "--url", &mqtt], 2),
        (&["subscribe", "t", "--url", "amqp://x"], 2),
        (&["status", "--colour"], 2),
        (&["members", "add"], 2),
        (&["trace", "start", "x"], 2),
        (&["check", "/nonexistent"], 2),
        (&["completions", "bash"], 0),
        (&["version", "--json"], 0),
    ];
    for (arguments, code) in cases {
        let ran = run(arguments).await;
        assert_eq!(ran.code, code, "{arguments:?}: {}{}", ran.out, ran.error);
        assert_eq!(
            ran.error.is_empty(),
            code == 0,
            "{arguments:?}: {}",
            ran.error
        );
    }
}

/// A node that has lost the others still answers, and says so with its own exit code.
#[tokio::test]
async fn a_node_without_quorum_has_its_own_exit_code() {
    let name = "a_node_without_quorum_has_its_own_exit_code";
    let mut cluster = Cluster::start(name, options()).await;
    for node in [2, 3] {
        cluster.suspend(node).await;
    }
    let url = format!("http://{}", cluster.admin(1));
    wait_until("it has no quorum", IN_TIME, async || {
        run(&["status", "--url", &url]).await.code == 4
    })
    .await;
    let ready = run(&["healthcheck", "--url", &url]).await;
    assert_eq!(ready.code, 1, "{}", ready.error);
    assert_eq!(run(&["healthcheck", "--live", "--url", &url]).await.code, 0);
    for node in [2, 3] {
        cluster.wake(node);
    }
}

/// Every replica that stands for the same entry has the same digest; a directory in use is left
/// alone, and one with a broken table is refused.
#[tokio::test]
async fn a_data_directory_is_verified_while_no_node_uses_it() {
    let name = "a_data_directory_is_verified_while_no_node_uses_it";
    let shim = true;
    let mut cluster = Cluster::start(name, ClusterOptions { shim, ..options() }).await;
    // The last entry that a stopping node applies is in shard 0.
    let id = client_id_in_shard("kept", 0, cluster.shards());
    let options = ConnectOptions::persistent(id, ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    client.subscribe("k/+", Qos::AtLeastOnce).await;
    client.disconnect().await;
    let directory = cluster.data_dir(1).display().to_string();
    let in_use = run(&["check", &directory]).await;
    assert_eq!(in_use.code, 2, "{}{}", in_use.out, in_use.error);
    // The node then applies its last entries before it has synced them, and must still save them.
    cluster.shim(1).delay(Duration::from_millis(20));
    cluster.terminate_and_wait(1).await;
    let ran = run(&["check", &directory, "--json"]).await;
    assert_eq!(ran.code, 0, "{}{}", ran.out, ran.error);
    let report: Value = serde_json::from_str(&ran.out).unwrap();
    let shards = report["shards"].as_array().unwrap();
    assert_eq!(shards.len(), usize::from(cluster.shards()));
    let sessions: u64 = shards
        .iter()
        .map(|shard| shard["sessions"].as_u64().unwrap())
        .sum();
    assert_eq!(sessions, 1, "{report}");
    let again = run(&["check", &directory, "--json"]).await;
    assert_eq!(again.out, ran.out);

    let tables = std::fs::read_dir(cluster.data_dir(1).join("state")).unwrap();
    let table = tables
        .map(|entry| entry.unwrap().path())
        .find(|path| path.extension().is_some_and(|extension| extension == "sst"))
        .expect("the stop has flushed the state");
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[20] ^= 0xff;
    std::fs::write(&table, bytes).unwrap();
    let broken = run(&["check", &directory]).await;
    assert_eq!(broken.code, 1, "{}{}", broken.out, broken.error);
}

#[tokio::test]
async fn the_check_of_a_killed_node_says_that_it_omits_unsaved_entries() {
    let name = "the_check_of_a_killed_node_says_that_it_omits_unsaved_entries";
    let mut cluster = Cluster::start(name, options()).await;
    let directory = cluster.data_dir(1).display().to_string();
    // A periodic save may fall between the last entry and the kill.
    for _ in 0..10 {
        let options = ConnectOptions::persistent("kept", ProtocolVersion::V5);
        let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
        client.subscribe("k/+", Qos::AtLeastOnce).await;
        cluster.kill(1);
        let report = run(&["check", &directory, "--json"]).await;
        let report: Value = serde_json::from_str(&report.out).unwrap();
        let mut shards = report["shards"].as_array().unwrap().iter();
        let is_behind =
            shards.any(|shard| shard["applied_index"].as_u64() < shard["log_last_index"].as_u64());
        let text = run(&["check", &directory]).await.out;
        assert_eq!(text.contains("omit the log entries"), is_behind, "{text}");
        if is_behind {
            return;
        }
        cluster.restart(1);
        cluster.wait_node_ready(1).await;
    }
    panic!("the state was saved before each kill");
}

/// Whose sessions there are, also of clients that are away.
#[tokio::test]
async fn sessions_are_listed_by_user() {
    let name = "sessions_are_listed_by_user";
    let files = Files::new();
    let (alice, bob) = (("alice", "of alice"), ("bob", "of bob"));
    files.passwords(&[alice, bob]);
    let auth = files.key("password_file", "passwd") + "anonymous = true";
    let cluster = access::cluster(name, 3, auth).await;
    let version = ProtocolVersion::V5;
    for (id, user) in [("one", alice), ("two", bob), ("three", ("", ""))] {
        let options = access::with_user(ConnectOptions::persistent(id, version), user);
        access::connected(&cluster, 1, &options)
            .await
            .disconnect()
            .await;
    }
    let here = access::transient("here", version, alice);
    let _here = access::connected(&cluster, 2, &here).await;
    let listed = async |filter: &str| {
        let admin = cluster.admin(3);
        let list = ask_json(admin, &["sessions", "list", "--filter", filter]).await;
        let clients = list["clients"].as_array().unwrap().clone();
        clients
            .iter()
            .map(|one| format!("{} {}", one["client_id"], one["user"]))
            .collect::<Vec<_>>()
    };
    let expected = [r#""here" "alice""#, r#""one" "alice""#];
    // Each shard is applied independently.
    wait_until("node 3 has applied that", IN_TIME, async || {
        listed("connected=false").await.len() == 3 && listed("user=alice").await == expected
    })
    .await;
    assert_eq!(
        listed("user=alice,connected=false").await,
        [r#""one" "alice""#]
    );
    assert_eq!(listed("user=b*").await, [r#""two" "bob""#]);
    assert_eq!(listed("user=").await, [r#""three" null"#]);
    let shown = ask_json(cluster.admin(3), &["sessions", "show", "two"]).await;
    assert_eq!(shown["client"]["user"], "bob");
}

/// A list never ends without a word, and whoever hoards is found.
#[tokio::test]
async fn lists_say_that_there_is_more_and_find_the_fullest_queue() {
    let name = "lists_say_that_there_is_more_and_find_the_fullest_queue";
    let nodes = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, nodes).await;
    let (admin, history) = (cluster.admin(1), cluster.history());
    let version = ProtocolVersion::V5;
    for (id, filter) in [("a", "x"), ("hoarder", "#"), ("z", "x")] {
        let options = ConnectOptions::persistent(id, version);
        let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, history).await;
        client.subscribe(filter, Qos::AtLeastOnce).await;
        client.disconnect().await;
    }
    let offline = ["sessions", "list", "--filter", "connected=false"];
    // Until then, messages for them are in flight instead of queued.
    wait_until("the disconnections are recorded", IN_TIME, async || {
        let list = ask_json(admin, &offline).await;
        list["clients"].as_array().unwrap().len() == 3
    })
    .await;
    let options = ConnectOptions::transient("publisher", version);
    let mut publisher = Client::connect_any(&[cluster.mqtt(1)], &options, history).await;
    for packet_id in 1..=3 {
        publisher.publish_qos1(packet_id, "q", "waits").await;
    }
    publisher.disconnect().await;

    let list = async |more: &[&str]| ask(admin, &[&offline[..], more].concat()).await;
    assert!(list(&["--limit", "2"]).await.contains("there are more"));
    assert!(!list(&["--all"]).await.contains("there are more"));
    let page = ask_json(admin, &[&offline[..], &["--limit", "2"]].concat()).await;
    let cursor = page["next_cursor"].as_str().expect("there is more");
    let rest = ask_json(admin, &[&offline[..], &["--cursor", cursor]].concat()).await;
    assert_eq!(rest["clients"][0]["client_id"], "z");
    assert_eq!(rest["next_cursor"], Value::Null);

    let fullest = list(&["--sort", "queued", "--limit", "1"]).await;
    assert!(fullest.contains("hoarder"), "{fullest}");
    assert!(fullest.contains("2 more not shown"), "{fullest}");
    let full = ["sessions", "list", "--filter", "queued=3"];
    let full = ask_json(admin, &full).await;
    assert_eq!(full["clients"].as_array().unwrap().len(), 1, "{full}");

    let purge = ["sessions", "kick", "--purge", "--filter"];
    let all = run(&[&purge[..], &[" ", "--url", &format!("http://{admin}")]].concat()).await;
    assert_eq!(all.code, 2, "{}", all.error);
    let ended = ask(admin, &[&purge[..], &["connected=false"]].concat()).await;
    assert_eq!(ended, "deleted 3 sessions\n");
}
