//! A bridge whose remote broker is down, or whose topics change.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until};

use super::bridges::wait_subscribed;
use crate::cli::commands::ask;
use crate::harness::access::connected;
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;

fn single() -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        ..options()
    }
}

/// Starts a node with a bridge to `remote` for these topics.
async fn bridged(name: &'static str, remote: &Cluster, topics: &[String]) -> Cluster {
    let there = remote.mqtt(1);
    let auth = format!(
        "anonymous = true\n[[bridge]]\nname = \"m\"\nurl = \"mqtt://{there}\"\ntopics = {topics:?}\n"
    );
    Cluster::start(name, ClusterOptions { auth, ..single() }).await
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

    let mut local = bridged(name, &remote, &["up out 2".to_owned()]).await;
    local.terminate_and_wait(1).await;
    local.configure(1, |text| text + "\n[mqtt]\nsession_expiry_max = \"6s\"\n");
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
    let_pass(Duration::from_secs(9)).await;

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
}

#[tokio::test]
async fn a_bridge_subscribes_to_many_topics_and_unsubscribes_from_a_removed_one() {
    let name = "a_bridge_subscribes_to_many_topics_and_unsubscribes_from_a_removed_one";
    let remote = Cluster::start(name, single()).await;
    let mut outside = connected(&remote, 1, &ConnectOptions::transient("outside", V5)).await;
    outside.subscribe("t/#", Qos::AtLeastOnce).await;
    let topics: Vec<String> = (0..20).map(|number| format!("t/{number} out 1")).collect();
    let mut local = bridged(name, &remote, &topics).await;
    wait_subscribed(&local, "t/19").await;
    let mut source = publisher(&local, 1, "source", V5).await;
    source.publish_qos1(1, "t/19", "x").await;
    assert_eq!(outside.take_message().await.topic, "t/19");

    local.terminate_and_wait(1).await;
    local.configure(1, |text| text.replace("t/19 out", "t/20 out"));
    local.restart_all().await;
    wait_subscribed(&local, "t/20").await;
    let matching = ask(local.admin(1), &["topics", "match", "t/19"]).await;
    assert!(!matching.contains("$bridge"), "{matching}");
}
