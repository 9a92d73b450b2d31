//! A connection's packets take effect in the order sent, and the retained messages of a new subscription
//! precede its live ones.

use codec::{
    Disconnect, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode, TopicFilter,
    Unsubscribe,
};
use testkit::client::is_unsuback;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wire};

use super::retained_order::{both_kinds, retain_all};
use crate::harness::access::connected;
use crate::harness::bulk;
use crate::harness::exchange::{Sent, Taker, publishes, take, take_up_to, text, texts};
use crate::harness::scene::{options, payloads, publish_all, publisher, sharded};

const V5: ProtocolVersion = ProtocolVersion::V5;
const LEVELS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

/// A SUBSCRIBE for one filter.
fn subscribe(filter: &str, qos: Qos) -> Vec<u8> {
    bulk::subscribe_at(V5, &[filter.to_owned()], qos).to_vec()
}

/// An UNSUBSCRIBE for one filter.
fn unsubscribe(filter: &str) -> Vec<u8> {
    let unsubscribe = Packet::Unsubscribe(Unsubscribe {
        packet_id: PacketId::MIN,
        user_properties: Vec::new(),
        filters: vec![TopicFilter::try_from(filter).unwrap()],
    });
    wire::encode(&unsubscribe, V5).to_vec()
}

#[tokio::test]
async fn a_reply_reaches_a_subscription_whose_suback_was_not_awaited() {
    let name = "a_reply_reaches_a_subscription_whose_suback_was_not_awaited";
    let cluster = Cluster::start(name, sharded()).await;
    let mut service = publisher(&cluster, 3, "service", V5).await;
    service.subscribe("request", Qos::AtMostOnce).await;
    for (round, qos) in LEVELS.into_iter().cycle().take(9).enumerate() {
        for (kind, options) in both_kinds(&format!("caller-{round}")).iter().enumerate() {
            let topic = format!("reply/{round}/{kind}");
            let mut caller = connected(&cluster, 1, options).await;
            let [own, request] = [
                Sent::new(&topic, "own", Qos::AtMostOnce),
                Sent::new("request", &topic, Qos::AtMostOnce),
            ]
            .map(|sent| wire::encode(&sent.packet(0, false), V5).to_vec());
            caller
                .send_raw(&[subscribe(&topic, qos), own, request].concat())
                .await;
            let requested = service.expect_publish().await.payload;
            Sent::new(&requested, "reply", qos)
                .publish(&mut service, 1)
                .await;
            caller
                .recv_until("SUBACK", |it| matches!(it, Packet::Suback(_)))
                .await;
            assert_eq!(texts(&take(&mut caller, 2).await), ["own", "reply"]);
        }
    }
}

#[tokio::test]
async fn subscribe_and_unsubscribe_in_one_write_list_the_retained_messages() {
    let name = "subscribe_and_unsubscribe_in_one_write_list_the_retained_messages";
    let cluster = Cluster::start(name, options()).await;
    let topics = payloads("state", 0..2_000);
    retain_all(&mut publisher(&cluster, 1, "source", V5).await, &topics).await;
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        for options in both_kinds(&format!("{qos:?}")) {
            let mut client = connected(&cluster, 2, &options).await;
            client
                .send_raw(&[subscribe("state/#", qos), unsubscribe("state/#")].concat())
                .await;
            // The UNSUBACK waits for no acknowledgement.
            let first = publishes(&client.recv_until("UNSUBACK", |it| is_unsuback(it, 1)).await);
            for id in first.iter().filter_map(|it| it.packet_id) {
                client.puback(id.get()).await;
            }
            assert!(
                qos != Qos::AtMostOnce || first.len() == topics.len(),
                "{} came first",
                first.len()
            );
            let rest = take(&mut client, topics.len() - first.len()).await;
            assert!(first.iter().chain(&rest).all(|it| it.retain));
        }
    }
}

#[tokio::test]
async fn subscribing_again_without_awaiting_the_unsuback_keeps_what_was_queued() {
    let name = "subscribing_again_without_awaiting_the_unsuback_keeps_what_was_queued";
    let cluster = Cluster::start(name, options()).await;
    let values = payloads("value", 0..10);
    for (round, node) in [1, 2, 3].into_iter().cycle().take(12).enumerate() {
        let topic = format!("{round}/state");
        let again = [topic.clone(), format!("{round}/+")];
        let options = ConnectOptions::persistent(round.to_string(), V5).receive_maximum(2);
        let mut client = connected(&cluster, node, &options).await;
        client.subscribe(&topic, Qos::AtLeastOnce).await;
        let value = |text: &str| Sent::new(&topic, text, Qos::AtLeastOnce).retained();
        let packets = (2..)
            .zip(&values)
            .map(|(id, it)| value(it).packet(id, false));
        let mut write = Vec::from_iter(packets.flat_map(|it| wire::encode(&it, V5).to_vec()));
        write.extend(unsubscribe(&topic));
        write.extend(subscribe(&again[round % 2], Qos::AtLeastOnce));
        client.send_raw(&write).await;
        let mut received = Vec::new();
        while received.last() != values.last() {
            if let Packet::Publish(message) = client.recv().await.unwrap() {
                client.puback(message.packet_id.unwrap().get()).await;
                received.push(text(&message));
            }
        }
        assert_eq!(received, values, "round {round}");
    }
}

