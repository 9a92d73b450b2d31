//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! that hold too much of the node's memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_store::CloseReason;

use crate::base::{clock, ticks};
use crate::delivery::backlog::STUCK_AFTER;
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

/// Closes transient subscribers while their unacknowledged messages exceed the limit for buffers. Call
/// while memory is short.
pub(crate) fn close_unacknowledging(resources: &Resources) {
    let total = resources.pressure.unacknowledged.load(Ordering::Relaxed);
    let excess = total.saturating_sub(resources.pressure.budget.max());
    let local = resources.cluster.dispatch.incarnation();
    let Some(local) = local.filter(|_| excess > 0) else {
        return;
    };
    let mut holders = Vec::new();
    for (_, mailbox) in local.registry.mailboxes() {
        if let Some((since, bytes)) = mailbox.unacknowledged.held() {
            holders.push((clock::timestamp().since(since), bytes, mailbox));
        }
    }
    let mut closed = 0_usize;
    for mailbox in most_silent(holders, excess, resources.overload.is_shortage_severe()) {
        if !mailbox.is_closing() {
            mailbox.push(Mail::Close(CloseReason::QueueFull));
            closed += 1;
        }
    }
    if closed > 0 {
        tracing::warn!(
            closed,
            "memory is low; closing transient subscribers with many unacknowledged messages"
        );
    }
}

/// Returns the subscribers to close in order to free `excess` bytes. Each of the `holders` has the time
/// since its last acknowledgement, and its bytes. Only a severe shortage closes one that is not stuck.
fn most_silent<S>(
    mut holders: Vec<(Duration, usize, S)>,
    mut excess: usize,
    is_severe: bool,
) -> Vec<S> {
    holders.sort_by_key(|(silence, ..)| std::cmp::Reverse(*silence));
    let mut chosen = Vec::new();
    for (silence, bytes, subscriber) in holders {
        if excess == 0 || (silence < STUCK_AFTER && !is_severe) {
            break;
        }
        excess = excess.saturating_sub(bytes);
        chosen.push(subscriber);
    }
    chosen
}

/// Returns how many connections must close to free `excess` bytes. `sizes` are what the connections
/// hold, the largest first.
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

    #[test]
    fn a_subscriber_that_has_just_acknowledged_is_closed_last_and_only_in_a_severe_shortage() {
        let holders = || vec![(Duration::ZERO, 10, "busy"), (STUCK_AFTER, 10, "stuck")];
        assert_eq!(most_silent(holders(), 20, false), ["stuck"]);
        assert_eq!(most_silent(holders(), 10, true), ["stuck"]);
        assert_eq!(most_silent(holders(), 20, true), ["stuck", "busy"]);
    }
}
