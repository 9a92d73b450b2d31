//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! that hold too much of the node's memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_store::CloseReason;

use crate::base::{clock, ticks};
use crate::delivery::backlog::STUCK_AFTER;
use crate::delivery::budget::{LARGE_BYTES, cost};
use crate::delivery::mailbox::{Mail, Mailbox};
use crate::metrics::count;
use crate::resources::Resources;

/// Interval between checks of slow subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A connection that holds less than this is closed only if it has stalled, because a burst of messages puts
/// that much into the buffers of healthy subscribers.
const ACTIVE_HELD_BYTES_MIN: usize = 16 * 1024;
/// A connection gets this long to take a message or to continue a packet, so that a slow link or a slow
/// handler is not taken for a stall.
const STALLED_AFTER: Duration = Duration::from_secs(5);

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
        if resources.overload.is_memory_low() {
            close_stalled_input(&resources);
        }
    }
}

/// Closes the connections that [`choose`] selects.
fn close_largest(resources: &Resources) {
    let Some(local) = resources.cluster.dispatch.incarnation() else {
        return;
    };
    let now = clock::timestamp();
    let (mut large, mut stalled) = (Vec::new(), Vec::new());
    for (_, mailbox) in local.registry.mailboxes() {
        let held_bytes = mailbox.held_bytes();
        let cost_bytes = held_bytes.saturating_add(cost(mailbox.unsent().messages, 0));
        if held_bytes >= ACTIVE_HELD_BYTES_MIN {
            large.push((cost_bytes, mailbox));
        } else if cost_bytes >= LARGE_BYTES
            && let Some(since) = mailbox.progress.stalled_since()
        {
            stalled.push((now.since(since), cost_bytes, mailbox));
        }
    }
    let stall_min = if resources.overload.is_memory_low() {
        STUCK_AFTER
    } else {
        STALLED_AFTER
    };
    let excess = resources.pressure.budget.excess();
    let chosen = choose(large, stalled, excess, stall_min);
    if chosen.is_empty() {
        return;
    }
    for mailbox in &chosen {
        mailbox.push(Mail::Close(CloseReason::QueueFull));
    }
    tracing::warn!(
        closed = chosen.len(),
        used_bytes = resources.pressure.budget.used(),
        "limits.buffers_max_bytes reached; closing the connections with the largest buffers"
    );
}

/// Returns the connections to close in order to free `excess` bytes: the `large` ones, and then the `small`
/// ones that have stalled for at least `stall_min`. If those small ones alone hold the excess, they have filled
/// the budget, and the large ones are spared.
fn choose<C>(
    large: Vec<(usize, C)>,
    mut small: Vec<(Duration, usize, C)>,
    excess: usize,
    stall_min: Duration,
) -> Vec<C> {
    small.retain(|(stall, ..)| *stall >= stall_min);
    let stalled_bytes: usize = small.iter().map(|(_, bytes, _)| bytes).sum();
    if stalled_bytes >= excess {
        return most_silent(small, excess, stall_min);
    }
    let (mut chosen, excess) = largest(large, excess);
    chosen.extend(most_silent(small, excess, stall_min));
    chosen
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
    let silence_min = if resources.overload.is_shortage_severe() {
        Duration::ZERO
    } else {
        STUCK_AFTER
    };
    let closed = close(most_silent(holders, excess, silence_min));
    if closed > 0 {
        tracing::warn!(
            closed,
            "memory is low; closing transient subscribers with many unacknowledged messages"
        );
    }
}

