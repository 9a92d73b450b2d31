//! What clients are doing now: `/top`, `/refusals` and `/topics`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Messages and payload bytes per second, over the last 5 to 10 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Rate {
    /// Over the last 5 to 10 seconds, rounded up.
    pub(crate) messages_per_s: u64,
    /// Payload bytes.
    pub(crate) bytes_per_s: u64,
    /// The message rate at a finer resolution.
    messages_per_min: u64,
    bytes_per_min: u64,
}

impl Rate {
    pub(crate) fn per_minute(messages: u64, bytes: u64) -> Self {
        Self {
            messages_per_s: messages.div_ceil(60),
            bytes_per_s: bytes.div_ceil(60),
            messages_per_min: messages,
            bytes_per_min: bytes,
        }
    }

    pub(crate) fn messages_per_min(self) -> u64 {
        finest(self.messages_per_min, self.messages_per_s)
    }

    pub(crate) fn bytes_per_min(self) -> u64 {
        finest(self.bytes_per_min, self.bytes_per_s)
    }

    pub(crate) fn add(&mut self, other: Self) {
        *self = Self::per_minute(
            self.messages_per_min()
                .saturating_add(other.messages_per_min()),
            self.bytes_per_min().saturating_add(other.bytes_per_min()),
        );
    }
}

fn finest(per_min: u64, per_s: u64) -> u64 {
    if per_min > 0 {
        per_min
    } else {
        per_s.saturating_mul(60)
    }
}

/// The response to `GET /top`. Each list starts with its largest entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Top {
    pub(crate) publishers: Vec<ClientRate>,
    pub(crate) receivers: Vec<ClientRate>,
    /// Estimated from a sample of the published messages.
    pub(crate) topics: Vec<TopicRate>,
    pub(crate) consumers: Vec<Consumer>,
    /// The nodes that did not respond. Data that only they hold is missing.
    pub(crate) incomplete: Vec<u16>,
}

/// The messages from or to one connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ClientRate {
    pub(crate) client_id: String,
    pub(crate) user: Option<String>,
    pub(crate) address: String,
    pub(crate) node: u16,
    pub(crate) rate: Rate,
}

/// The messages that clients publish on one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TopicRate {
    pub(crate) topic: String,
    pub(crate) rate: Rate,
}

/// A client with messages that it has not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Consumer {
    pub(crate) client_id: String,
    /// Null if the client is offline.
    pub(crate) node: Option<u16>,
    pub(crate) is_persistent: bool,
    pub(crate) queued: u64,
    pub(crate) queued_bytes: u64,
    pub(crate) in_flight: u64,
    /// An estimate.
    pub(crate) oldest_age_s: Option<u64>,
}

/// The response to `GET /refusals`, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Refusals {
    pub(crate) refusals: Vec<Refusal>,
    /// The nodes that did not respond. Data that only they hold is missing.
    pub(crate) incomplete: Vec<u16>,
}

/// The rejections of one client on one node that have the same action, reason and detail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Refusal {
    /// The time of the latest repetition.
    pub(crate) at: String,
    pub(crate) node: u16,
    pub(crate) action: RefusedAction,
    /// `None` if the connection was rejected before its CONNECT was read.
    pub(crate) client_id: Option<String>,
    pub(crate) user: Option<String>,
    /// The IP address.
    pub(crate) address: String,
    pub(crate) listener: String,
    /// A recent topic or filter.
    pub(crate) topic: Option<String>,
    /// The label of the reason in the metrics.
    pub(crate) reason: String,
    /// An explanation, which names the ACL rule or the ban if one has decided.
    pub(crate) detail: String,
    pub(crate) count: u64,
}

/// What a client was not allowed to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum RefusedAction {
    Connect,
    Publish,
    Subscribe,
    /// A packet that is invalid or too large, which ends the connection.
    Packet,
    /// A value from a later release.
    #[serde(untagged)]
    Unknown(String),
}

impl fmt::Display for RefusedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connect",
            Self::Publish => "publish",
            Self::Subscribe => "subscribe",
            Self::Packet => "packet",
            Self::Unknown(value) => value,
        })
    }
}

/// One page of `GET /topics`: the next level below a topic, in name order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TopicPage {
    pub(crate) topics: Vec<TopicBranch>,
    /// False if there were too many retained messages to count in time.
    pub(crate) is_exact: bool,
    /// The nodes that did not respond. Data that only they hold is missing.
    pub(crate) incomplete: Vec<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_cursor: Option<String>,
}

/// A topic and all topics below it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TopicBranch {
    pub(crate) topic: String,
    pub(crate) has_children: bool,
    /// The retained messages on this topic and below it.
    pub(crate) retained: u64,
    pub(crate) rate: Rate,
}

/// The body of `POST /topics/tail`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NewTail {
    pub(crate) filter: String,
}

/// The data of an event of `POST /topics/tail`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TailedMessage {
    pub(crate) at: String,
    pub(crate) topic: String,
    pub(crate) retain: bool,
    pub(crate) payload_bytes: usize,
    pub(crate) preview: String,
    /// The messages before this one that were dropped because the reader was slow.
    pub(crate) missed: u64,
}
