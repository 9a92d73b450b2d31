//! The server-sent events of `GET /events`.
//!
//! The name of an event is sent in the `event` line and its fields in the `data` line. The fields
//! alone do not identify the event, and the CLI prints them verbatim, so [`Event`] is only
//! serialized.

use std::time::SystemTime;

use serde::Serialize;

use super::nodes::DrainStage;
use crate::base::events::{self, EncodedEvent};
use crate::base::timestamp::rfc_3339;

/// The last line of an event stream or a tail whose token no longer allows it. It is a comment, so
/// clients that do not know it ignore it.
pub(crate) const REVOKED_LINE: &str = ": token revoked";

/// A change in the cluster, as observed by one node.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged)]
pub(crate) enum Event {
    #[cfg_attr(test, schemars(title = "leader_changed"))]
    LeaderChanged {
        shard: u16,
        leader: Option<u16>,
        term: u64,
    },
    #[cfg_attr(test, schemars(title = "node_up"))]
    NodeUp {
        node: u16,
        /// The node's incarnation.
        life: u64,
    },
    #[cfg_attr(test, schemars(title = "node_down"))]
    NodeDown { node: u16 },
    #[cfg_attr(test, schemars(title = "quorum_changed"))]
    QuorumChanged { has_quorum: bool },
    #[cfg_attr(test, schemars(title = "drain_changed"))]
    DrainChanged { stage: DrainStage },
    #[cfg_attr(test, schemars(title = "check_changed"))]
    CheckChanged {
        check: String,
        ok: bool,
        reason: String,
    },
    #[cfg_attr(test, schemars(title = "client_taken_over"))]
    ClientTakenOver { client_id: String, node: u16 },
    #[cfg_attr(test, schemars(title = "client_kicked"))]
    ClientKicked { client_id: String, node: u16 },
    #[cfg_attr(test, schemars(title = "missed"))]
    Missed {
        /// The number of events that the subscriber missed because it was too slow.
        events: u64,
    },
}

/// The `data` line of an event. The title of each alternative is the name in the `event` line.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(rename = "Event"))]
pub(super) struct Stamped<'a> {
    /// Absent in `missed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    #[serde(flatten)]
    event: &'a Event,
}

impl Event {
    /// Sends the event to all subscribers, with the current time.
    pub(crate) fn emit(&self) {
        let encode = || self.encode(Some(SystemTime::now()));
        // The events of clients are so frequent that they would displace the others.
        if matches!(
            self,
            Self::ClientTakenOver { .. } | Self::ClientKicked { .. }
        ) {
            events::broadcast(encode);
        } else {
            events::keep(encode());
        }
    }

    /// Serializes the event, with `at` as its timestamp.
    pub(crate) fn encode(&self, at: Option<SystemTime>) -> EncodedEvent {
        let at = at.map(rfc_3339);
        EncodedEvent {
            name: self.name(),
            // Serializing strings and numbers cannot fail.
            json: serde_json::to_string(&Stamped { at, event: self }).unwrap_or_default(),
        }
    }

    /// Returns the name for the `event` line.
    fn name(&self) -> &'static str {
        match self {
            Self::LeaderChanged { .. } => "leader_changed",
            Self::NodeUp { .. } => "node_up",
            Self::NodeDown { .. } => "node_down",
            Self::QuorumChanged { .. } => "quorum_changed",
            Self::DrainChanged { .. } => "drain_changed",
            Self::CheckChanged { .. } => "check_changed",
            Self::ClientTakenOver { .. } => "client_taken_over",
            Self::ClientKicked { .. } => "client_kicked",
            Self::Missed { .. } => "missed",
        }
    }
}
