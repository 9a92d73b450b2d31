//! A persistent subscription starts to receive QoS 1 messages slightly before QoS 0 messages, and must
//! still end on the stored value of each topic (G13), without losing what its session has queued (G1).

use std::collections::BTreeSet;

use codec::{Packet, ProtocolVersion, Publish, Qos, RetainHandling, SubscriptionOptions};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions};

use crate::harness::exchange::Sent;
use crate::harness::scene::{options, payloads, publish_all, publisher, sharded};

const V5: ProtocolVersion = ProtocolVersion::V5;

/// How a client subscribes to the topics of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Once(Qos),
    Twice,
    Overlapping,
    WithoutStoredValues(Qos),
    /// It has the same filter at QoS 0 already.
    Raising,
}

const WAYS: [Way; 7] = [
    Way::Once(Qos::AtMostOnce),
    Way::Once(Qos::AtLeastOnce),
    Way::Twice,
    Way::Overlapping,
    Way::WithoutStoredValues(Qos::AtMostOnce),
    Way::WithoutStoredValues(Qos::AtLeastOnce),
    Way::Raising,
];

async fn send_subscribes(hub: &mut Client, round: u32, way: Way) {
    let all = format!("{round}/#");
    match way {
        Way::Once(qos) => drop(hub.send_subscribe(&all, qos).await),
        Way::Raising => drop(hub.send_subscribe(&all, Qos::AtLeastOnce).await),
        Way::Twice | Way::Overlapping => {
            let wildcard = if way == Way::Twice { '#' } else { '+' };
            for filter in [all, format!("{round}/{wildcard}")] {
                hub.send_subscribe(&filter, Qos::AtLeastOnce).await;
            }
        }
        Way::WithoutStoredValues(qos) => {
            let mut options = SubscriptionOptions::new(qos);
            options.retain_handling = RetainHandling::DoNotSend;
            hub.send_subscribe_with(&all, options, None).await;
        }
    }
}

/// Takes messages until `end` has arrived, and every other topic has been cleared.
async fn take_until_cleared(hub: &mut Client, end: &str) {
    let mut uncleared = BTreeSet::new();
    let mut has_ended = false;
    while !has_ended || !uncleared.is_empty() {
        let what = format!("{end}, and the deletions of {uncleared:?}");
        let packet = hub.expect(&what, |packet| Some(packet.clone())).await;
        let Packet::Publish(publish) = packet else {
            continue;
        };
        let topic = publish.topic.unwrap().as_str().to_owned();
        if topic == end {
            has_ended = true;
        } else if publish.payload.is_empty() {
            uncleared.remove(&topic);
        } else {
            uncleared.insert(topic);
        }
    }
}

async fn subscribe_while_values_are_cleared(cluster: &Cluster, writer: &mut Client, round: u32) {
    let mut hubs = Vec::new();
    let nodes = [1, 2, 3].into_iter().cycle();
    for (number, (way, node)) in WAYS.repeat(2).into_iter().zip(nodes).enumerate() {
        let hub = ConnectOptions::persistent(format!("hub-{round}-{number}"), V5);
        let mut hub = Client::connect_any(&[cluster.mqtt(node)], &hub, cluster.history()).await;
        if way == Way::Raising {
            hub.subscribe(&format!("{round}/#"), Qos::AtMostOnce).await;
        }
        hubs.push((hub, way));
    }
    for (id, (hub, way)) in (1..).zip(&mut hubs) {
        send_subscribes(hub, round, *way).await;
        let topic = format!("{round}/{id}");
        for (payload, qos) in [("on", Qos::AtLeastOnce), ("", Qos::AtMostOnce)] {
            let value = Sent::new(&topic, payload, qos).retained();
            writer.send(&value.packet(id, false)).await;
        }
    }
    for (id, _) in (1..).zip(&hubs) {
        writer.expect_puback(id).await;
    }
    let end = format!("end/{round}");
    let last = Sent::new(&end, "end", Qos::AtLeastOnce).retained();
    writer.send(&last.packet(1, false)).await;
    writer.expect_puback(1).await;
    for (hub, _) in &mut hubs {
        hub.send_subscribe(&end, Qos::AtLeastOnce).await;
        take_until_cleared(hub, &end).await;
    }
}

/// With the lowered threshold, live messages do not wait for the barrier of a read.
#[tokio::test]
async fn a_new_subscription_does_not_end_on_a_cleared_value() {
    let name = "a_new_subscription_does_not_end_on_a_cleared_value";
    for options in [options(), sharded()] {
        let options = ClusterOptions {
            environment: &[("HOLDFAST_TEST_THRESHOLDS", "early_messages=1")],
            ..options
        };
        let cluster = Cluster::start(name, options).await;
        let mut writer = publisher(&cluster, 1, "writer", V5).await;
        for round in 0..15 {
            subscribe_while_values_are_cleared(&cluster, &mut writer, round).await;
        }
    }
}

