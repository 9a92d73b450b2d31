//! A node that has missed changes decides nothing until it has caught up.

use codec::{ProtocolVersion, Qos, ReasonCode};
use serde_json::{Value, json};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};
use tokio::net::TcpStream;

use crate::harness::access::{
    add_users, call, change, connected, refused, rule, store_rules, transient,
};
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;

/// Starts a cluster in which node 3 can be isolated.
async fn start(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        proxied: true,
        auth: "anonymous = true\n".to_owned(),
        ..options()
    };
    Cluster::start(name, options).await
}

/// Starts node 3 without links to its peers, and waits until it accepts connections.
async fn restart_isolated(cluster: &mut Cluster) {
    for peer in [1, 2] {
        cluster.cut(3, peer);
        cluster.cut(peer, 3);
    }
    cluster.restart(3);
    let listens = async || TcpStream::connect(cluster.mqtt(3)).await.is_ok();
    wait_until("node 3 listens", READY_WITHIN, listens).await;
}

#[tokio::test]
async fn a_starting_node_authenticates_with_the_changes_that_it_has_missed() {
    let name = "a_starting_node_authenticates_with_the_changes_that_it_has_missed";
    let mut cluster = start(name).await;
    add_users(cluster.admin(1), ["ann"]).await;
    let session = ConnectOptions::persistent("device", V5);
    let mut device = connected(&cluster, 1, &session.clone().credentials("ann", "pencil")).await;
    device.subscribe("a", Qos::AtLeastOnce).await;
    device.disconnect().await;
    cluster.terminate_and_wait(3).await;
    change(
        cluster.admin(1),
        ("PUT", "/users/ann"),
        &json!({ "password": "new" }),
    )
    .await;
    add_users(cluster.admin(1), ["bob"]).await;
    store_rules(
        cluster.admin(1),
        &[rule("user:bob", "deny", "a"), rule("all", "allow", "#")],
    )
    .await;
    let mut source = connected(&cluster, 1, &transient("source", V5, ("", ""))).await;
    source.publish_qos1(1, "a", "queued").await;

    restart_isolated(&mut cluster).await;
    let (address, history) = (cluster.mqtt(3), cluster.history().clone());
    let old = transient("device", V5, ("ann", "pencil"));
    let new = transient("other", V5, ("bob", "pencil"));
    let heal = async {
        // This takes seconds, so both CONNECT packets arrive before the links are healed.
        let (status, _) = call(cluster.admin(3), ("GET", "/rules"), &Value::Null).await;
        cluster.heal();
        status
    };
    let (old, new, status) = tokio::join!(
        Client::connect(address, &old, &history),
        Client::connect(address, &new, &history),
        heal
    );
    assert_eq!(status, 503);
    // On a slow machine, CONNECT times out before the node has caught up.
    let unavailable = Some(ReasonCode::ServerUnavailable);
    let code = old.expect_err("the old password is revoked").reason_code();
    assert!(
        [Some(ReasonCode::BadUserNameOrPassword), unavailable].contains(&code),
        "{code:?}"
    );
    match new {
        Ok(mut bob) => assert_eq!(
            bob.publish_qos1(1, "a", "x").await,
            ReasonCode::NotAuthorized
        ),
        Err(error) => assert_eq!(error.reason_code(), unavailable),
    }
    cluster.wait_node_ready(3).await;
    let guess = refused(&cluster, 3, &transient("guess", V5, ("bob", "guess"))).await;
    assert_eq!(guess, Some(ReasonCode::BadUserNameOrPassword));
    let mut device = connected(&cluster, 3, &session.credentials("ann", "new")).await;
    assert_eq!(device.take_message().await.payload, "queued");
}

#[tokio::test]
async fn an_outdated_node_neither_confirms_nor_rejects_a_change() {
    let name = "an_outdated_node_neither_confirms_nor_rejects_a_change";
    let mut cluster = start(name).await;
    let strict = [rule("all", "allow", "a")];
    store_rules(cluster.admin(1), &strict).await;
    for peer in [1, 2] {
        cluster.cut(3, peer);
        cluster.cut(peer, 3);
    }
    let open = json!({ "rules": [rule("all", "allow", "#")] });
    let is_stored = async || call(cluster.admin(1), ("PUT", "/rules"), &open).await.0 == 200;
    wait_until("the majority stores other rules", READY_WITHIN, is_stored).await;
    let (status, problem) = call(
        cluster.admin(3),
        ("PUT", "/rules"),
        &json!({ "rules": strict }),
    )
    .await;
    assert_eq!(status, 503, "{problem}");

    // A script would take 404 to mean that the user cannot log in.
    add_users(cluster.admin(1), ["ann"]).await;
    let (status, problem) = call(cluster.admin(3), ("DELETE", "/users/ann"), &Value::Null).await;
    assert_eq!(status, 503, "{problem}");
}
