//! Reproduces the known faults of docs/guarantees.md. A test here fails once its fault is fixed, and is then
//! deleted together with its row.

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions};

use super::logged_messages::{STEADY_LEADER, roles, subscriber};
use super::retained_order::retain_all;
use crate::harness::exchange::{Sent, take, texts};
use crate::harness::scene::{options, payloads, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;

#[tokio::test]
async fn a_qos_0_message_repeats_on_a_node_whose_stream_is_late() {
    let options = ClusterOptions {
        proxied: true,
        cluster: format!("{STEADY_LEADER}\nnode_down_after = \"60s\""),
        ..options()
    };
    let mut cluster = Cluster::start(
        "a_qos_0_message_repeats_on_a_node_whose_stream_is_late",
        options,
    )
    .await;
    let (_, first, second) = roles(&cluster).await;
    let session = ConnectOptions::persistent("mover", V5);
    let _other = subscriber(
        &cluster,
        second,
        &ConnectOptions::transient("other", V5),
        Qos::AtMostOnce,
    )
    .await;
    let mut mover = subscriber(&cluster, first, &session, Qos::AtMostOnce).await;
    let mut source = publisher(&cluster, first, "source", V5).await;
    cluster.stall(first, second);
    Sent::new("t/x", "once", Qos::AtMostOnce)
        .publish(&mut source, 1)
        .await;
    assert_eq!(texts(&take(&mut mover, 1).await), ["once"]);
    let mut mover = Client::connect_any(&[cluster.mqtt(second)], &session, cluster.history()).await;
    mover.ping_barrier().await;
    cluster.heal();
    assert_eq!(texts(&take(&mut mover, 1).await), ["once"]);
}

#[tokio::test]
async fn a_live_message_is_resent_before_the_stored_copies_that_it_had_followed() {
    let environment = &[(
        "HOLDFAST_TEST_THRESHOLDS",
        "replay_page_messages=1,early_stall_ms=60000",
    )];
    let options = ClusterOptions {
        nodes: 1,
        environment,
        ..options()
    };
    let cluster = Cluster::start(
        "a_live_message_is_resent_before_the_stored_copies_that_it_had_followed",
        options,
    )
    .await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    retain_all(&mut source, &payloads("t/n", 10..40)).await;
    let session = ConnectOptions::persistent("hub", V5).receive_maximum(10);
    let mut hub = subscriber(&cluster, 1, &session, Qos::AtLeastOnce).await;
    source.publish_qos1(1, "t/live", "live").await;
    // The last two messages stay unacknowledged.
    for _ in 0..29 {
        hub.take_message().await;
    }
    let mut orders = Vec::new();
    for _ in 0..2 {
        orders.push([
            hub.expect_publish().await.payload == "live",
            hub.expect_publish().await.payload == "live",
        ]);
        hub.commit_barrier().await;
        hub = Client::connect_any(&[cluster.mqtt(1)], &session, cluster.history()).await;
    }
    assert_eq!(orders, [[false, true], [true, false]]);
}
