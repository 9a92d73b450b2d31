//! Records the metrics of bridges.

use metrics::{counter, gauge};

use crate::metrics::names::{BRIDGE_DROPPED_TOTAL, BRIDGE_MESSAGES_TOTAL, BRIDGE_UP};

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

/// Counts a message that a bridge has dropped.
pub(crate) fn bridge_dropped(bridge: &str, direction: &'static str) {
    counter!(BRIDGE_DROPPED_TOTAL, "bridge" => bridge.to_owned(), "direction" => direction)
        .increment(1);
}