/// Subscribes to more retained messages than the window holds, and leaves them unacknowledged while `live`
/// messages are published. Returns what arrives then.
async fn replay_beside(cluster: &Cluster, live: u64, qos: Qos) -> Vec<Vec<Publish>> {
    let mut source = publisher(cluster, 1, "source", V5).await;
    retain_all(&mut source, &payloads("home", 0..1_000)).await;
    let mut received = Vec::new();
    for options in both_kinds(&format!("{qos:?}")) {
        let mut client = connected(cluster, 2, &options).await;
        client.subscribe("home/#", Qos::AtLeastOnce).await;
        for payload in payloads("live", 0..live) {
            Sent::new("home/power", payload, qos)
                .publish(&mut source, 1)
                .await;
        }
        publish_all(
            &mut source,
            Qos::AtLeastOnce,
            "home/power",
            &["last".to_owned()],
        )
        .await;
        let mut taker = Taker::default();
        let all = usize::try_from(1_001 + live).unwrap();
        taker
            .take_until(&mut client, "all messages", |it| it.len() == all)
            .await;
        let numbered = taker
            .messages
            .iter()
            .map(text)
            .filter(|it| it.starts_with("live"));
        assert_eq!(Vec::from_iter(numbered), payloads("live", 0..live));
        received.push(taker.messages);
        client.disconnect().await;
    }
    received
}

