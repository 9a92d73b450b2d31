//! QoS 2 broadcasts from a persistent publisher, which is acknowledged before its subscribers have
//! the message.

use std::net::SocketAddr;

use bytes::Bytes;
use codec::{Ack, Packet, PacketId, ProtocolVersion, Qos, TopicFilter, Unsubscribe};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};
use tokio::task::JoinHandle;

use crate::harness::bulk::{Bulk, message, subscribe};
use crate::harness::exchange::{Sent, take, texts};
use crate::harness::scene::{all_of, options, payloads, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
/// Just above the number from which a message is a broadcast.
const SUBSCRIBERS: u64 = 260;

/// Connects transient subscribers that each read `count` messages, and returns their task.
async fn readers(address: SocketAddr, filter: &str, count: usize) -> JoinHandle<Vec<()>> {
    let connecting = payloads(filter, 0..SUBSCRIBERS).into_iter().map(|name| {
        let filters = [filter.to_owned()];
        async move {
            let mut reader = Bulk::connect(address, &ConnectOptions::transient(name, V5)).await;
            reader.subscribe(&filters, Qos::AtLeastOnce).await;
            reader
        }
    });
    let reading = all_of(connecting)
        .await
        .into_iter()
        .map(move |mut reader| async move {
            for _ in 0..count {
                reader
                    .take()
                    .await
                    .expect("a reading subscriber is not closed");
            }
        });
    tokio::spawn(all_of(reading))
}

/// Publishes at QoS 2 from a persistent session, with up to 50 messages in flight.
async fn broadcast(address: SocketAddr, topic: &str, payloads: Vec<Bytes>) {
    let options = ConnectOptions::persistent(format!("source-{topic}"), V5);
    let mut source = Bulk::connect(address, &options).await;
    for window in payloads.chunks(50) {
        for (id, payload) in (1..).zip(window) {
            let publish = message(topic, Qos::ExactlyOnce, id, payload.clone());
            source.send(&Packet::Publish(publish)).await;
        }
        for _ in 0..2 * window.len() {
            match source.recv().await {
                Some(Packet::Pubrec(ack)) => {
                    source
                        .send(&Packet::Pubrel(Ack::success(ack.packet_id)))
                        .await;
                }
                Some(Packet::Pubcomp(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}

fn copies(count: usize, bytes: usize) -> Vec<Bytes> {
    vec![Bytes::from(vec![b'x'; bytes]); count]
}

async fn reached(cluster: &Cluster, node: u16, threshold: &str) -> bool {
    let (name, label) = (
        "holdfast_thresholds_reached_total",
        ("threshold", threshold),
    );
    cluster.metric(node, name, label).await > 0.0
}

#[tokio::test]
async fn changing_overlapping_filters_during_a_broadcast_loses_nothing() {
    let name = "changing_overlapping_filters_during_a_broadcast_loses_nothing";
    let cluster = Cluster::start(name, options()).await;
    let readers = readers(cluster.mqtt(2), "fw/#", 60).await;
    let options = ConnectOptions::transient("watcher", V5);
    let mut watcher = Bulk::connect(cluster.mqtt(2), &options).await;
    watcher
        .subscribe(&["fw/#".to_owned()], Qos::AtLeastOnce)
        .await;
    let parts: Vec<Bytes> = (0..60).map(|part| vec![part; 500_000].into()).collect();
    let watching = async {
        let mut received = Vec::new();
        while received.len() < parts.len() {
            match watcher.recv().await.expect("the watcher stays connected") {
                Packet::Publish(publish) => {
                    let ack = Ack::success(publish.packet_id.unwrap());
                    watcher.send(&Packet::Puback(ack)).await;
                    received.push(publish.payload[0]);
                    // By now, later parts wait for their fan-out.
                    if received.len() == 10 {
                        watcher.write(&subscribe(V5, &["fw/x".to_owned()])).await;
                    }
                }
                Packet::Suback(_) => {
                    let unsubscribe = Unsubscribe {
                        packet_id: PacketId::MIN,
                        user_properties: Vec::new(),
                        filters: vec![TopicFilter::try_from("fw/#").unwrap()],
                    };
                    watcher.send(&Packet::Unsubscribe(unsubscribe)).await;
                }
                Packet::Unsuback(_) => {}
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(received, Vec::from_iter(0..60));
    };
    tokio::join!(broadcast(cluster.mqtt(1), "fw/x", parts.clone()), watching);
    readers.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_broadcast_slows_its_publisher_and_closes_no_subscriber() {
    let name = "a_large_broadcast_slows_its_publisher_and_closes_no_subscriber";
    let cluster = Cluster::start(name, options()).await;
    let firmware = readers(cluster.mqtt(2), "fw", 80).await;
    let alarms = readers(cluster.mqtt(2), "alarm", 10).await;
    let sending = broadcast(cluster.mqtt(1), "fw", copies(80, 500_000));
    let alarming = async {
        wait_until("the publisher is paused", READY_WITHIN, async || {
            let label = ("reason", "subscribers");
            cluster
                .metric(1, "holdfast_connections_blocked", label)
                .await
                > 0.0
        })
        .await;
        broadcast(cluster.mqtt(3), "alarm", copies(10, 10)).await;
    };
    tokio::join!(sending, alarming);
    alarms.await.unwrap();
    firmware.await.unwrap();
    assert!(!reached(&cluster, 2, "fan_out_bytes").await);
}

#[tokio::test]
async fn a_full_fan_out_queue_is_delivered_by_its_source_and_loses_nothing() {
    let name = "a_full_fan_out_queue_is_delivered_by_its_source_and_loses_nothing";
    let options = ClusterOptions {
        environment: &[("HOLDFAST_TEST_THRESHOLDS", "fan_out_bytes=20000")],
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let readers = readers(cluster.mqtt(2), "all", 100).await;
    broadcast(cluster.mqtt(1), "all", copies(100, 1_000)).await;
    readers.await.unwrap();
    assert!(reached(&cluster, 2, "fan_out_bytes").await);
}

#[tokio::test]
async fn a_slow_subscriber_slows_a_qos2_publisher_instead_of_being_closed() {
    let name = "a_slow_subscriber_slows_a_qos2_publisher_instead_of_being_closed";
    let options = ClusterOptions {
        limits: "queue_max_messages = 2000",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let one_at_a_time = ConnectOptions::transient("slow", V5).receive_maximum(1);
    let mut slow = Bulk::connect(cluster.mqtt(2), &one_at_a_time).await;
    slow.subscribe(&["t".to_owned()], Qos::AtLeastOnce).await;
    let reading = async {
        for _ in 0..4_000 {
            slow.take()
                .await
                .expect("a reading subscriber is not closed");
            testkit::let_pass(std::time::Duration::from_millis(1)).await;
        }
    };
    tokio::join!(broadcast(cluster.mqtt(1), "t", copies(4_000, 10)), reading);
}

#[tokio::test]
async fn a_will_behind_a_broadcast_precedes_the_next_message_of_its_client() {
    let name = "a_will_behind_a_broadcast_precedes_the_next_message_of_its_client";
    let cluster = Cluster::start(name, options()).await;
    let readers = readers(cluster.mqtt(2), "dev/#", 12).await;
    let mut watchers = Vec::new();
    for options in [
        ConnectOptions::persistent("persistent", V5),
        ConnectOptions::transient("transient", V5),
    ] {
        let mut watcher =
            Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
        watcher.subscribe("dev/1/#", Qos::AtLeastOnce).await;
        watcher.subscribe("own", Qos::AtLeastOnce).await;
        watchers.push(watcher);
    }
    let will = Sent::new("dev/1/status", "will", Qos::AtMostOnce).will(0);
    let options = ConnectOptions::transient("device", V5).will(will);
    let device = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    broadcast(cluster.mqtt(1), "dev/fw", copies(11, 500_000)).await;
    device.abandon();
    let mut device = publisher(&cluster, 3, "device", V5).await;
    device.publish_qos1(1, "own", "new").await;
    for mut watcher in watchers {
        assert_eq!(texts(&take(&mut watcher, 2).await), ["will", "new"]);
    }
    readers.await.unwrap();
}
