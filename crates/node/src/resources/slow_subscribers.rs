//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! with the largest buffers when the shared budget is exhausted.

use std::sync::Arc;
use std::time::Duration;

use raft_store::CloseReason;

use crate::base::ticks;
use crate::delivery::mailbox::Mail;
use crate::metrics::count;
use crate::resources::Resources;

/// Interval between checks of slow subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of connections closed per check, since their memory is freed with a delay.
const CLOSES_PER_CHECK_MAX: usize = 64;
/// A connection that holds less than this is not worth closing.
const HELD_BYTES_MIN: usize = 16 * 1024;

/// Monitors slow subscribers and the buffer budget until the node stops.
pub(crate) async fn relieve(resources: Arc<Resources>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut was_full = false;
    loop {
        tick.tick().await;
        let pressure = &resources.pressure;
        pressure.look();
        count::buffers(pressure.budget.used());
        let is_full = pressure.budget.is_full();
        // Require two consecutive checks: data that is being sent may be gone by the second.
        if is_full && was_full {
            close_largest(&resources);
        }
        was_full = is_full && !was_full;
    }
}

/// Closes the connections with the largest buffers until they cover the excess.
fn close_largest(resources: &Resources) {
    let Some(local) = resources.cluster.dispatch.incarnation() else {
        return;
    };
    let mut held = local.registry.held_bytes();
    held.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let mut excess = resources.pressure.budget.excess();
    let mut closed = 0_u32;
    for (bytes, mailbox) in held.into_iter().take(CLOSES_PER_CHECK_MAX) {
        if excess == 0 || bytes < HELD_BYTES_MIN {
            break;
        }
        mailbox.push(Mail::Close(CloseReason::QueueFull));
        excess = excess.saturating_sub(bytes);
        closed = closed.saturating_add(1);
    }
    tracing::warn!(
        closed,
        used_bytes = resources.pressure.budget.used(),
        "limits.buffers_max_bytes reached; closing the connections with the largest buffers"
    );
}
