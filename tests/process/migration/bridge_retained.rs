//! The retained messages on both sides of a bridge agree after an outage.

use codec::Qos;
use testkit::ports::Port;
use testkit::proxy::{Link, Proxy};
use testkit::{Cluster, http, wait_until};

use super::bridge_outages::{bridged, single, wait_routed, wait_state};
use super::bridge_remotes::client;
use super::bridges::IN_TIME;
use crate::harness::exchange::Sent;

async fn retain(cluster: &Cluster, topic: &str, payload: &str, qos: Qos) {
    let mut client = client(cluster.mqtt(1), &format!("{topic} {payload}")).await;
    Sent::new(topic, payload, qos)
        .retained()
        .publish(&mut client, 1)
        .await;
    client.disconnect().await;
}

pub(super) async fn retained(cluster: &Cluster, topic: &str) -> Option<String> {
    let response = http::get(cluster.admin(1), &format!("/api/v1/retained/{topic}")).await?;
    let json: serde_json::Value = serde_json::from_str(&response.1).ok()?;
    json["payload"].as_str().map(str::to_owned)
}

async fn wait_for(cluster: &Cluster, topic: &str, payload: &str) {
    wait_until(&format!("{topic} is {payload}"), IN_TIME, async || {
        retained(cluster, topic).await.as_deref() == Some(payload)
    })
    .await;
}

/// Waits until the bridge has no message in flight, which it would send again after an outage.
async fn wait_acknowledged(site: &Cluster) {
    wait_until("the backlog is empty", IN_TIME, async || {
        let directions = wait_state(site, "connected").await;
        directions.iter().any(|it| it["backlog"] == 0)
    })
    .await;
}

#[tokio::test]
async fn retained_messages_converge_after_an_outage() {
    let name = "retained_messages_converge_after_an_outage";
    let (hub, link) = (Cluster::start(name, single()).await, Link::default());
    let proxy = Proxy::start(hub.mqtt(1), &link);
    let topics = ["up/# out 2", "down/# in 1", "both/# both 2"];
    let site = bridged(name, proxy.address(), &topics, "").await;
    wait_routed(&hub, "both/x", true).await;
    wait_state(&site, "connected").await;
    retain(&site, "both/hub", "old", Qos::AtLeastOnce).await;
    wait_for(&hub, "both/hub", "old").await;
    wait_acknowledged(&site).await;
    link.refuse(true);
    link.cut();
    wait_state(&site, "disconnected").await;

    retain(&site, "up/x", "queued", Qos::ExactlyOnce).await;
    retain(&site, "up/x", "not queued", Qos::AtMostOnce).await;
    retain(&hub, "down/x", "not queued", Qos::AtMostOnce).await;
    retain(&hub, "both/hub", "new", Qos::AtLeastOnce).await;
    retain(&site, "both/conflict", "site", Qos::ExactlyOnce).await;
    retain(&hub, "both/conflict", "hub", Qos::ExactlyOnce).await;
    link.refuse(false);
    for (topic, payload) in [
        ("both/conflict", "site"),
        ("up/x", "not queued"),
        ("down/x", "not queued"),
        ("both/hub", "new"),
    ] {
        wait_for(&hub, topic, payload).await;
        wait_for(&site, topic, payload).await;
    }
}

/// Changes `count` topics on both sides during an outage, and interrupts the bridge once the values
/// have crossed.
async fn interrupt_conflicts(name: &'static str, count: u16, interrupt: fn(&mut Cluster, &Link)) {
    let (hub, link) = (Cluster::start(name, single()).await, Link::default());
    let proxy = Proxy::start(hub.mqtt(1), &link);
    let mut site = bridged(name, proxy.address(), &["t/# both 2"], "").await;
    wait_routed(&hub, "t/x", true).await;
    wait_state(&site, "connected").await;
    link.refuse(true);
    link.cut();
    wait_state(&site, "disconnected").await;
    let topics: Vec<String> = (0..count).map(|number| format!("t/{number}")).collect();
    for (cluster, payload) in [(&site, "site"), (&hub, "hub")] {
        let mut client = client(cluster.mqtt(1), payload).await;
        for topic in &topics {
            let update = Sent::new(topic, payload, Qos::ExactlyOnce).retained();
            update.publish(&mut client, 1).await;
        }
    }
    link.refuse(false);
    wait_for(&hub, topics.last().unwrap(), "site").await;
    // The bridge receives this after the echoes.
    retain(&hub, "t/marker", "hub", Qos::ExactlyOnce).await;
    wait_for(&site, "t/marker", "hub").await;

    interrupt(&mut site, &link);
    site.wait_ready().await;
    for topic in &topics {
        wait_for(&site, topic, "site").await;
        assert_eq!(retained(&hub, topic).await.as_deref(), Some("site"));
    }
}

#[tokio::test]
async fn a_retained_conflict_is_resolved_after_a_crash() {
    let name = "a_retained_conflict_is_resolved_after_a_crash";
    interrupt_conflicts(name, 1, |site, _| {
        site.kill(1);
        site.restart(1);
    })
    .await;
}

