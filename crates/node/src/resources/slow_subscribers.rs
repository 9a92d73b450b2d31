//! Handles slow subscribers: limits how long publishers wait for them, and closes the connections
//! that hold too much of the node's memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_store::CloseReason;

use crate::base::{clock, ticks};
use crate::delivery::backlog::STUCK_AFTER;
use crate::delivery::budget::{BufferBudget, LARGE_BYTES, cost};
use crate::delivery::mailbox::Mail;
use crate::metrics::count;
use crate::resources::Resources;

/// Interval between checks of slow subscribers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A connection that holds less than this is closed only if it has stalled, because a burst of messages puts
/// that much into the buffers of healthy subscribers.
const ACTIVE_HELD_BYTES_MIN: usize = 16 * 1024;
/// Unless memory is low, such a connection gets this long for a packet, so that a slow link or a slow
/// handler is not taken for a stall.
const STALL_MIN: Duration = Duration::from_secs(5);
/// For this long after the budget was full, stalled connections are still closed. Stalls start at different
/// times, so closing only the first ones can leave the budget just below its limit.
const FOLLOW_UP: Duration = STALL_MIN.saturating_add(Duration::from_secs(1));

/// Which connections a check may close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closable {
    LargeOrStalled,
    Stalled,
}

/// How much of the budget is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usage {
    Normal,
    Tight,
    Full,
}

impl Usage {
    fn of(budget: &BufferBudget) -> Self {
        if budget.is_full() {
            Self::Full
        } else if budget.is_tight() {
            Self::Tight
        } else {
            Self::Normal
        }
    }
}

/// Decides at each check which connections may be closed.
#[derive(Debug, Default)]
struct Relief {
    was_full: bool,
    /// The time of [`clock::now`] until which stalled connections are closed although the budget is not full.
    follow_up_until: Duration,
}

impl Relief {
    fn check(&mut self, usage: Usage, now: Duration) -> Option<Closable> {
        let was_full = std::mem::take(&mut self.was_full);
        match usage {
            Usage::Full if was_full => {
                self.follow_up_until = now.saturating_add(FOLLOW_UP);
                Some(Closable::LargeOrStalled)
            }
            // Data that is being sent may be gone by the next check.
            Usage::Full => {
                self.was_full = true;
                None
            }
            Usage::Tight if now < self.follow_up_until => Some(Closable::Stalled),
            Usage::Tight | Usage::Normal => {
                self.follow_up_until = Duration::ZERO;
                None
            }
        }
    }
}

/// Monitors slow subscribers and the buffer budget until the node stops.
pub(crate) async fn relieve(resources: Arc<Resources>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut relief = Relief::default();
    loop {
        tick.tick().await;
        let pressure = &resources.pressure;
        pressure.look();
        count::buffers(pressure.budget.used());
        if let Some(closable) = relief.check(Usage::of(&pressure.budget), clock::now()) {
            close_largest(&resources, closable);
        }
    }
}

/// Closes connections until they cover the excess: first those with the largest buffers, and then those
/// that have stalled for the longest time.
fn close_largest(resources: &Resources, closable: Closable) {
    let Some(local) = resources.cluster.dispatch.incarnation() else {
        return;
    };
    let now = clock::timestamp();
    let (mut large, mut stalled) = (Vec::new(), Vec::new());
    for (_, mailbox) in local.registry.mailboxes() {
        let held_bytes = mailbox.held_bytes();
        let cost_bytes = held_bytes.saturating_add(cost(mailbox.unsent().messages, 0));
        // A connection that is already closing will free its part of the excess.
        let may_be_active = closable == Closable::LargeOrStalled || mailbox.is_closing();
        if may_be_active && held_bytes >= ACTIVE_HELD_BYTES_MIN {
            large.push((cost_bytes, mailbox));
        } else if cost_bytes >= LARGE_BYTES
            && let Some(since) = mailbox.progress.stalled_since()
        {
            stalled.push((now.since(since), cost_bytes, mailbox));
        }
    }
    let (mut chosen, excess) = largest(large, resources.pressure.budget.excess());
    let stall_min = if resources.overload.is_memory_low() {
        STUCK_AFTER
    } else {
        STALL_MIN
    };
    chosen.extend(most_silent(stalled, excess, stall_min));
    chosen.retain(|mailbox| !mailbox.is_closing());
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
    let silence_min = if resources.overload.is_shortage_severe() {
        Duration::ZERO
    } else {
        STUCK_AFTER
    };
    for mailbox in most_silent(holders, excess, silence_min) {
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

    /// Returns the state just after a check has closed connections at a full budget, at time zero.
    fn after_a_full_budget() -> Relief {
        let mut relief = Relief::default();
        assert_eq!(relief.check(Usage::Full, Duration::ZERO), None);
        let second = relief.check(Usage::Full, Duration::ZERO);
        assert_eq!(second, Some(Closable::LargeOrStalled));
        relief
    }

    #[test]
    fn a_budget_that_is_full_at_single_checks_closes_nothing() {
        let mut relief = Relief::default();
        for usage in [Usage::Full, Usage::Tight, Usage::Full, Usage::Tight] {
            assert_eq!(relief.check(usage, Duration::ZERO), None);
        }
    }

    #[test]
    fn a_stall_that_started_at_a_full_budget_is_still_judged() {
        let mut relief = after_a_full_budget();
        let judged = relief.check(Usage::Tight, STALL_MIN);
        assert_eq!(judged, Some(Closable::Stalled));
        assert_eq!(relief.check(Usage::Tight, FOLLOW_UP), None);
    }

    #[test]
    fn closing_ends_once_the_budget_has_room() {
        let mut relief = after_a_full_budget();
        assert_eq!(relief.check(Usage::Normal, POLL_INTERVAL), None);
        assert_eq!(relief.check(Usage::Tight, STALL_MIN), None);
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