#[tokio::test]
async fn the_retained_messages_of_a_new_subscription_precede_its_live_ones() {
    let name = "the_retained_messages_of_a_new_subscription_precede_its_live_ones";
    let options = ClusterOptions {
        environment: &[("HOLDFAST_TEST_THRESHOLDS", "early_stall_ms=60000")],
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    for qos in LEVELS {
        for messages in replay_beside(&cluster, 40, qos).await {
            assert_eq!(
                messages.iter().position(|it| !it.retain),
                Some(1_000),
                "{qos:?}"
            );
        }
    }
}

#[tokio::test]
async fn beyond_their_bound_live_messages_interleave_with_retained_ones() {
    let name = "beyond_their_bound_live_messages_interleave_with_retained_ones";
    let options = ClusterOptions {
        environment: &[(
            "HOLDFAST_TEST_THRESHOLDS",
            "early_messages=20,early_stall_ms=60000",
        )],
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        for messages in replay_beside(&cluster, 60, qos).await {
            assert!(
                messages.iter().position(|it| !it.retain) < Some(1_000),
                "{qos:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_late_live_copy_neither_repeats_a_retained_value_nor_revives_a_cleared_one() {
    let name = "a_late_live_copy_neither_repeats_a_retained_value_nor_revives_a_cleared_one";
    let options = ClusterOptions {
        shards: 1,
        proxied: true,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let leader = cluster.leaders().await[&0];
    let [from, to] = cluster.others(leader)[..] else {
        panic!("there are three nodes")
    };
    let mut operator = publisher(&cluster, leader, "operator", V5).await;
    let mut source = publisher(&cluster, from, "source", V5).await;
    let mut client = publisher(&cluster, to, "client", V5).await;
    // Its subscription makes the live copies travel to the client's node.
    let mut neighbor = publisher(&cluster, to, "neighbor", V5).await;
    neighbor.subscribe("t/#", Qos::AtMostOnce).await;
    operator.subscribe("t/#", Qos::AtMostOnce).await;
    cluster.stall(from, to);
    for (id, topic) in [(1, "t/kept"), (2, "t/cleared")] {
        source
            .send(
                &Sent::new(topic, topic, Qos::ExactlyOnce)
                    .retained()
                    .packet(id, false),
            )
            .await;
        operator.expect_publish().await;
    }
    operator
        .send(
            &Sent::new("t/cleared", "", Qos::AtMostOnce)
                .retained()
                .packet(0, false),
        )
        .await;
    // The client subscribes once its node has seen the value cleared.
    while !neighbor.expect_publish().await.payload.is_empty() {}
    client.subscribe("t/#", Qos::ExactlyOnce).await;
    cluster.heal();
    source
        .send(&Sent::new("t/end", "end", Qos::ExactlyOnce).packet(3, false))
        .await;
    assert_eq!(
        texts(&take_up_to(&mut client, "end").await),
        ["t/kept", "end"]
    );
}

#[tokio::test]
async fn live_messages_do_not_wait_for_a_read_that_waits_for_acknowledgements() {
    let name = "live_messages_do_not_wait_for_a_read_that_waits_for_acknowledgements";
    let cluster = Cluster::start(name, options()).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    retain_all(&mut source, &["alarm".to_owned()]).await;
    for options in both_kinds("busy") {
        let mut client = connected(&cluster, 2, &options.receive_maximum(1)).await;
        client.subscribe("jobs", Qos::AtLeastOnce).await;
        publish_all(
            &mut source,
            Qos::AtLeastOnce,
            "jobs",
            &payloads("job", 0..5),
        )
        .await;
        client.expect_publish().await;
        client.subscribe("alarm", Qos::AtMostOnce).await;
        source.publish_qos1(1, "alarm", "fire").await;
        assert_eq!(client.expect_publish().await.payload, "fire");
    }
}

#[tokio::test]
async fn a_publish_behind_a_subscribe_survives_an_immediate_reconnect() {
    let name = "a_publish_behind_a_subscribe_survives_an_immediate_reconnect";
    let cluster = Cluster::start(name, options()).await;
    let mut backend = publisher(&cluster, 3, "backend", V5).await;
    backend.subscribe("report", Qos::AtMostOnce).await;
    let disconnect = wire::encode(
        &Packet::Disconnect(Disconnect::new(ReasonCode::Success)),
        V5,
    );
    for (options, filter) in both_kinds("device").iter().zip(["persistent", "transient"]) {
        // A persistent session waits for a new subscription, which holds up a CONNECT to the same node.
        let mut earlier = Vec::new();
        // Behind a large message, the node does not see the DISCONNECT.
        for (number, bytes) in [
            (0, 1),
            (1, 1),
            (1, 1),
            (2, 100_000),
            (3, 100_000),
            (3, 100_000),
        ] {
            let mut device = connected(&cluster, 1, options).await;
            device.ping_barrier().await;
            let report = wire::encode(
                &Sent::new("report", "x".repeat(bytes), Qos::AtMostOnce).packet(0, false),
                V5,
            );
            let subscribe = subscribe(&format!("{filter}/{number}"), Qos::AtLeastOnce);
            // The PINGRESP shows that the node has read the packets.
            let ping = wire::encode(&Packet::Pingreq, V5);
            device
                .send_raw(&[&ping[..], &subscribe, &report, &disconnect].concat())
                .await;
            device
                .recv_until("PINGRESP", |it| *it == Packet::Pingresp)
                .await;
            earlier.push(device);
        }
        assert_eq!(take(&mut backend, 6).await.len(), 6);
    }
}

#[tokio::test]
async fn a_subscribe_gets_a_retained_value_whose_live_copy_is_still_in_the_backlog() {
    let name = "a_subscribe_gets_a_retained_value_whose_live_copy_is_still_in_the_backlog";
    let cluster = Cluster::start(name, options()).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    let payload = "x".repeat(80_000);
    for (round, qos) in [Qos::AtMostOnce, Qos::AtLeastOnce].into_iter().enumerate() {
        for (kind, options) in both_kinds(&format!("reader-{round}")).iter().enumerate() {
            let mut reader = connected(&cluster, 1, options).await;
            let topic = format!("{round}/{kind}/state");
            reader.subscribe(&format!("{round}/{kind}/#"), qos).await;
            for _ in 0..120 {
                let bulk = format!("{round}/{kind}/bulk");
                Sent::new(&bulk, &payload, Qos::AtLeastOnce)
                    .publish(&mut source, 1)
                    .await;
            }
            retain_all(&mut source, std::slice::from_ref(&topic)).await;
            let mut taker = Taker::default();
            for packet in reader.subscribe(&topic, qos).await {
                taker.on_packet(&mut reader, packet).await;
            }
            taker
                .take_until(&mut reader, "both copies", |it| it.len() == 122)
                .await;
            let copies = taker
                .messages
                .iter()
                .filter(|it| it.topic.as_ref().is_some_and(|it| it.as_str() == topic));
            assert_eq!(
                Vec::from_iter(copies.map(|it| it.retain)),
                [false, true],
                "{topic}"
            );
            reader.disconnect().await;
        }
    }
}

#[tokio::test]
async fn a_subscribe_resends_a_value_that_the_same_write_has_published_or_requested() {
    let name = "a_subscribe_resends_a_value_that_the_same_write_has_published_or_requested";
    let cluster = Cluster::start(name, sharded()).await;
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        for (kind, options) in both_kinds(&format!("{qos:?}")).iter().enumerate() {
            let topic = format!("{qos:?}/{kind}");
            let mut client = connected(&cluster, 2, options).await;
            client.subscribe(&topic, qos).await;
            let value = Sent::new(&topic, "value", qos).retained();
            let value = wire::encode(&value.packet(9, false), V5).to_vec();
            let again = subscribe(&topic, qos);
            client
                .send_raw(&[value, again.clone(), again].concat())
                .await;
            let mut copies = Vec::new();
            while copies.len() < 3 {
                if let Packet::Publish(copy) = client.recv().await.unwrap() {
                    copies.push(copy.retain);
                }
            }
            assert_eq!(copies, [false, true, true], "{topic}");
        }
    }
}
