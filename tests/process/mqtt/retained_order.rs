//! The values of a retained topic reach a subscriber in order, and replay shares a session with its
//! backlog (G13).

use std::collections::BTreeMap;

use codec::{Packet, ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, wait_until, wire};

use crate::harness::bulk::Bulk;
use crate::harness::exchange::{Sent, publishes, take, take_up_to, text, texts};
use crate::harness::scene::{all_of, options, payloads, publish_all, publisher, sharded};
use crate::storage::paging::{pending, subscribe_offline, wait_for_layout};

const V5: ProtocolVersion = ProtocolVersion::V5;

async fn connect(cluster: &Cluster, node: NodeId, options: &ConnectOptions) -> Client {
    Client::connect_any(&[cluster.mqtt(node)], options, cluster.history()).await
}

pub(super) fn both_kinds(name: &str) -> [ConnectOptions; 2] {
    [
        ConnectOptions::persistent(format!("{name}-persistent"), V5),
        ConnectOptions::transient(format!("{name}-transient"), V5),
    ]
}

fn retained(topic: &str, payload: impl Into<String>, qos: Qos) -> Sent {
    Sent::new(topic, payload, qos).retained()
}

/// Retains each topic's own name at QoS 1.
pub(super) async fn retain_all(client: &mut Client, topics: &[String]) {
    for chunk in topics.chunks(50) {
        for (id, topic) in (1..).zip(chunk) {
            let sent = retained(topic, topic, Qos::AtLeastOnce);
            client.send(&sent.packet(id, false)).await;
        }
        for (id, _) in (1..).zip(chunk) {
            client.expect_puback(id).await;
        }
    }
}

#[tokio::test]
async fn replay_makes_progress_beside_a_backlog_that_never_ends() {
    let name = "replay_makes_progress_beside_a_backlog_that_never_ends";
    let cluster = Cluster::start(name, options()).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    let topics = payloads("state", 0..1_000);
    retain_all(&mut source, &topics).await;
    for options in both_kinds("consumer") {
        let mut consumer = connect(&cluster, 2, &options.receive_maximum(50)).await;
        consumer.subscribe("live", Qos::AtLeastOnce).await;
        let mut sent = 400;
        publish_all(
            &mut source,
            Qos::AtLeastOnce,
            "live",
            &payloads("live", 0..sent),
        )
        .await;
        let mut window = publishes(&consumer.subscribe("state/#", Qos::AtLeastOnce).await);
        let (mut live, mut stored) = (Vec::new(), Vec::new());
        while stored.len() < topics.len() {
            assert!(
                live.len() < 3_000,
                "only {} retained messages",
                stored.len()
            );
            while window.len() < 50 {
                let Ok(Packet::Publish(publish)) = consumer.recv().await else {
                    panic!("the window is not full");
                };
                window.push(publish);
            }
            // Each live message that is consumed is replaced first.
            let consumed = window.iter().filter(|publish| !publish.retain).count() as u64;
            let next = payloads("live", sent..sent + consumed);
            publish_all(&mut source, Qos::AtLeastOnce, "live", &next).await;
            sent += consumed;
            for publish in window.drain(..) {
                consumer.puback(publish.packet_id.unwrap().get()).await;
                if publish.retain {
                    &mut stored
                } else {
                    &mut live
                }
                .push(text(&publish));
            }
        }
        assert_eq!(live, payloads("live", 0..live.len() as u64));
        stored.sort_by_key(|topic| (topic.len(), topic.clone()));
        assert_eq!(stored, topics);
    }
}

