//! Records the connections that make no progress.

use metrics::gauge;

use crate::metrics::table::CONNECTIONS_STALLED;

/// Records how many connections wait in vain for an acknowledgement, and for their backlog.
pub(crate) fn stalled(publishers: usize, subscribers: usize) {
    for (direction, count) in [("in", publishers), ("out", subscribers)] {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        gauge!(CONNECTIONS_STALLED, "direction" => direction).set(count);
    }
}
