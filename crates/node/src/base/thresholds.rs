//! The internal thresholds at which delivery takes a different path.
//!
//! They are not configuration. Tests lower them with [`VARIABLE`], so that a few clients reach the
//! paths that otherwise need thousands. None of them affects how a log entry is applied.

use std::sync::OnceLock;

/// Overrides thresholds, as `NAME=VALUE,NAME=VALUE`.
pub(crate) const VARIABLE: &str = "HOLDFAST_TEST_THRESHOLDS";

/// A threshold. Its discriminant is its row in [`TABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Threshold {
    /// Local recipients from which a message goes through the fan-out queue. Fewer tasks fit in a
    /// worker's own queue, and delay the others only briefly.
    BroadcastRecipients,
    /// Recipients that the fan-out queue serves before other tasks have a turn. Tokio resumes a task that
    /// has yielded after 61 others, and each recipient runs about three times. With more, the run queue
    /// overflows, and unrelated tasks wait until the broadcast has ended.
    TurnRecipients,
    /// Consecutive messages that a recipient gets together, and so writes with one call.
    PassMessages,
    /// Undelivered work of one publisher on a node, in deliveries, at which it is paused.
    PublisherWork,
    /// Memory of the fan-out queue, beyond which whatever adds to it must deliver from it first.
    FanOutBytes,
    /// Retained messages per page of a replay.
    ReplayPageMessages,
    /// Retained topics whose last sent version a connection keeps.
    SentVersions,
    /// Retained QoS 0 messages held behind a queue, at which superseded ones are dropped.
    HeldMessages,
    /// Live messages that may wait for the retained messages of new subscriptions.
    EarlyMessages,
    /// Milliseconds for which they wait while no retained message is sent.
    EarlyStallMs,
    /// PUBACKs within half a second from which a waiting consumer gets packet IDs assigned ahead.
    LookaheadAcks,
    /// Packet IDs that are assigned ahead for one session.
    LookaheadMessages,
    /// Size of the messages in flight up to which packet IDs are assigned ahead.
    LookaheadBytes,
    /// Output buffer at which a connection stops processing mail and packets.
    OutputBytes,
    /// Microseconds for which a peer stream processes input before other tasks run. The turns of
    /// connections are fractions of it.
    TurnMicros,
    /// Outbox size above which publishers wait.
    OutboxBytes,
    /// Bytes queued for one peer at which the node stops reading from publishers that send to it.
    PeerQueueBytes,
    /// Memory of the live messages that wait for this node's replicas, at which further ones are dropped.
    AheadOfLogBytes,
    /// Size of the messages that may be acknowledged before a peer has delivered them from a log, or behind one.
    ReceiptWindowBytes,
    /// The largest disk share that the node reports, regardless of its disk.
    DiskShareBytes,
    /// A bound on the messages in flight to persistent sessions that applies even if memory is plentiful.
    InFlightMessages,
    /// The largest write budget, regardless of `limits.buffers_max_bytes`.
    WriteBudgetBytes,
}

