//! Gathers the messages of many clients that each publish rarely (decision 0024).
//!
//! Such messages arrive one by one, so on a fast network each would start the next entry. A message
//! therefore waits for others, but only for a fraction of the time that its publisher was idle, and
//! only if others are likely to arrive meanwhile.

use std::time::Duration;

use tokio::time::Instant;

/// A message waits for at most this fraction of its publisher's idle time.
const IDLE_DIVISOR: u32 = 4;
/// The shortest wait is the resolution of the timer.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Longer than a commit on busy cores, where a shorter wait ends before the batch could leave.
const WAIT_MAX: Duration = Duration::from_millis(8);
/// Only the messages that are expected within this time justify a wait.
const HORIZON: Duration = Duration::from_millis(4);
/// The mean interval moves by this fraction of the difference to each new one.
const SMOOTHING_DIVISOR: u32 = 8;

/// The recent arrivals at one proposer.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// The last arrival, and the mean interval until then.
    last: Option<(Instant, Duration)>,
}

impl Gathering {
    /// Returns the longest wait for the message of a publisher that was idle for this long.
    pub(super) fn allowance(idle: Duration) -> Option<Duration> {
        let wait = (idle / IDLE_DIVISOR).min(WAIT_MAX);
        (wait >= WAIT_MIN).then_some(wait)
    }

    /// Records a message, and returns how much of its allowance it should wait.
    pub(super) fn wait(&mut self, allowance: Duration, now: Instant) -> Duration {
        let mean = self.last.map_or(HORIZON, |(last, mean)| {
            let interval = now.saturating_duration_since(last);
            let sum = interval.saturating_add(mean * (SMOOTHING_DIVISOR - 1));
            (sum / SMOOTHING_DIVISOR).min(HORIZON)
        });
        self.last = Some((now, mean));
        // Wait if one and a half further messages are expected.
        if 3 * mean < 2 * allowance.min(HORIZON) {
            allowance
        } else {
            Duration::ZERO
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_publisher_that_waits_for_acknowledgements_is_not_delayed() {
        assert_eq!(Gathering::allowance(Duration::ZERO), None);
        assert_eq!(Gathering::allowance(3 * MS), None);
        assert_eq!(Gathering::allowance(8 * MS), Some(2 * MS));
        assert_eq!(Gathering::allowance(28 * MS), Some(7 * MS));
        assert_eq!(Gathering::allowance(36 * MS), Some(8 * MS));
        assert_eq!(Gathering::allowance(Duration::MAX), Some(WAIT_MAX));
    }

    #[test]
    fn a_message_waits_only_while_others_follow_closely() {
        let (mut gathering, mut now) = (Gathering::default(), Instant::now());
        let mut last_wait = |count, interval| {
            let waits = (0..count).map(|_| {
                now += interval;
                gathering.wait(WAIT_MAX, now)
            });
            waits.fold(Duration::MAX, |_, wait| wait)
        };
        assert_eq!(last_wait(2, MS), Duration::ZERO);
        assert_eq!(last_wait(50, MS), WAIT_MAX);
        assert_eq!(last_wait(1, 100 * MS), Duration::ZERO);
        assert_eq!(last_wait(50, 5 * MS / 2), WAIT_MAX);
        assert_eq!(last_wait(50, 3 * MS), Duration::ZERO);
    }
}