#[tokio::test]
async fn ten_retained_conflicts_are_resolved_after_a_reconnect() {
    let name = "ten_retained_conflicts_are_resolved_after_a_reconnect";
    interrupt_conflicts(name, 10, |_, link| link.cut()).await;
}

#[tokio::test]
async fn more_retained_conflicts_than_the_window_are_resolved_without_an_interruption() {
    let name = "more_retained_conflicts_than_the_window_are_resolved_without_an_interruption";
    interrupt_conflicts(name, 150, |_, _| {}).await;
}

#[tokio::test]
async fn a_remote_broker_that_restarts_empty_gets_all_retained_messages() {
    let name = "a_remote_broker_that_restarts_empty_gets_all_retained_messages";
    let (hub, port) = (Cluster::start(name, single()).await, Port::reserve());
    let keys = format!("fallback_urls = [\"mqtt://{}\"]", port.address());
    let site = bridged(name, hub.mqtt(1), &["t/# both 1"], &keys).await;
    retain(&site, "t/site", "1", Qos::AtLeastOnce).await;
    retain(&hub, "t/hub", "2", Qos::AtLeastOnce).await;
    wait_for(&hub, "t/site", "1").await;
    wait_for(&site, "t/hub", "2").await;
    drop(hub);
    let empty = Cluster::start(name, single()).await;
    let _proxy = Proxy::start_at(port.address(), empty.mqtt(1), |_| Some(Link::default()));
    wait_for(&empty, "t/site", "1").await;
    wait_for(&empty, "t/hub", "2").await;
}

#[tokio::test]
async fn a_3_1_1_bridge_keeps_the_session_of_its_first_connection() {
    let name = "a_3_1_1_bridge_keeps_the_session_of_its_first_connection";
    let (hub, link) = (Cluster::start(name, single()).await, Link::default());
    let proxy = Proxy::start(hub.mqtt(1), &link);
    let site = bridged(
        name,
        proxy.address(),
        &["t/# both 2"],
        "version = \"3.1.1\"",
    )
    .await;
    let mut inside = client(site.mqtt(1), "inside").await;
    inside.subscribe("t/#", Qos::AtLeastOnce).await;
    wait_routed(&hub, "t/x", true).await;
    link.refuse(true);
    link.cut();
    client(hub.mqtt(1), "outside")
        .await
        .publish_qos1(1, "t/x", "queued")
        .await;
    link.refuse(false);
    assert_eq!(inside.take_message().await.payload, "queued");
}

#[tokio::test]
async fn a_3_1_1_bridge_preserves_the_retain_flag_of_incoming_messages() {
    let name = "a_3_1_1_bridge_preserves_the_retain_flag_of_incoming_messages";
    let hub = Cluster::start(name, single()).await;
    let site = bridged(name, hub.mqtt(1), &["t/# in 1"], "version = \"3.1.1\"").await;
    for payload in ["stored", "live"] {
        retain(&hub, "t/x", payload, Qos::AtLeastOnce).await;
        wait_for(&site, "t/x", payload).await;
    }
}

#[tokio::test]
async fn a_3_1_1_bridge_keeps_the_changes_of_both_sides_after_an_outage() {
    let name = "a_3_1_1_bridge_keeps_the_changes_of_both_sides_after_an_outage";
    let (hub, link) = (Cluster::start(name, single()).await, Link::default());
    let proxy = Proxy::start(hub.mqtt(1), &link);
    let site = bridged(
        name,
        proxy.address(),
        &["t/# both 1"],
        "version = \"3.1.1\"",
    )
    .await;
    wait_routed(&hub, "t/x", true).await;
    for topic in ["t/updated", "t/deleted", "t/qos0", "t/hub", "t/conflict"] {
        retain(&site, topic, "old", Qos::AtLeastOnce).await;
        wait_for(&hub, topic, "old").await;
    }
    wait_acknowledged(&site).await;
    link.refuse(true);
    link.cut();
    wait_state(&site, "disconnected").await;
    retain(&site, "t/updated", "site", Qos::AtLeastOnce).await;
    retain(&site, "t/deleted", "", Qos::AtLeastOnce).await;
    retain(&site, "t/qos0", "site", Qos::AtMostOnce).await;
    retain(&site, "t/conflict", "site", Qos::AtLeastOnce).await;
    retain(&hub, "t/conflict", "hub", Qos::AtLeastOnce).await;
    retain(&hub, "t/hub", "hub", Qos::AtMostOnce).await;
    link.refuse(false);
    // This value arrives only with the retained messages of the hub.
    wait_for(&site, "t/hub", "hub").await;
    for cluster in [&hub, &site] {
        for topic in ["t/updated", "t/qos0", "t/conflict"] {
            wait_for(cluster, topic, "site").await;
        }
        assert_eq!(retained(cluster, "t/deleted").await, None);
    }
}
