//! A client's packets never wait for the messages that it has yet to read or acknowledge, and a dead
//! client is noticed in every state.

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::time::Duration;

use bytes::Bytes;
use codec::{
    Ack, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode, TopicFilter, Unsubscribe,
};
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until, wire};

use crate::harness::bulk::{Bulk, message, subscribe, subscribe_at};
use crate::harness::exchange::Sent;
use crate::harness::operator::command;
use crate::harness::scene::{all_of, options, payloads, publisher};
use crate::mqtt::retained_order::{both_kinds, retain_all};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);

async fn node(name: &'static str, limits: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        limits,
        ..options()
    };
    Cluster::start(name, options).await
}

async fn connect(cluster: &Cluster, options: &ConnectOptions) -> Bulk {
    Bulk::connect(cluster.mqtt(1), options).await
}

async fn retain(cluster: &Cluster, topics: &[String]) {
    retain_all(&mut publisher(cluster, 1, "source", V5).await, topics).await;
}

/// Connects a client that takes one message at a time, and publishes `count` messages to it on `news`.
async fn with_backlog(cluster: &Cluster, options: ConnectOptions, count: usize) -> Bulk {
    let mut client = connect(cluster, &options.receive_maximum(1)).await;
    client.subscribe(&["news".into()], Qos::AtLeastOnce).await;
    let mut source = connect(cluster, &ConnectOptions::transient("source", V5)).await;
    let published = source.publish("news", 20, repeat_n(Bytes::new(), count));
    assert_eq!(published.await.acknowledged, count as u64);
    client
}

/// Encodes one SUBSCRIBE for each filter.
fn subscribe_to_each(filters: &[String]) -> Vec<u8> {
    let packets = filters.chunks(1).map(|filter| subscribe(V5, filter));
    Vec::from_iter(packets).concat()
}

fn unsubscribe(filter: &str) -> Packet {
    Packet::Unsubscribe(Unsubscribe {
        packet_id: PacketId::new(2).unwrap(),
        user_properties: Vec::new(),
        filters: vec![TopicFilter::try_from(filter).unwrap()],
    })
}

fn status(id: u16) -> Packet {
    Packet::Publish(message("status", Qos::AtLeastOnce, id, Bytes::new()))
}

/// Returns the next `count` packets other than PUBLISH. Adds the messages to `unacknowledged`.
async fn responses(
    client: &mut Bulk,
    count: usize,
    unacknowledged: &mut Vec<Publish>,
) -> Vec<Packet> {
    let mut responses = Vec::new();
    while responses.len() < count {
        match client.recv().await.expect("still connected") {
            Packet::Publish(publish) => unacknowledged.push(publish),
            response => responses.push(response),
        }
    }
    responses
}

/// Acknowledges `received`, and takes further messages until there are `count`. Returns their topics.
async fn take_all(client: &mut Bulk, mut received: Vec<Publish>, count: usize) -> BTreeSet<String> {
    for message in &received {
        let ack = Ack::new(message.packet_id.unwrap(), ReasonCode::Success);
        client.send(&Packet::Puback(ack)).await;
    }
    while received.len() < count {
        received.push(client.take().await.expect("still connected"));
    }
    let topics = received.into_iter().map(|message| message.topic.unwrap());
    topics.map(|topic| topic.as_str().to_owned()).collect()
}

#[tokio::test]
async fn every_request_gets_its_response_while_nothing_is_acknowledged() {
    let name = "every_request_gets_its_response_while_nothing_is_acknowledged";
    let cluster = node(name, "queue_max_messages = 100").await;
    let devices = payloads("device", 0..300);
    retain(&cluster, &devices).await;
    for options in both_kinds("hub") {
        // A retained read adds nothing to a queue that is three quarters full. A clean session would
        // slow its publisher down before that.
        let backlog = if options.is_persistent() { 95 } else { 10 };
        let mut hub = with_backlog(&cluster, options, backlog).await;
        hub.write(&subscribe_to_each(&devices)).await;
        for packet in [status(1), unsubscribe("device/7"), Packet::Pingreq] {
            hub.send(&packet).await;
        }
        let mut received = Vec::new();
        responses(&mut hub, devices.len() + 3, &mut received).await;
        let topics = take_all(&mut hub, received, backlog + devices.len()).await;
        assert!(devices.iter().all(|device| topics.contains(device)));
    }
}

