//! A bridge whose remote broker is down, or whose topics change.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::ports::Port;
use testkit::proxy::{Link, Mode, Proxy, Way};
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until};

use super::bridges::{IN_TIME, wait_subscribed};
use crate::cli::commands::ask;
use crate::harness::access::connected;
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;

pub(super) fn single() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        ..options()
    }
}

/// Starts a node with a bridge to `there` for these topics. `keys` are further lines of its table.
pub(super) async fn bridged(
    name: &'static str,
    there: SocketAddr,
    topics: &[impl Debug],
    keys: &str,
) -> Cluster {
    let auth = format!(
        "anonymous = true\n[[bridge]]\nname = \"m\"\nurl = \"mqtt://{there}\"\ntopics = {topics:?}\n{keys}\n"
    );
    Cluster::start(name, ClusterOptions { auth, ..single() }).await
}

/// Waits until every direction is in this state, and returns their descriptions.
pub(super) async fn wait_state(cluster: &Cluster, state: &str) -> Vec<Value> {
    let mut bridges = Vec::new();
    wait_until(&format!("the bridge is {state}"), IN_TIME, async || {
        let json = ask(cluster.admin(1), &["bridges", "--json"]).await;
        let json: Value = serde_json::from_str(&json).unwrap();
        bridges.clone_from(json["bridges"].as_array().unwrap());
        bridges.iter().all(|bridge| bridge["state"] == state)
    })
    .await;
    bridges
}

/// Waits until the remote cluster routes a topic to a bridge, or no longer does.
pub(super) async fn wait_routed(remote: &Cluster, topic: &str, is_routed: bool) {
    wait_until(
        &format!("{topic} is routed: {is_routed}"),
        IN_TIME,
        async || {
            let matching = ask(remote.admin(1), &["topics", "match", topic]).await;
            matching.contains("holdfast-m") == is_routed
        },
    )
    .await;
}

#[tokio::test]
async fn a_bridge_queues_once_its_node_is_ready_and_reports_the_outage() {
    let name = "a_bridge_queues_once_its_node_is_ready_and_reports_the_outage";
    let (nobody, link) = (Port::reserve(), Link::default());
    let remote = Cluster::start(name, single()).await;
    let mut outside = connected(&remote, 1, &ConnectOptions::transient("outside", V5)).await;
    outside.subscribe("living room/#", Qos::AtLeastOnce).await;
    link.refuse(true);
    let proxy = Proxy::start(remote.mqtt(1), &link);
    let keys = format!("fallback_urls = [\"mqtt://{}\"]", proxy.address());
    let local = bridged(name, nobody.address(), &["\"living room/#\" out 1"], &keys).await;
    let sent = payloads("n", 0..5);
    let mut source = publisher(&local, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "living room/lamp", &sent).await;
    wait_until("an alert is raised", IN_TIME, async || {
        ask(local.admin(1), &["alerts"])
            .await
            .contains("bridge_down")
    })
    .await;
    let down = &wait_state(&local, "disconnected").await[0];
    assert!(
        down["backlog"] == 5 && down["node"] == 1 && down["last_error"].is_string(),
        "{down}"
    );

    link.refuse(false);
    wait_state(&local, "connected").await;
    for payload in sent {
        assert_eq!(outside.take_message().await.payload, payload);
    }
    assert_eq!(ask(local.admin(1), &["alerts"]).await.trim(), "no alerts");
    link.set(Way::Back, Mode::Stall);
    assert_eq!(wait_state(&local, "stalled").await[0]["forwarded"], 5);
}

#[tokio::test]
async fn a_bridge_queues_from_its_first_start_and_beyond_the_session_expiry() {
    let name = "a_bridge_queues_from_its_first_start_and_beyond_the_session_expiry";
    let mut remote = Cluster::start(name, single()).await;
    let persistent = ConnectOptions::persistent("outside", V5);
    let mut outside = connected(&remote, 1, &persistent).await;
    outside.subscribe("up", Qos::ExactlyOnce).await;
    outside.disconnect().await;
    remote.kill_all();

    let mut local = bridged(name, remote.mqtt(1), &["up out 2"], "").await;
    local.terminate_and_wait(1).await;
    local.configure(1, |text| text + "\n[mqtt]\nsession_expiry_max = \"1s\"\n");
    local.restart_all().await;
    // The bridge replaces its session with one that has the new expiry.
    ask(
        local.admin(1),
        &["sessions", "kick", "$bridge/m/out", "--purge"],
    )
    .await;
    wait_subscribed(&local, "up").await;
    let sent = payloads("n", 0..5);
    let mut source = publisher(&local, 1, "source", V5).await;
    publish_all(&mut source, Qos::ExactlyOnce, "up", &sent).await;
    let_pass(Duration::from_secs(3)).await;
    local.kill_all();
    local.restart_all().await;
    let_pass(Duration::from_secs(3)).await;

    remote.restart_all().await;
    wait_until("the bridge has reconnected", READY_WITHIN, async || {
        local
            .metric(1, "holdfast_bridge_up", ("direction", "out"))
            .await
            > 0.5
    })
    .await;
    let mut outside = connected(&remote, 1, &persistent).await;
    for payload in sent {
        assert_eq!(outside.expect_publish().await.payload, payload);
    }

    local.terminate_and_wait(1).await;
    local.configure(1, |text| text.replace("name = \"m\"", "name = \"renamed\""));
    local.restart_all().await;
    wait_until("the old session has expired", IN_TIME, async || {
        let sessions = ask(local.admin(1), &["sessions", "list"]).await;
        sessions.contains("$bridge/renamed/out") && !sessions.contains("$bridge/m/out")
    })
    .await;
}

#[tokio::test]
async fn a_bridge_subscribes_to_many_topics_and_unsubscribes_from_a_removed_one() {
    let name = "a_bridge_subscribes_to_many_topics_and_unsubscribes_from_a_removed_one";
    let remote = Cluster::start(name, single()).await;
    let mut outside = connected(&remote, 1, &ConnectOptions::transient("outside", V5)).await;
    outside.subscribe("t/#", Qos::AtLeastOnce).await;
    let topics: Vec<String> = (0..20).map(|number| format!("t/{number} both 1")).collect();
    let mut local = bridged(name, remote.mqtt(1), &topics, "").await;
    wait_subscribed(&local, "t/19").await;
    let mut source = publisher(&local, 1, "source", V5).await;
    source.publish_qos1(1, "t/19", "x").await;
    assert_eq!(outside.take_message().await.topic, "t/19");

    wait_routed(&remote, "t/19", true).await;
    local.terminate_and_wait(1).await;
    local.configure(1, |text| text.replace("t/19 both", "t/20 both"));
    local.restart_all().await;
    wait_subscribed(&local, "t/20").await;
    let matching = ask(local.admin(1), &["topics", "match", "t/19"]).await;
    assert!(!matching.contains("$bridge"), "{matching}");
    wait_routed(&remote, "t/19", false).await;
    wait_routed(&remote, "t/20", true).await;
}
