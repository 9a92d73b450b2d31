//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! that hold too much of the node's memory.

use std::sync::Arc;
use std::time::Duration;

use raft_store::CloseReason;

use crate::base::ticks;
use crate::delivery::mailbox::Mail;
use crate::metrics::count;
use crate::resources::Resources;

/// Interval between checks of slow subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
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
    let sizes = held.iter().map(|(bytes, _)| *bytes);
    let closed = count_to_close(sizes, resources.pressure.budget.excess());
    for (_, mailbox) in held.into_iter().take(closed) {
        mailbox.push(Mail::Close(CloseReason::QueueFull));
    }
    tracing::warn!(
        closed,
        used_bytes = resources.pressure.budget.used(),
        "limits.buffers_max_bytes reached; closing the connections with the largest buffers"
    );
}

/// Closes transient subscribers if their unacknowledged messages exceed the node's limit, starting
/// with those that have acknowledged nothing for the longest time. Call while memory is short.
pub(crate) fn close_unacknowledging(resources: &Resources) {
    let total = &resources.pressure.unacknowledged;
    let local = resources.cluster.dispatch.incarnation();
    let Some(local) = local.filter(|_| total.is_full()) else {
        return;
    };
    let mut holders = Vec::new();
    for (_, mailbox) in local.registry.mailboxes() {
        if let Some((since, bytes)) = mailbox.unacknowledged.held() {
            holders.push((since, bytes, mailbox));
        }
    }
    holders.sort_by_key(|(since, ..)| *since);
    let sizes = holders.iter().map(|(_, bytes, _)| *bytes);
    holders.truncate(count_to_close(sizes, total.excess()));
    holders.retain(|(.., mailbox)| !mailbox.is_closing());
    for (.., mailbox) in &holders {
        mailbox.push(Mail::Close(CloseReason::QueueFull));
    }
    if !holders.is_empty() {
        tracing::warn!(
            closed = holders.len(),
            "memory is low; closing transient subscribers that do not acknowledge their messages"
        );
    }
}

/// Returns how many connections must close to free `excess` bytes. `sizes` are what the connections
/// hold, in the order in which they would be closed.
fn count_to_close(sizes: impl Iterator<Item = usize>, mut excess: usize) -> usize {
    let mut count = 0;
    for bytes in sizes {
        if excess == 0 || bytes < HELD_BYTES_MIN {
            break;
        }
        excess = excess.saturating_sub(bytes);
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    #[test]
    fn one_check_closes_as_many_connections_as_cover_the_excess() {
        let count = |bytes, excess| count_to_close(repeat_n(bytes, 5_000), excess);
        assert_eq!(count(64 << 10, 0), 0);
        assert_eq!(count(64 << 10, 1), 1);
        assert_eq!(count(64 << 10, 100 << 20), 1_600);
        assert_eq!(count(HELD_BYTES_MIN, usize::MAX), 5_000);
        assert_eq!(count(HELD_BYTES_MIN - 1, usize::MAX), 0);
    }
}