#[tokio::test]
async fn an_unsuback_does_not_wait_for_retained_messages_behind_a_saturated_link() {
    let name = "an_unsuback_does_not_wait_for_retained_messages_behind_a_saturated_link";
    let cluster = node(name, "").await;
    retain(&cluster, &["state".into()]).await;
    let mut viewer = connect(&cluster, &ConnectOptions::transient("viewer", V5)).await;
    viewer.subscribe(&["video".into()], Qos::AtMostOnce).await;
    let mut camera = connect(&cluster, &ConnectOptions::transient("camera", V5)).await;
    let frame = Packet::Publish(message("video", Qos::AtMostOnce, 0, vec![0; 10_000].into()));
    // More than the sockets hold.
    camera.flood("video", 10_000, 2_000).await;
    camera.send(&status(1)).await;
    responses(&mut camera, 1, &mut Vec::new()).await;
    viewer.write(&subscribe(V5, &["state".into()])).await;
    viewer.send(&unsubscribe("state")).await;
    for _ in 0..5_000 {
        match viewer.recv().await.expect("still connected") {
            Packet::Unsuback(_) => return,
            // Each frame that is read is replaced, so the link stays saturated.
            _ => camera.send(&frame).await,
        }
    }
    panic!("no UNSUBACK");
}

#[tokio::test]
async fn the_will_of_a_client_that_dies_while_it_subscribes_is_published() {
    let name = "the_will_of_a_client_that_dies_while_it_subscribes_is_published";
    let cluster = node(name, "").await;
    let devices = payloads("device", 0..100);
    retain(&cluster, &devices).await;
    let mut watcher = connect(&cluster, &ConnectOptions::transient("watcher", V5)).await;
    watcher.subscribe(&["gone".into()], Qos::AtMostOnce).await;
    for (fate, keep_alive_s) in [("closed", 0), ("silent", 2)] {
        for options in both_kinds(fate) {
            let client_id = options.client_id.clone();
            let will = Sent::new("gone", &client_id, Qos::AtMostOnce).will(0);
            let options = options.will(will).keep_alive_s(keep_alive_s);
            let mut hub = with_backlog(&cluster, options, 10).await;
            hub.write(&subscribe_to_each(&devices)).await;
            let _open_socket = (keep_alive_s > 0).then_some(hub);
            assert_eq!(watcher.take().await.unwrap().payload, client_id);
        }
    }
}

#[tokio::test]
async fn keep_alive_runs_while_a_client_does_not_read_its_responses() {
    let name = "keep_alive_runs_while_a_client_does_not_read_its_responses";
    let cluster = node(name, "").await;
    let mut watcher = connect(&cluster, &ConnectOptions::transient("watcher", V5)).await;
    watcher.subscribe(&["gone".into()], Qos::AtMostOnce).await;
    let will = Sent::new("gone", "deaf", Qos::AtMostOnce).will(0);
    let options = ConnectOptions::transient("deaf", V5).will(will);
    let mut deaf = connect(&cluster, &options.keep_alive_s(2)).await;
    let pings = wire::encode(&Packet::Pingreq, V5).repeat(32 << 20);
    let written = deaf.write_within(&pings, Duration::from_secs(1)).await;
    assert!(written < pings.len(), "the client was never paused");
    assert_eq!(watcher.take().await.unwrap().payload, "deaf");
}

