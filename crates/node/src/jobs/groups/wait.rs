//! PURE. Decides when a member of a shared subscription is stalled.
//!
//! A stall returns the loans that wait behind a full output, and they come back at the end of the line.
//! TCP shows the progress of a slow reader only in large steps, so it would stall again before it
//! reached them. Each stall therefore doubles the time to the next, until the output has capacity.

use std::time::{Duration, Instant};

use super::STALLED_AFTER;
use crate::delivery::member_load::Activity;

/// How long a connection has waited for its client to acknowledge or, if nothing is
/// unacknowledged, to read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    pub(super) activity: Activity,
    since: Instant,
    /// The member is stalled once the wait has lasted this long.
    stall_timeout: Duration,
}

impl Wait {
    /// Continues the wait of the last check, or starts another.
    pub(super) fn after(before: Option<Self>, activity: Activity, now: Instant) -> Self {
        let (since, stall_timeout) = match before {
            Some(it) if it.continues(activity) => (it.since, it.stall_timeout),
            Some(it) if activity.full_at.is_some() && it.is_stalled(now) => {
                (now, it.stall_timeout.saturating_mul(2))
            }
            Some(it) if activity.full_at.is_some() => (now, it.stall_timeout),
            Some(_) | None => (now, STALLED_AFTER),
        };
        Self {
            activity,
            since,
            stall_timeout,
        }
    }

    fn continues(&self, next: Activity) -> bool {
        let before = self.activity;
        let is_same = if next.owes {
            // The time without reading does not count toward that of an acknowledgement.
            before.owes || before.full_at.is_none()
        } else {
            next.full_at.is_some() && next.full_at == before.full_at
        };
        is_same && next.acknowledged == before.acknowledged
    }

    pub(super) fn length(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.length(now) >= self.stall_timeout
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    /// Checks a member every second, and returns the seconds at which a stall begins. The function
    /// gives its acknowledgements, whether it owes one, and the bytes at which its output is full.
    fn stalls(seconds: u64, member: impl Fn(u64) -> (u64, bool, u64)) -> Vec<u64> {
        let (start, mut wait, mut was_stalled) = (Instant::now(), None, false);
        let begins = (0..seconds).filter(|second| {
            let (acknowledged, owes, full_at) = member(*second);
            let activity = Activity {
                acknowledged,
                owes,
                full_at: NonZeroU64::new(full_at),
            };
            let now = start + Duration::from_secs(*second);
            let next = Wait::after(wait, activity, now);
            wait = Some(next);
            !std::mem::replace(&mut was_stalled, next.is_stalled(now)) && was_stalled
        });
        begins.collect()
    }

    #[test]
    fn a_member_stalls_when_it_does_not_do_what_is_awaited() {
        assert_eq!(stalls(60, |_| (3, false, 0)), [0; 0]);
        assert_eq!(stalls(60, |at| (at / 9, true, 90)), [0; 0]);
        assert_eq!(stalls(60, |at| (3, false, 1 + at / 9)), [0; 0]);
        assert_eq!(stalls(60, |_| (3, false, 90)), [10]);
        assert_eq!(stalls(60, |at| (3, true, 1 + at)), [10]);
        assert_eq!(stalls(60, |at| (3, at >= 8, 90)), [18]);
    }

    #[test]
    fn a_slow_reader_stops_stalling() {
        assert_eq!(stalls(600, |at| (3, false, 1 + at / 50)), [10, 70, 140]);
        assert_eq!(stalls(600, |at| (at / 50, true, 90)), [10, 70, 140]);
    }

    #[test]
    fn the_stall_timeout_resets_once_the_output_has_capacity() {
        assert_eq!(stalls(150, |at| (at / 50, true, 0)), [10, 60, 110]);
        let catches_up = |at: u64| (3, false, if at == 100 { 0 } else { 1 + at / 50 });
        assert_eq!(stalls(150, catches_up), [10, 70, 111]);
    }
}
