//! Records the metrics of bridges.

use metrics::{counter, gauge};

use crate::metrics::table::{
    BRIDGE_DROPPED_TOTAL, BRIDGE_MESSAGES_TOTAL, BRIDGE_RETRIES_TOTAL, BRIDGE_RETURNED_TOTAL,
    BRIDGE_UP,
};

/// Records whether a bridge is connected on this node.
pub(crate) fn bridge_is_up(bridge: &str, direction: &'static str, is_up: bool) {
    let up = gauge!(BRIDGE_UP, "bridge" => bridge.to_owned(), "direction" => direction);
    up.set(f64::from(u8::from(is_up)));
}

/// Counts messages that a bridge has forwarded.
pub(crate) fn bridge_forwarded(bridge: &str, direction: &'static str, messages: u64) {
    counter!(BRIDGE_MESSAGES_TOTAL, "bridge" => bridge.to_owned(), "direction" => direction)
        .increment(messages);
}

/// Counts messages that a bridge has dropped.
pub(crate) fn bridge_dropped(bridge: &str, direction: &'static str, messages: u64) {
    counter!(BRIDGE_DROPPED_TOTAL, "bridge" => bridge.to_owned(), "direction" => direction)
        .increment(messages);
}

/// Counts a refusal of a message that a bridge will send again.
pub(crate) fn bridge_retried(bridge: &str, direction: &'static str) {
    counter!(BRIDGE_RETRIES_TOTAL, "bridge" => bridge.to_owned(), "direction" => direction)
        .increment(1);
}

/// Counts a message that has come back to a bridge.
pub(crate) fn bridge_returned(bridge: &str, direction: &'static str) {
    counter!(BRIDGE_RETURNED_TOTAL, "bridge" => bridge.to_owned(), "direction" => direction)
        .increment(1);
}