#[tokio::test]
async fn many_filters_share_the_commits_of_a_persistent_session() {
    let name = "many_filters_share_the_commits_of_a_persistent_session";
    let cluster = node(name, "").await;
    let devices = payloads("device", 0..1_000);
    retain(&cluster, &devices).await;
    // The gauge can be a second old, and would then count the entries that stored the values.
    let entries = async || {
        let (_, body) = cluster.get(1, "/api/v1/shards").await.unwrap();
        let shown: serde_json::Value = serde_json::from_str(&body).unwrap();
        let replica = &shown["shards"][0]["replicas"][0];
        replica["applied_index"].as_u64().unwrap()
    };
    let mut hub = connect(&cluster, &ConnectOptions::persistent("hub", V5)).await;
    let before = entries().await;
    hub.write(&subscribe_at(V5, &devices, Qos::AtMostOnce))
        .await;
    responses(&mut hub, 1, &mut Vec::new()).await;
    for device in &devices {
        assert_eq!(hub.take().await.unwrap().payload, *device);
    }
    let used = entries().await - before;
    assert!(used < 100, "{used} entries");
}

#[tokio::test]
async fn filters_that_wait_for_their_retained_messages_are_limited() {
    let name = "filters_that_wait_for_their_retained_messages_are_limited";
    let cluster = node(name, "[mqtt]\nsubscriptions_max = 100").await;
    retain(&cluster, &["state".into()]).await;
    let mut hub = with_backlog(&cluster, ConnectOptions::transient("hub", V5), 10).await;
    let mut received = Vec::new();
    let mut rejections = async |filter: &str, packets: usize| {
        let packet = subscribe(V5, &vec![filter.to_owned(); 1_010]);
        hub.write(&packet.repeat(packets)).await;
        let mut rejections = 0;
        for response in responses(&mut hub, packets, &mut received).await {
            let Packet::Suback(suback) = response else {
                panic!("{response:?} instead of SUBACK");
            };
            let codes = suback.reason_codes.iter();
            rejections += codes.filter(|it| **it == ReasonCode::QuotaExceeded).count();
        }
        rejections
    };
    // New subscriptions count toward `subscriptions_max` each time that a packet names them.
    for filter in ["nothing", "state"] {
        assert!(rejections(filter, 1).await > 0);
    }
    assert_eq!(rejections("nothing", 20).await, 0);
    // 98 filters are waiting.
    assert_eq!(rejections("state", 10).await, 98 + 10_100 - (100 + 10_000));
    let refusals = command(&cluster, 1, "refusals").await.out;
    assert!(refusals.contains("retained_reads"), "{refusals}");
    wait_until("the first rejection is logged", IN_TIME, async || {
        let log = std::fs::read_to_string(cluster.log_file(1)).unwrap();
        let mut lines = log.lines();
        lines.any(|line| line.contains("mqtt.subscriptions_max") && line.contains("hub"))
    })
    .await;
}

#[tokio::test]
async fn a_session_whose_acknowledgements_are_not_read_raises_an_alert() {
    let name = "a_session_whose_acknowledgements_are_not_read_raises_an_alert";
    let cluster = node(name, "publish_rate = 1").await;
    let options = ConnectOptions::persistent("hub", V5).keep_alive_s(5);
    let mut hub = with_backlog(&cluster, options, 3).await;
    hub.flood("status", 1, 100).await;
    hub.take().await.unwrap();
    wait_until("the alert names the hub", IN_TIME, async || {
        let_pass(Duration::from_millis(500)).await;
        let alerts = command(&cluster, 1, "alerts").await.out;
        alerts.contains("Client hub on node 1 has a backlog")
    })
    .await;
}

#[tokio::test]
async fn hubs_that_subscribe_together_are_not_closed_for_their_waiting_filters() {
    let name = "hubs_that_subscribe_together_are_not_closed_for_their_waiting_filters";
    let cluster = node(name, "buffers_max_bytes = \"16MiB\"").await;
    let devices = payloads("device", 0..4_000);
    retain(&cluster, &devices).await;
    let (packets, mut hubs) = (subscribe_to_each(&devices), Vec::new());
    for number in 0..10 {
        let options = ConnectOptions::transient(format!("hub-{number}"), V5);
        let (mut hub, mut received) = (
            connect(&cluster, &options.receive_maximum(100)).await,
            Vec::new(),
        );
        hub.write(&packets).await;
        responses(&mut hub, devices.len(), &mut received).await;
        hubs.push(async move { take_all(&mut hub, received, 4_000).await.len() });
    }
    assert_eq!(all_of(hubs).await, [devices.len(); 10]);
}
