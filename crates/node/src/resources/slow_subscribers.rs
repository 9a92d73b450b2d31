//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! that hold too much of the node's memory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raft_store::CloseReason;

use crate::base::{clock, ticks};
use crate::delivery::backlog::STUCK_AFTER;
use crate::delivery::budget::{UNCOUNTED_MAX, cost};
use crate::delivery::mailbox::Mail;
use crate::metrics::count;
use crate::resources::Resources;
use crate::resources::waiting::Waiting;

/// Interval between checks of slow subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A connection that holds less than this is closed only if it is stuck, because a burst of messages puts
/// that much into the buffers of healthy subscribers.
const ACTIVE_HELD_BYTES_MIN: usize = 16 * 1024;

/// Monitors slow subscribers and the buffer budget until the node stops.
pub(crate) async fn relieve(resources: Arc<Resources>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut was_full = false;
    let mut waiting = Waiting::new(STUCK_AFTER);
    loop {
        tick.tick().await;
        let pressure = &resources.pressure;
        pressure.look();
        count::buffers(pressure.budget.used());
        let is_full = pressure.budget.is_full();
        // Require two consecutive checks: data that is being sent may be gone by the second.
        if is_full && was_full {
            close_largest(&resources, &mut waiting);
        }
        was_full = is_full && !was_full;
    }
}

/// Closes the connections with the largest buffers until they cover the excess. `waiting` follows the
/// bytes that each connection with a share of the budget has received and sent.
fn close_largest(resources: &Resources, waiting: &mut Waiting<(u64, u64)>) {
    let Some(local) = resources.cluster.dispatch.incarnation() else {
        return;
    };
    let (mut holders, mut marks) = (Vec::new(), Vec::new());
    for (id, mailbox) in local.registry.mailboxes() {
        let held_bytes = mailbox.held_bytes();
        let cost_bytes = held_bytes.saturating_add(cost(mailbox.unsent().messages, 0));
        if cost_bytes > UNCOUNTED_MAX {
            marks.push((id, mailbox.traffic.bytes()));
            holders.push((id, held_bytes, cost_bytes, mailbox));
        }
    }
    let stuck = BTreeSet::from_iter(waiting.update(marks, Instant::now()));
    let mut candidates = Vec::new();
    for (id, held_bytes, cost_bytes, mailbox) in holders {
        if held_bytes >= ACTIVE_HELD_BYTES_MIN || stuck.contains(&id) {
            candidates.push((cost_bytes, mailbox));
        }
    }
    let chosen = largest(candidates, resources.pressure.budget.excess());
    for mailbox in &chosen {
        mailbox.push(Mail::Close(CloseReason::QueueFull));
    }
    tracing::warn!(
        closed = chosen.len(),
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

/// Returns the connections to close in order to free `excess` bytes. Each of the `candidates` has the
/// bytes that it holds.
fn largest<C>(mut candidates: Vec<(usize, C)>, mut excess: usize) -> Vec<C> {
    candidates.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let mut chosen = Vec::new();
    for (bytes, connection) in candidates {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(bytes);
        chosen.push(connection);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_check_closes_as_many_connections_as_cover_the_excess() {
        let count = |bytes, excess| largest(vec![(bytes, ()); 5_000], excess).len();
        assert_eq!(count(64 << 10, 0), 0);
        assert_eq!(count(64 << 10, 1), 1);
        assert_eq!(count(64 << 10, 100 << 20), 1_600);
        assert_eq!(count(64 << 10, usize::MAX), 5_000);
        assert_eq!(largest(vec![(1, 'a'), (9, 'b'), (5, 'c')], 10), ['b', 'c']);
    }

    #[test]
    fn a_subscriber_that_has_just_acknowledged_is_closed_last_and_only_in_a_severe_shortage() {
        let holders = || vec![(Duration::ZERO, 10, "busy"), (STUCK_AFTER, 10, "stuck")];
        assert_eq!(most_silent(holders(), 20, false), ["stuck"]);
        assert_eq!(most_silent(holders(), 10, true), ["stuck"]);
        assert_eq!(most_silent(holders(), 20, true), ["stuck", "busy"]);
    }
}