/// The jobs overtake the backlog, and so move it past the position at which the SUBSCRIBE arrived.
#[tokio::test]
async fn a_group_member_that_subscribes_again_keeps_its_backlog_of_values() {
    let name = "a_group_member_that_subscribes_again_keeps_its_backlog_of_values";
    let cluster = Cluster::start(name, options()).await;
    let node = [cluster.mqtt(1)];
    let mut writer = publisher(&cluster, 2, "writer", V5).await;
    let values = payloads("v", 0..100);
    for handling in [RetainHandling::Send, RetainHandling::DoNotSend] {
        let (topic, jobs) = (format!("{handling:?}/state"), format!("{handling:?}/jobs"));
        let member = ConnectOptions::persistent(format!("{handling:?}"), V5).receive_maximum(20);
        let mut client = Client::connect_any(&node, &member, cluster.history()).await;
        for filter in [topic.clone(), format!("$share/g/{jobs}")] {
            client.subscribe(&filter, Qos::AtLeastOnce).await;
        }
        client.disconnect().await;
        for value in &values {
            let value = Sent::new(&topic, value, Qos::AtLeastOnce).retained();
            writer.send(&value.packet(1, false)).await;
            writer.expect_puback(1).await;
        }
        publish_all(&mut writer, Qos::AtLeastOnce, &jobs, &payloads("j", 0..100)).await;

        let mut client = Client::connect_any(&node, &member, cluster.history()).await;
        client.send_unsubscribe(&topic).await;
        let mut missing = BTreeSet::from_iter(values.iter().map(String::as_bytes));
        while !missing.is_empty() {
            let what = format!("{} values with {handling:?}", missing.len());
            let packet = client.expect(&what, |packet| Some(packet.clone())).await;
            if let Packet::Publish(publish) = packet {
                missing.remove(&publish.payload[..]);
                client.puback(publish.packet_id.unwrap().get()).await;
            } else if matches!(packet, Packet::Unsuback(_)) {
                let mut options = SubscriptionOptions::new(Qos::AtLeastOnce);
                options.retain_handling = handling;
                client.send_subscribe_with(&topic, options, None).await;
            }
        }
    }
}

/// Connects a persistent member of a group of its own.
async fn member(cluster: &Cluster, name: &str) -> (Client, ConnectOptions) {
    let options = ConnectOptions::persistent(name, V5).receive_maximum(20);
    let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    let group = format!("$share/{name}/jobs");
    client.subscribe(&group, Qos::AtLeastOnce).await;
    (client, options)
}

/// Takes the next message, and acknowledges it.
async fn take_one(client: &mut Client) -> Publish {
    loop {
        let packet = client.expect("a message", |it| Some(it.clone())).await;
        if let Packet::Publish(publish) = packet {
            if let Some(id) = publish.packet_id {
                client.puback(id.get()).await;
            }
            return publish;
        }
    }
}

/// The fan-outs reach the new subscriptions with messages that are older than these subscriptions.
#[tokio::test]
async fn a_group_member_that_subscribes_during_a_broadcast_does_not_end_on_a_cleared_value() {
    let name = "a_group_member_that_subscribes_during_a_broadcast_does_not_end_on_a_cleared_value";
    let options = ClusterOptions {
        cluster: "entry_work = 256".to_owned(),
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    for number in 0..200 {
        let away = ConnectOptions::persistent(format!("away-{number}"), V5);
        let mut away = Client::connect_any(&[cluster.mqtt(1)], &away, cluster.history()).await;
        away.subscribe("s/#", Qos::AtLeastOnce).await;
        away.disconnect().await;
    }
    let mut writer = publisher(&cluster, 2, "writer", V5).await;
    let mut members = Vec::new();
    for number in 0..4 {
        members.push(member(&cluster, &format!("member-{number}")).await.0);
    }
    publish_all(&mut writer, Qos::AtLeastOnce, "jobs", &payloads("j", 0..1)).await;
    for client in &mut members {
        take_one(client).await;
    }

    for id in 1..=16 {
        for (payload, qos) in [("on", Qos::AtLeastOnce), ("", Qos::AtMostOnce)] {
            let value = Sent::new(&format!("s/{id}"), payload, qos).retained();
            writer.send(&value.packet(id, false)).await;
        }
    }
    let mut waiting = members.iter_mut();
    for id in 1..=16 {
        writer.expect_puback(id).await;
        if let Some(client) = waiting.next() {
            client.send_subscribe("s/#", Qos::AtLeastOnce).await;
        }
    }
    let last = Sent::new("s/end", "end", Qos::AtLeastOnce).retained();
    writer.send(&last.packet(1, false)).await;
    for client in &mut members {
        take_until_cleared(client, "s/end").await;
    }
}

#[tokio::test]
async fn a_stored_copy_at_qos_0_follows_the_backlog_of_a_group_member() {
    let name = "a_stored_copy_at_qos_0_follows_the_backlog_of_a_group_member";
    let cluster = Cluster::start(name, options()).await;
    let mut sessions = Vec::new();
    for number in 0..16 {
        let (mut client, options) = member(&cluster, &format!("member-{number}")).await;
        client.subscribe("state", Qos::AtLeastOnce).await;
        client.disconnect().await;
        sessions.push(options);
    }
    let mut writer = publisher(&cluster, 2, "writer", V5).await;
    let values = payloads("v", 0..200);
    for value in &values {
        let value = Sent::new("state", value, Qos::AtLeastOnce).retained();
        writer.send(&value.packet(1, false)).await;
        writer.expect_puback(1).await;
    }
    let last = Sent::new("state", "final", Qos::AtMostOnce).retained();
    writer.send(&last.packet(1, false)).await;
    publish_all(
        &mut writer,
        Qos::AtLeastOnce,
        "jobs",
        &payloads("j", 0..300),
    )
    .await;

    for (number, options) in sessions.iter().enumerate() {
        let mut client = Client::connect_any(&[cluster.mqtt(1)], options, cluster.history()).await;
        let mut received = 0;
        loop {
            let publish = take_one(&mut client).await;
            if publish.payload == "final" {
                break;
            }
            if publish.topic.unwrap().as_str() == "state" {
                received += 1;
                if received == 20 + number {
                    client.send_subscribe("state", Qos::AtLeastOnce).await;
                }
            }
        }
        assert_eq!(received, values.len(), "member {number}");
    }
}
