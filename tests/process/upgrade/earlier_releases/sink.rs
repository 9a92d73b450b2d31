//! The backlog of a sink whose webhook failed after it had accepted the first messages.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use std::collections::BTreeSet;

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, wait_until};

use super::IN_TIME;
use crate::cli::commands::ask_json;
use crate::harness::scene::{payloads, publish_all, publisher};
use crate::sinks::webhook::Webhook;

const TOPIC: &str = "sensors/a";
const PUBLISHER: &str = "sensor";
const WRITTEN_MESSAGES: u64 = 5;
const BACKLOG_MESSAGES: u64 = 40;
const ALL_MESSAGES: u64 = WRITTEN_MESSAGES + BACKLOG_MESSAGES;

/// Starts the webhook that [`create`] needs.
pub(super) async fn failing_webhook() -> Webhook {
    let status = |request| if request < WRITTEN_MESSAGES { 200 } else { 503 };
    Webhook::start(&Vec::from_iter((0..1_000).map(status))).await
}

async fn publish(cluster: &Cluster, payloads: &[String]) {
    let mut source = publisher(cluster, 1, PUBLISHER, ProtocolVersion::V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, TOPIC, payloads).await;
    source.disconnect().await;
}

async fn wait_for_backlog(cluster: &Cluster, messages: u64) {
    let what = format!("the sink has a backlog of {messages} messages");
    wait_until(&what, IN_TIME, async || {
        ask_json(cluster.admin(1), &["sinks"]).await["sinks"][0]["backlog"] == messages
    })
    .await;
}

pub(super) async fn create(cluster: &Cluster) {
    publish(cluster, &payloads("reading", 0..ALL_MESSAGES)).await;
    wait_for_backlog(cluster, BACKLOG_MESSAGES).await;
}

/// Verifies that the webhook receives exactly the backlog and a new message, in order, and each with
/// the client ID of its publisher.
pub(super) async fn verify(cluster: &Cluster, webhook: &Webhook) {
    let expected = payloads("reading", WRITTEN_MESSAGES..ALL_MESSAGES + 1);
    let new = &expected[expected.len() - 1..];
    publish(cluster, new).await;
    wait_until("the new message is written", IN_TIME, async || {
        let events = webhook.accepted_events();
        events.iter().any(|event| event["data"] == new[0])
    })
    .await;
    wait_for_backlog(cluster, 0).await;
    // After a change of the leader, events are repeated with the same ID.
    let mut ids = BTreeSet::new();
    let mut events = webhook.accepted_events();
    events.retain(|event| ids.insert(event["id"].to_string()));
    let found = events.iter().map(|event| event["data"].as_str().unwrap());
    assert_eq!(Vec::from_iter(found), expected);
    for event in events {
        let is_stamped = event["mqttclientid"] == PUBLISHER && event["time"].is_string();
        assert!(is_stamped && event["subject"] == TOPIC, "{event}");
    }
}
