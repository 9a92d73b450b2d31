//! The state of the sinks: `GET /sinks`.

use serde::{Deserialize, Serialize};

use super::UnknownFields;
use super::bridges::BridgeState;

/// Every sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Sinks {
    pub(crate) sinks: Vec<Sink>,
    #[serde(default)]
    pub(crate) incomplete: Vec<u16>,
}

/// One sink, on one node or in the cluster. The counters start when the nodes do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Sink {
    pub(crate) name: String,
    /// `stalled` if the destination responds with errors, and `disconnected` if it does not respond.
    pub(crate) state: BridgeState,
    /// The time since it has started to work, or to fail.
    pub(crate) state_age_s: u64,
    /// The node that runs it.
    pub(crate) node: Option<u16>,
    pub(crate) url: String,
    /// The messages in its queue.
    pub(crate) backlog: u64,
    pub(crate) backlog_bytes: u64,
    /// How much of its nearest limit the queue uses.
    pub(crate) queue_percent: u64,
    /// The age of the oldest of those messages.
    pub(crate) oldest_age_s: Option<u64>,
    /// The messages that the destination has accepted.
    pub(crate) written: u64,
    /// The messages that have gone to the rejects table or the dead-letter topic.
    pub(crate) rejected: u64,
    /// The messages that have expired or exceeded a limit, and lost QoS 0 messages.
    pub(crate) dropped: u64,
    pub(crate) last_error: Option<String>,
    #[serde(flatten)]
    pub(crate) other: UnknownFields,
}