/// Closes connections whose input has stalled, while exempt input and the unacknowledged messages together
/// exceed the limit for buffers. Large aliases count as stalled input. Other active clients are spared, because
/// they would reconnect and hold as much again.
fn close_stalled_input(resources: &Resources) {
    let budget = &resources.pressure.budget;
    let unacknowledged = resources.pressure.unacknowledged.load(Ordering::Relaxed);
    let exempt_max = budget.max().saturating_sub(unacknowledged);
    let excess = budget.exempt().saturating_sub(exempt_max);
    let local = resources.cluster.dispatch.incarnation();
    let Some(local) = local.filter(|_| excess > 0) else {
        return;
    };
    let now = clock::timestamp();
    let mut holders = Vec::new();
    for (_, mailbox) in local.registry.mailboxes() {
        let bytes = mailbox.progress.exempt_bytes();
        if bytes > 0
            && let Some(since) = mailbox.progress.input_since()
        {
            holders.push((now.since(since), bytes, mailbox));
        }
    }
    let closed = close(most_silent(holders, excess, STALLED_AFTER));
    if closed > 0 {
        tracing::warn!(
            closed,
            "memory is low; closing connections whose input has stalled"
        );
    }
}

/// Closes these connections, and returns how many of them were not closing already.
fn close(mailboxes: Vec<Arc<Mailbox>>) -> usize {
    let mut closed = 0;
    for mailbox in mailboxes {
        if !mailbox.is_closing() {
            mailbox.push(Mail::Close(CloseReason::QueueFull));
            closed += 1;
        }
    }
    closed
}

/// Returns the connections to close in order to free `excess` bytes. Each of the `holders` has the time
/// since its last progress, and its bytes. A holder whose time is below `silence_min` is spared.
fn most_silent<S>(
    mut holders: Vec<(Duration, usize, S)>,
    mut excess: usize,
    silence_min: Duration,
) -> Vec<S> {
    holders.sort_by_key(|(silence, ..)| std::cmp::Reverse(*silence));
    let mut chosen = Vec::new();
    for (silence, bytes, subscriber) in holders {
        if excess == 0 || silence < silence_min {
            break;
        }
        excess = excess.saturating_sub(bytes);
        chosen.push(subscriber);
    }
    chosen
}

/// Returns the connections to close in order to free `excess` bytes, and the excess that they leave. Each of
/// the `candidates` has the bytes that it holds.
fn largest<C>(mut candidates: Vec<(usize, C)>, mut excess: usize) -> (Vec<C>, usize) {
    candidates.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let mut chosen = Vec::new();
    for (bytes, connection) in candidates {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(bytes);
        chosen.push(connection);
    }
    (chosen, excess)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_connections_are_spared_only_if_stalled_ones_hold_the_whole_excess() {
        let chosen = |excess| {
            let small = vec![(STALLED_AFTER, 10, "stalled"), (STUCK_AFTER, 10, "slow")];
            choose(vec![(100, "large")], small, excess, STALLED_AFTER)
        };
        assert_eq!(chosen(10), ["stalled"]);
        assert_eq!(chosen(11), ["large"]);
        assert_eq!(chosen(200), ["large", "stalled"]);
    }

    #[test]
    fn one_check_closes_as_many_connections_as_cover_the_excess() {
        let count = |bytes, excess| largest(vec![(bytes, ()); 5_000], excess).0.len();
        assert_eq!(count(64 << 10, 0), 0);
        assert_eq!(count(64 << 10, 1), 1);
        assert_eq!(count(64 << 10, 100 << 20), 1_600);
        assert_eq!(count(64 << 10, usize::MAX), 5_000);
        let holders = || vec![(1, 'a'), (9, 'b'), (5, 'c')];
        assert_eq!(largest(holders(), 10), (vec!['b', 'c'], 0));
        assert_eq!(largest(holders(), 20), (vec!['b', 'c', 'a'], 5));
    }

    #[test]
    fn a_subscriber_that_has_just_acknowledged_is_closed_last_and_only_without_a_minimum_silence() {
        let holders = || vec![(Duration::ZERO, 10, "busy"), (STUCK_AFTER, 10, "stuck")];
        assert_eq!(most_silent(holders(), 20, STUCK_AFTER), ["stuck"]);
        assert_eq!(most_silent(holders(), 10, Duration::ZERO), ["stuck"]);
        assert_eq!(
            most_silent(holders(), 20, Duration::ZERO),
            ["stuck", "busy"]
        );
    }
}