#[tokio::test]
async fn replay_leaves_space_in_a_small_queue_for_live_messages() {
    let name = "replay_leaves_space_in_a_small_queue_for_live_messages";
    let options = ClusterOptions {
        nodes: 1,
        limits: "queue_max_messages = 40",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    retain_all(&mut source, &payloads("state", 0..200)).await;
    for options in both_kinds("consumer") {
        let mut consumer = connect(&cluster, 1, &options.receive_maximum(1)).await;
        consumer.subscribe("live", Qos::AtLeastOnce).await;
        consumer.subscribe("state/#", Qos::AtLeastOnce).await;
        let first = consumer.expect_publish().await;
        let live = payloads("live", 0..10);
        publish_all(&mut source, Qos::AtLeastOnce, "live", &live).await;
        consumer.puback(first.id).await;
        let mut received = texts(&take(&mut consumer, 209).await);
        received.retain(|payload| payload.starts_with("live"));
        assert_eq!(received, live);
    }
}

async fn qos0_follows_a_queued_will(name: &'static str, options: ClusterOptions) {
    let cluster = Cluster::start(name, options).await;
    let mut watchers = Vec::new();
    for options in both_kinds("watcher") {
        let mut watcher = connect(&cluster, 3, &options.receive_maximum(1)).await;
        watcher.subscribe("status/#", Qos::AtLeastOnce).await;
        watchers.push(watcher);
    }
    let devices = payloads("status", 0..20);
    for topic in &devices {
        let will = retained(topic, "offline", Qos::AtLeastOnce).will(0);
        let options = ConnectOptions::transient(topic, V5);
        connect(&cluster, 1, &options.clone().will(will))
            .await
            .abandon();
        let mut device = connect(&cluster, 2, &options).await;
        retained(topic, "online", Qos::AtMostOnce)
            .publish(&mut device, 0)
            .await;
        // It is not retained, but has the same publisher, topic and QoS (G4).
        Sent::new(topic, "event", Qos::AtMostOnce)
            .publish(&mut device, 0)
            .await;
        device.publish_qos1(1, "barrier", "").await;
    }
    for mut watcher in watchers {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for publish in take(&mut watcher, 3 * devices.len()).await {
            let topic = publish.topic.as_ref().unwrap().as_str().to_owned();
            values.entry(topic).or_default().push(text(&publish));
        }
        for topic in &devices {
            assert_eq!(values[topic], ["offline", "online", "event"], "{topic}");
        }
    }
}

#[tokio::test]
async fn a_retained_qos0_message_follows_a_queued_will() {
    let name = "a_retained_qos0_message_follows_a_queued_will";
    qos0_follows_a_queued_will(name, options()).await;
}

#[tokio::test]
async fn a_retained_qos0_message_follows_a_queued_will_across_shards() {
    let name = "a_retained_qos0_message_follows_a_queued_will_across_shards";
    qos0_follows_a_queued_will(name, sharded()).await;
}

#[tokio::test]
async fn a_small_queue_limit_lets_no_value_overtake_an_older_one() {
    let name = "a_small_queue_limit_lets_no_value_overtake_an_older_one";
    let options = ClusterOptions {
        nodes: 1,
        limits: "queue_max_messages = 10",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for (prefix, options) in ["a", "b"].into_iter().zip(both_kinds("watcher")) {
        let mut watcher = connect(&cluster, 1, &options.receive_maximum(1)).await;
        watcher
            .subscribe(&format!("{prefix}/#"), Qos::AtLeastOnce)
            .await;
        let topic = |number: usize| format!("{prefix}/{number}");
        retained(&topic(0), "first", Qos::AtLeastOnce)
            .publish(&mut source, 1)
            .await;
        let first = watcher.expect_publish().await;
        retained(&topic(0), "old", Qos::AtLeastOnce)
            .publish(&mut source, 1)
            .await;
        for number in 0..30 {
            retained(&topic(number), "new", Qos::AtMostOnce)
                .publish(&mut source, 0)
                .await;
            retained("barrier", "", Qos::AtLeastOnce)
                .publish(&mut source, 1)
                .await;
        }
        watcher.puback(first.id).await;
        let received = texts(&take(&mut watcher, 31).await);
        assert_eq!(received[0], "old");
        assert_eq!(received[1..], ["new"; 30]);
    }
}

#[tokio::test]
async fn pipelined_values_at_every_qos_never_go_backward() {
    let name = "pipelined_values_at_every_qos_never_go_backward";
    let cluster = Cluster::start(name, options()).await;
    let mut watchers = Vec::new();
    for options in both_kinds("watcher") {
        let mut watcher = connect(&cluster, 3, &options).await;
        watcher.subscribe("value", Qos::ExactlyOnce).await;
        watchers.push(watcher);
    }
    let mut source = connect(&cluster, 2, &ConnectOptions::persistent("source", V5)).await;
    let levels = [1, 0, 2, 0, 1, 2, 1, 0, 0].map(|level| Qos::try_from(level).unwrap());
    let sent: Vec<(u16, Qos)> = (1..=90).zip(levels.into_iter().cycle()).collect();
    for (number, qos) in &sent {
        let id = if *qos == Qos::AtMostOnce { 0 } else { *number };
        let value = retained("value", number.to_string(), *qos);
        source.send(&value.packet(id, false)).await;
    }
    for mut watcher in watchers {
        let received = texts(&take_up_to(&mut watcher, "90").await);
        let received: Vec<u16> = received.iter().map(|text| text.parse().unwrap()).collect();
        assert!(received.is_sorted_by(|a, b| a < b), "{received:?}");
        for (number, qos) in &sent {
            assert!(
                *qos == Qos::AtMostOnce || received.contains(number),
                "{number}"
            );
        }
    }
}

/// Starts a cluster in which the broadcasts of `busy` take seconds. Behind them, it retains `1` on
/// `config`, to which the session `reader` subscribes.
async fn behind_a_broadcast(name: &'static str) -> (Cluster, Client) {
    let options = ClusterOptions {
        nodes: 1,
        cluster: "entry_work = 1".to_owned(),
        shim: true,
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    wait_for_layout(&cluster).await;
    subscribe_offline(&cluster, "reader", "config").await;
    for device in payloads("device", 0..200) {
        subscribe_offline(&cluster, &device, "all").await;
    }
    cluster.shim(1).delay(std::time::Duration::from_millis(15));
    let mut busy = publisher(&cluster, 1, "busy", V5).await;
    busy.send(&Sent::new("all", "x", Qos::AtLeastOnce).packet(1, false))
        .await;
    busy.send(&retained("config", "1", Qos::AtLeastOnce).packet(2, false))
        .await;
    wait_until("both messages are pending", READY_WITHIN, async || {
        pending(&cluster, 1, "fan_out").await == Some(2.0)
    })
    .await;
    (cluster, busy)
}

#[tokio::test]
async fn a_stored_copy_does_not_overtake_a_pending_fan_out() {
    let name = "a_stored_copy_does_not_overtake_a_pending_fan_out";
    let (cluster, mut busy) = behind_a_broadcast(name).await;
    let clean = ConnectOptions::persistent("reader", V5).clean_start(true);
    let mut reader = connect(&cluster, 1, &clean).await;
    let mut other = publisher(&cluster, 1, "other", V5).await;
    retained("config", "2", Qos::AtLeastOnce)
        .publish(&mut other, 1)
        .await;
    reader.subscribe("config", Qos::AtLeastOnce).await;
    busy.expect_puback(1).await;
    busy.expect_puback(2).await;
    let mut received = texts(&take_up_to(&mut reader, "2").await);
    received.extend(texts(&publishes(&reader.commit_barrier().await)));
    assert_eq!(received.last().unwrap(), "2", "{received:?}");
}

#[tokio::test]
async fn a_retained_qos0_message_does_not_overtake_a_pending_fan_out() {
    let name = "a_retained_qos0_message_does_not_overtake_a_pending_fan_out";
    let (cluster, _busy) = behind_a_broadcast(name).await;
    let mut reader = connect(&cluster, 1, &ConnectOptions::persistent("reader", V5)).await;
    let mut other = publisher(&cluster, 1, "other", V5).await;
    retained("config", "2", Qos::AtMostOnce)
        .publish(&mut other, 0)
        .await;
    assert_eq!(texts(&take(&mut reader, 2).await), ["1", "2"]);
}

async fn new_subscribers_of_a_counter(name: &'static str, qos: Qos) {
    let cluster = Cluster::start(name, options()).await;
    let mut source = Bulk::connect(cluster.mqtt(1), &ConnectOptions::transient("source", V5)).await;
    let counting = async {
        for burst in 0..u64::MAX {
            let packets = (1..=20).flat_map(|id| {
                let value = retained("counter", (burst * 20 + u64::from(id)).to_string(), qos);
                let id = if qos == Qos::AtMostOnce { 0 } else { id };
                wire::encode(&value.packet(id, false), V5)
            });
            let ping = wire::encode(&Packet::Pingreq, V5);
            source
                .write(&packets.chain(ping).collect::<Vec<u8>>())
                .await;
            while source.recv().await.unwrap() != Packet::Pingresp {}
        }
    };
    let readers = cluster.ids().into_iter().map(|node| {
        let address = cluster.mqtt(node);
        async move {
            for round in 0..50 {
                let kinds = both_kinds(&format!("reader-{node}"));
                let options = kinds[round % 2].clone().clean_start(true);
                let mut reader = Bulk::connect(address, &options).await;
                reader.subscribe(&["counter".to_owned()], qos).await;
                let mut values: Vec<u64> = Vec::new();
                while values.len() < 10 {
                    values.push(text(&reader.take().await.unwrap()).parse().unwrap());
                }
                assert!(values.is_sorted(), "{}: {values:?}", options.client_id);
            }
        }
    });
    tokio::select! {
        () = counting => {}
        _ = all_of(readers) => {}
    }
}

#[tokio::test]
async fn a_qos0_counter_never_goes_backward_for_a_new_subscriber() {
    let name = "a_qos0_counter_never_goes_backward_for_a_new_subscriber";
    new_subscribers_of_a_counter(name, Qos::AtMostOnce).await;
}

#[tokio::test]
async fn a_qos1_counter_never_goes_backward_for_a_new_subscriber() {
    let name = "a_qos1_counter_never_goes_backward_for_a_new_subscriber";
    new_subscribers_of_a_counter(name, Qos::AtLeastOnce).await;
}

#[tokio::test]
async fn waiting_retained_values_never_close_a_subscriber() {
    let name = "waiting_retained_values_never_close_a_subscriber";
    let limits = "queue_max_messages = 400\nqueue_max_bytes = \"8MiB\"";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            limits,
            ..options()
        },
    )
    .await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for options in both_kinds("reader") {
        let mut reader = Bulk::connect(cluster.mqtt(2), &options.receive_maximum(1)).await;
        reader
            .subscribe(&["live/#".to_owned()], Qos::AtLeastOnce)
            .await;
        publish_all(
            &mut source,
            Qos::AtLeastOnce,
            "live/backlog",
            &payloads("m", 0..2),
        )
        .await;
        let Some(Packet::Publish(first)) = reader.recv().await else {
            panic!("the backlog is missing");
        };
        // The second message is queued, so all values wait: 12 MB on one topic, then 24 MB on 600 topics.
        let frames = (0..60).map(|frame| {
            (
                "live/camera".to_owned(),
                format!("{frame:<50000}").repeat(4),
            )
        });
        let states = (0..600).map(|number| (format!("live/{number}"), "on".repeat(20_000)));
        let values: BTreeMap<_, _> = frames.clone().chain(states.clone()).collect();
        let mut bulk =
            Bulk::connect(cluster.mqtt(1), &ConnectOptions::transient("camera", V5)).await;
        let sending = async {
            for (topic, payload) in frames.chain(states) {
                bulk.send(&retained(&topic, payload, Qos::AtMostOnce).packet(0, false))
                    .await;
                testkit::let_pass(std::time::Duration::from_millis(2)).await;
            }
        };
        let mut last = BTreeMap::new();
        let reading = async {
            while !values
                .iter()
                .all(|(topic, value)| last.get(topic) == Some(value))
            {
                let publish = reader
                    .take()
                    .await
                    .expect("a reading subscriber is not closed");
                last.insert(publish.topic.as_ref().unwrap().to_string(), text(&publish));
                if last.len() == 100 && !last.contains_key("live/backlog") {
                    let ack = codec::Ack::success(first.packet_id.unwrap());
                    reader.send(&Packet::Puback(ack)).await;
                }
            }
        };
        tokio::join!(sending, reading);
        reader.disconnect().await;
        for topic in values.keys() {
            bulk.send(&retained(topic, "", Qos::AtMostOnce).packet(0, false))
                .await;
        }
        bulk.publish("cleared", 1, [bytes::Bytes::new()].into_iter())
            .await;
    }
}

#[tokio::test]
async fn pipelined_subscribes_get_their_stored_copies_in_order() {
    let name = "pipelined_subscribes_get_their_stored_copies_in_order";
    let cluster = Cluster::start(name, options()).await;
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    retain_all(&mut source, &["t/x".to_owned()]).await;
    let session = ConnectOptions::persistent("hub", ProtocolVersion::V5);
    let mut hub = connect(&cluster, 2, &session).await;
    let wanted = [Qos::AtLeastOnce, Qos::AtMostOnce, Qos::AtLeastOnce];
    for qos in wanted {
        hub.send_subscribe("t/#", qos).await;
    }
    let mut received = Vec::new();
    while received.len() < wanted.len() {
        if let Packet::Publish(publish) = hub.recv().await.unwrap() {
            received.push(publish.qos);
        }
    }
    assert_eq!(received, wanted);
}
