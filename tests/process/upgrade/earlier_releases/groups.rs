//! Shared subscriptions: the backlog of a declared group, and messages in transit to a member. The
//! fixtures of cluster version 7 have those in a session and in the outbox, and later ones as loans.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use codec::{PacketId, ProtocolVersion, Publish, Qos};
use serde_json::{Value, json};
use testkit::{Client, Cluster, ConnectOptions, wait_until};

use super::{IN_TIME, Source};
use crate::cli::commands::{ask, ask_json};
use crate::harness::access::connected;
use crate::harness::exchange::{Taker, take, text, texts};
use crate::harness::scene::{payloads, publish_all, publisher};
use crate::mqtt::shared::member;

const V5: ProtocolVersion = ProtocolVersion::V5;
/// The topic of a declared group without members.
const DECLARED: &str = "declared";
/// The topic of an undeclared group, whose only member is persistent and offline.
const IN_FLIGHT: &str = "in-flight";
/// The topic of a declared group whose messages are in transit to a clean member.
const IN_OUTBOX: &str = "in-outbox";

/// Messages of each QoS for [`DECLARED`] and [`IN_FLIGHT`].
const PAIRS: u64 = 10;
const QUEUE_MESSAGES_MAX: u64 = 500;
/// The Receive Maximum of the persistent member.
const WINDOW: u16 = 4;
/// The most messages that are sent to one clean member before it acknowledges any.
const LANE_MESSAGES: u64 = 100;
const UNPLACED_MESSAGES: u64 = 30;

pub(super) fn filter(topic: &str) -> String {
    format!("$share/group/{topic}")
}

pub(super) async fn group(cluster: &Cluster, topic: &str) -> Value {
    let shown = ask_json(cluster.admin(1), &["groups", "show", &filter(topic)]).await;
    shown["groups"][0].clone()
}

fn persistent_member() -> ConnectOptions {
    ConnectOptions::persistent("persistent-member", V5).receive_maximum(WINDOW)
}

/// Messages that alternate between QoS 1 and 2.
fn alternating() -> Vec<(String, Qos)> {
    let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().cycle();
    payloads("job", 0..2 * PAIRS).into_iter().zip(qos).collect()
}

fn outbox_payloads() -> Vec<String> {
    payloads("job", 0..LANE_MESSAGES + UNPLACED_MESSAGES)
}

/// Creates the state. Returns the member that keeps messages in transit while it is connected.
pub(super) async fn create(cluster: &Cluster) -> Client {
    let limit = QUEUE_MESSAGES_MAX.to_string();
    for filter in [DECLARED, IN_OUTBOX].map(filter) {
        let declare = ["groups", "declare", &filter, "--max-messages", &limit];
        ask(cluster.admin(1), &declare).await;
    }
    let mut worker = member(cluster, 1, &persistent_member(), IN_FLIGHT).await;
    let mut source = publisher(cluster, 1, "job-source", V5).await;
    for topic in [DECLARED, IN_FLIGHT] {
        for (payload, qos) in alternating() {
            source.publish_acknowledged(qos, 1, topic, &payload).await;
        }
    }
    for (id, (payload, _)) in (1..=WINDOW).zip(alternating()) {
        let delivery = worker.expect_publish().await;
        assert_eq!((delivery.id, delivery.payload), (id, payload));
    }
    worker.abandon();
    let holder = fill_outbox(cluster, &mut source).await;
    source.disconnect().await;
    holder
}

/// Ends a session with a backlog while the only other member is clean and acknowledges nothing. That
/// member is sent one window, and the rest waits.
async fn fill_outbox(cluster: &Cluster, source: &mut Client) -> Client {
    let ended = ConnectOptions::persistent("ended-member", V5);
    let _ended = member(cluster, 1, &ended, IN_OUTBOX).await;
    publish_all(source, Qos::AtLeastOnce, IN_OUTBOX, &outbox_payloads()).await;
    // Nodes stop in order, so the last of several has no quorum to return the messages.
    let last = cluster.ids().into_iter().max().unwrap();
    let clean = ConnectOptions::transient("clean-member", V5);
    let mut holder = member(cluster, last, &clean, IN_OUTBOX).await;
    let purge = ["sessions", "kick", "ended-member", "--purge"];
    ask(cluster.admin(1), &purge).await;
    for _ in 0..LANE_MESSAGES {
        holder.expect_publish().await;
    }
    holder
}

/// Asserts that the clean member still holds one window of [`IN_OUTBOX`], and was sent nothing more.
pub(super) async fn assert_in_transit(cluster: &Cluster, holder: &mut Client) {
    let group = group(cluster, IN_OUTBOX).await;
    assert_eq!(group["members"][0]["messages"], LANE_MESSAGES, "{group}");
    assert_eq!(holder.ping_barrier().await, []);
}

/// Verifies the declarations, and that each group delivers all of its messages once.
pub(super) async fn verify(cluster: &Cluster, source: Source) {
    let limits = json!({ "max_messages": QUEUE_MESSAGES_MAX, "max_bytes": null });
    let in_outbox = outbox_payloads().into_iter();
    let in_outbox = in_outbox.map(|payload| (payload, Qos::AtLeastOnce));
    for (topic, expected) in [(DECLARED, alternating()), (IN_OUTBOX, in_outbox.collect())] {
        // Messages in the outbox return to the queue once their node is known to have restarted.
        wait_for_backlog(cluster, topic, expected.len()).await;
        assert_eq!(group(cluster, topic).await["declared"], limits, "{topic}");
        drain(cluster, topic, expected).await;
    }
    verify_in_flight(cluster, source).await;
}

pub(super) async fn wait_for_backlog(cluster: &Cluster, topic: &str, messages: usize) {
    let what = format!("the group of {topic} has {messages} messages");
    wait_until(&what, IN_TIME, async || {
        group(cluster, topic).await["messages"] == messages
    })
    .await;
}

/// Receives the backlog of a group as a new member, in any order.
pub(super) async fn drain(cluster: &Cluster, topic: &str, mut expected: Vec<(String, Qos)>) {
    let options = ConnectOptions::transient("new-member", V5);
    let mut worker = connected(cluster, 1, &options).await;
    let early = worker.subscribe(&filter(topic), Qos::ExactlyOnce).await;
    let mut taker = Taker::default();
    for packet in early {
        taker.on_packet(&mut worker, packet).await;
    }
    let is_complete = |messages: &[Publish]| messages.len() >= expected.len();
    taker.take_until(&mut worker, topic, is_complete).await;
    let mut found: Vec<_> = taker.messages.iter().map(|it| (text(it), it.qos)).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected, "{topic}");
    wait_for_backlog(cluster, topic, 0).await;
    assert_eq!(worker.ping_barrier().await, [], "{topic}");
    worker.disconnect().await;
}

async fn verify_in_flight(cluster: &Cluster, source: Source) {
    let mut worker = connected(cluster, 1, &persistent_member()).await;
    let mut expected: Vec<_> = alternating().into_iter().map(|it| it.0).collect();
    let received = take(&mut worker, expected.len()).await;
    if source == Source::Directories {
        for ((id, payload), message) in (1..=WINDOW).zip(&expected).zip(&received) {
            let found = (message.packet_id.map(PacketId::get), message.dup);
            assert_eq!((&text(message), found), (payload, (Some(id), true)));
        }
    }
    let mut found = texts(&received);
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
    wait_for_backlog(cluster, IN_FLIGHT, 0).await;
}
