//! The backlogs of stored sessions: `/queues`.

use serde::{Deserialize, Serialize};

/// The response to `GET /queues`. Each list starts with its largest backlog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Backlogs {
    /// The sessions of up to 1,000 sinks and bridges.
    pub(crate) connectors: Vec<Backlog>,
    /// The offline clients that have messages, without internal sessions.
    pub(crate) offline: Vec<Backlog>,
}

/// The messages that are stored for one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Backlog {
    pub(crate) client_id: String,
    /// The messages that are queued or in flight.
    pub(crate) messages: u64,
    pub(crate) queued_bytes: u64,
    /// The age of the oldest message, at most the uptime of the responding node.
    pub(crate) oldest_age_s: Option<u64>,
    /// A counter that grows by one with each message that enters the queue.
    pub(crate) enqueued: u64,
    /// Null if the client is connected or the session never expires.
    pub(crate) expires_in_s: Option<u64>,
}