/// The name and default of each threshold.
const TABLE: [(Threshold, &str, usize); 22] = [
    (Threshold::BroadcastRecipients, "broadcast_recipients", 256),
    (Threshold::TurnRecipients, "turn_recipients", 12),
    (Threshold::PassMessages, "pass_messages", 16),
    (Threshold::PublisherWork, "publisher_work", 1 << 18),
    (Threshold::FanOutBytes, "fan_out_bytes", 32 << 20),
    (Threshold::ReplayPageMessages, "replay_page_messages", 64),
    (Threshold::SentVersions, "sent_versions", 128),
    (Threshold::HeldMessages, "held_messages", 4096),
    (Threshold::EarlyMessages, "early_messages", 1024),
    (Threshold::EarlyStallMs, "early_stall_ms", 1000),
    (Threshold::LookaheadAcks, "lookahead_acks", 128),
    (Threshold::LookaheadMessages, "lookahead_messages", 2048),
    (Threshold::LookaheadBytes, "lookahead_bytes", 4 << 20),
    (Threshold::OutputBytes, "output_bytes", 256 << 10),
    (Threshold::TurnMicros, "turn_micros", 10_000),
    (Threshold::OutboxBytes, "outbox_bytes", 64 << 20),
    (Threshold::PeerQueueBytes, "peer_queue_bytes", 16 << 20),
    (Threshold::AheadOfLogBytes, "ahead_of_log_bytes", 32 << 20),
    (
        Threshold::ReceiptWindowBytes,
        "receipt_window_bytes",
        512 << 10,
    ),
    (Threshold::DiskShareBytes, "disk_share_bytes", usize::MAX),
    (
        Threshold::InFlightMessages,
        "in_flight_messages",
        usize::MAX,
    ),
    (
        Threshold::WriteBudgetBytes,
        "write_budget_bytes",
        usize::MAX,
    ),
];

type Values = [usize; TABLE.len()];

static OVERRIDDEN: OnceLock<Values> = OnceLock::new();

/// An entry of [`VARIABLE`] that cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid entry {0:?} in {VARIABLE}: expected NAME=VALUE with a positive value and one of the \
     names {names}",
    names = TABLE.map(|(_, name, _)| name).join(", ")
)]
pub(crate) struct InvalidThreshold(String);

impl Threshold {
    /// Returns the value, which is at least 1.
    pub(crate) fn get(self) -> usize {
        let row = self as usize;
        let overridden = OVERRIDDEN.get().and_then(|values| values.get(row).copied());
        let default = || TABLE.get(row).map_or(1, |(_, _, default)| *default);
        overridden.unwrap_or_else(default)
    }

    /// Returns the value for comparisons with stored sizes and counts.
    pub(crate) fn get_u64(self) -> u64 {
        u64::try_from(self.get()).unwrap_or(u64::MAX)
    }

    /// Returns the name in [`VARIABLE`] and in metrics.
    pub(crate) fn name(self) -> &'static str {
        TABLE.get(self as usize).map_or("", |(_, name, _)| name)
    }
}

/// Applies [`VARIABLE`], if it is set. Call before the node starts.
///
/// # Errors
/// An entry has an unknown name or an invalid value.
pub(crate) fn load() -> Result<(), InvalidThreshold> {
    if let Some(text) = std::env::var_os(VARIABLE) {
        let text = text.to_string_lossy();
        let values = parse(&text)?;
        OVERRIDDEN.get_or_init(|| values);
        tracing::warn!(thresholds = %text, "internal thresholds are overridden for testing");
    }
    Ok(())
}

fn parse(text: &str) -> Result<Values, InvalidThreshold> {
    let mut values = TABLE.map(|(_, _, default)| default);
    for entry in text.split_terminator(',') {
        let mut set = || {
            let (name, value) = entry.split_once('=')?;
            let (threshold, ..) = TABLE.iter().find(|(_, known, _)| *known == name)?;
            let value = value.parse().ok().filter(|value| *value > 0)?;
            *values.get_mut(*threshold as usize)? = value;
            Some(())
        };
        set().ok_or_else(|| InvalidThreshold(entry.to_owned()))?;
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_threshold_has_its_own_row() {
        for (threshold, name, default) in TABLE {
            assert_eq!((threshold.name(), threshold.get()), (name, default));
        }
    }

    #[test]
    fn an_override_changes_only_the_named_thresholds() {
        let values = parse("turn_recipients=2,broadcast_recipients=3").unwrap();
        assert_eq!(values[..3], [3, 2, 16]);
    }

    #[test]
    fn an_invalid_entry_is_named() {
        for entry in ["unknown=1", "pass_messages=0", "pass_messages"] {
            let text = format!("turn_recipients=2,{entry}");
            assert_eq!(parse(&text), Err(InvalidThreshold(entry.to_owned())));
        }
    }
}
