//! Many connections that each hold a little cannot keep the budget for buffers full.

use std::time::Duration;

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until, wire};

use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::options;

const LIMITS: &str = "buffers_max_bytes = \"4MiB\"";
const BUFFERS_MAX_BYTES: f64 = 4_194_304.0;
/// With about 12 KB each, these clients exceed the limit.
const STUCK_CLIENTS: u32 = 450;
const IN_TIME: Duration = Duration::from_secs(40);
const VERSION: ProtocolVersion = ProtocolVersion::V5;

async fn start(name: &'static str) -> Cluster {
    let single = ClusterOptions {
        nodes: 1,
        limits: LIMITS,
        ..options()
    };
    Cluster::start(name, single).await
}

async fn connect(cluster: &Cluster, client_id: &str) -> Bulk {
    Bulk::connect(
        cluster.mqtt(1),
        &ConnectOptions::transient(client_id, VERSION),
    )
    .await
}

fn payloads(count: usize, bytes: usize) -> impl Iterator<Item = Bytes> {
    std::iter::repeat_n(Bytes::from(vec![b'x'; bytes]), count)
}

/// Checks that the node closes some of the stuck clients, and then accepts a large message.
async fn assert_recovers(cluster: &Cluster) {
    let closed = async || {
        let name = "holdfast_connections_closed_total";
        cluster.metric(1, name, ("reason", "overload")).await
    };
    wait_until("stuck clients are closed", IN_TIME, async || {
        let samples = cluster.metrics(1).await;
        let used = samples
            .iter()
            .find(|it| it.name == "holdfast_buffers_bytes");
        closed().await > 0.0 && used.is_some_and(|it| it.value < BUFFERS_MAX_BYTES * 0.9)
    })
    .await;
    let mut publisher = connect(cluster, "large").await;
    let published = publisher.publish("other", 1, payloads(1, 100_000)).await;
    assert_eq!(published.acknowledged, 1);
    assert!(closed().await < f64::from(STUCK_CLIENTS));
}

#[tokio::test]
async fn subscribers_with_short_queues_are_closed_if_they_fill_the_budget() {
    let cluster = start("subscribers_with_short_queues_are_closed_if_they_fill_the_budget").await;
    let filters = ["all".to_owned()];
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        let options =
            ConnectOptions::transient(format!("stuck-{number}"), VERSION).receive_maximum(1);
        let mut subscriber = Bulk::connect(cluster.mqtt(1), &options).await;
        subscriber.subscribe(&filters, Qos::AtLeastOnce).await;
        stuck.push(subscriber);
    }
    let mut healthy = connect(&cluster, "healthy").await;
    healthy.subscribe(&filters, Qos::AtLeastOnce).await;
    let mut publisher = connect(&cluster, "publisher").await;

    let published = publisher.publish("all", 1, payloads(12, 1_000)).await;
    assert_eq!(published.acknowledged, 12);
    assert_recovers(&cluster).await;

    let published = publisher.publish("all", 1, payloads(1, 10)).await;
    assert_eq!(published.acknowledged, 1);
    for _ in 0..13 {
        assert!(healthy.take().await.is_some());
    }
}

#[tokio::test]
async fn short_unfinished_packets_are_closed_if_they_fill_the_budget() {
    let cluster = start("short_unfinished_packets_are_closed_if_they_fill_the_budget").await;
    let publish = message("t", Qos::AtMostOnce, 0, Bytes::from(vec![b'x'; 15_000]));
    let packet = wire::encode(&Packet::Publish(publish), VERSION);
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        stuck.push(connect(&cluster, &format!("stuck-{number}")).await);
    }
    for client in &mut stuck {
        assert!(client.write(&packet[..12_000]).await);
    }
    assert_recovers(&cluster).await;
}

#[tokio::test]
async fn the_start_of_a_packet_does_not_keep_the_packet_before_it_in_memory() {
    const CLIENTS: u64 = 500;
    const PAYLOAD_BYTES: u32 = 500_000;
    let cluster = start("the_start_of_a_packet_does_not_keep_the_packet_before_it_in_memory").await;
    let payload = Bytes::from(vec![b'x'; PAYLOAD_BYTES.try_into().unwrap()]);
    let publish = message("t", Qos::AtLeastOnce, 1, payload);
    let mut bytes = wire::encode(&Packet::Publish(publish), VERSION).to_vec();
    bytes.push(bytes[0]);
    let peak_before = cluster.peak_resident_bytes(1);
    let mut stuck = Vec::new();
    for number in 0..CLIENTS {
        let mut client = connect(&cluster, &format!("stuck-{number}")).await;
        assert!(client.write(&bytes).await);
        assert!(matches!(client.recv().await, Some(Packet::Puback(_))));
        stuck.push(client);
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    let all_packets = CLIENTS * u64::from(PAYLOAD_BYTES);
    assert!(growth < all_packets / 4, "{growth} bytes");
}
