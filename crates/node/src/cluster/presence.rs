//! The topics and payloads of presence events (decision 0070).
//!
//! The node of a connection writes a draft with what it knows. The leader that publishes an event
//! adds what the shard has recorded.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use codec::{Message, MessageProperties, Qos, Timestamp, TopicName, Will};
use raft_store::PresenceEvent;
use raft_store::model::command::Presence;
use serde::Serialize;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use crate::base::timestamp::rfc_3339_millis;

/// A client ID that is longer than this in a topic is replaced with its hash.
const LEVEL_BYTES_MAX: usize = 1_024;

/// What both events report about a connection.
#[derive(Debug, Serialize)]
pub(crate) struct Subject<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) user: Option<&'a str>,
    pub(crate) address: SocketAddr,
    pub(crate) listener: &'a str,
    pub(crate) node: u16,
}

/// Returns the drafts of both events.
pub(crate) fn drafts(subject: &Subject<'_>) -> Option<Box<Presence>> {
    let payload = Bytes::from(serde_json::to_vec(subject).ok()?);
    let level = topic_level(subject.client_id);
    let draft = |event: &str| {
        let topic = format!("$SYS/clients/{level}/{event}");
        let message = Message {
            topic: TopicName::try_from(topic.as_str()).ok()?,
            payload: payload.clone(),
            qos: Qos::ExactlyOnce,
            retain: false,
            properties: MessageProperties::default(),
        };
        Some(Will {
            message,
            delay_interval_s: 0,
        })
    };
    Some(Box::new(Presence {
        connected: draft("connected")?,
        disconnected: draft("disconnected")?,
    }))
}

/// Returns the payload of an event. `now` is the shard's time.
pub(crate) fn payload(draft: &[u8], event: &PresenceEvent, now: Timestamp) -> Bytes {
    let mut fields: Map<String, Value> = serde_json::from_slice(draft).unwrap_or_default();
    let ago: Duration = now.since(event.at);
    let at = SystemTime::now()
        .checked_sub(ago)
        .unwrap_or(SystemTime::UNIX_EPOCH);
    let reason = event.reason.as_ref().map(codec::Utf8::as_str);
    let name = reason.map_or("connected", |_| "disconnected");
    fields.extend([
        ("event".to_owned(), name.into()),
        ("epoch".to_owned(), event.connection.0.into()),
        ("time".to_owned(), rfc_3339_millis(at).into()),
        ("reason".to_owned(), reason.into()),
    ]);
    Value::Object(fields).to_string().into()
}

/// Encodes a client ID as one topic level. Different IDs give different levels.
fn topic_level(client_id: &str) -> String {
    let escapes = [("%", "%25"), ("/", "%2F"), ("+", "%2B"), ("#", "%23")];
    let level = escapes
        .iter()
        .fold(client_id.to_owned(), |text, (from, to)| {
            text.replace(from, to)
        });
    if level.len() <= LEVEL_BYTES_MAX {
        return level;
    }
    let hash = Sha256::digest(client_id).into_iter();
    ["%%".to_owned()]
        .into_iter()
        .chain(hash.map(|byte| format!("{byte:02x}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_cannot_forge_the_level_of_another() {
        assert_eq!(topic_level("a/+#"), "a%2F%2B%23");
        assert_eq!(topic_level("a%2F"), "a%252F");
        let long = "/".repeat(30_000);
        assert_eq!(topic_level(&long).len(), 66);
        assert_ne!(topic_level(&topic_level(&long)), topic_level(&long));
        assert_eq!(
            topic_level(&"x".repeat(LEVEL_BYTES_MAX)).len(),
            LEVEL_BYTES_MAX
        );
    }
}
