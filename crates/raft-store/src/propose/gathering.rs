//! Gathers the messages of many clients that each publish rarely (decision 0024).
//!
//! Such messages arrive one by one, so on a fast network each would start the next entry. That is harmless
//! while the cluster finishes one commit before the next message arrives. Once messages arrive faster, the
//! CPU or the disk would be busy all the time, so a message waits for others. The wait is a fraction of the
//! time for which its publisher was idle.

use std::time::Duration;

use tokio::time::Instant;

/// A message waits for at most this fraction of its publisher's idle time.
const IDLE_DIVISOR: u32 = 4;
/// The shortest wait is the resolution of the timer.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Longer than a commit on busy cores, where a shorter wait ends before the batch could leave.
const WAIT_MAX: Duration = Duration::from_millis(8);
/// The mean interval moves by this fraction of the difference to each new one.
const SMOOTHING_DIVISOR: u32 = 32;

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

    /// Records a message, and returns how much of its allowance it should wait. `commit` is the shortest
    /// recent duration of a commit, which grows when the CPU is short or the disk is busy.
    pub(super) fn wait(&mut self, allowance: Duration, commit: Duration, now: Instant) -> Duration {
        let mean = self.last.map_or(WAIT_MAX, |(last, mean)| {
            let interval = now.saturating_duration_since(last);
            let sum = interval.saturating_add(mean * (SMOOTHING_DIVISOR - 1));
            (sum / SMOOTHING_DIVISOR).min(WAIT_MAX)
        });
        self.last = Some((now, mean));
        let wait = allowance.min(wait_under_load(commit, mean));
        // A wait pays if one and a half further messages are expected.
        if 3 * mean < 2 * wait {
            wait
        } else {
            Duration::ZERO
        }
    }
}

/// Returns the longest wait for messages that arrive at this interval. The wait begins where one commit for
/// each message would take two thirds of the time, and grows to its maximum at twice that load.
fn wait_under_load(commit: Duration, interval: Duration) -> Duration {
    let idle_commit = interval * 2 / 3;
    let excess = commit.saturating_sub(idle_commit);
    if excess >= idle_commit {
        return WAIT_MAX;
    }
    WAIT_MAX.mul_f64(excess.div_duration_f64(idle_commit))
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
    fn a_message_waits_only_while_messages_arrive_faster_than_commits_end() {
        let (mut gathering, mut now) = (Gathering::default(), Instant::now());
        let mut last_wait = |count, interval, commit| {
            let mut wait = Duration::MAX;
            for _ in 0..count {
                now += interval;
                wait = gathering.wait(WAIT_MAX, commit, now);
            }
            wait
        };
        assert_eq!(last_wait(10, MS / 2, MS), Duration::ZERO);
        assert_eq!(last_wait(200, MS / 2, MS), WAIT_MAX);
        assert_eq!(last_wait(1, 100 * MS, MS), Duration::ZERO);
        // The same rate on an idle and on a busy node.
        assert_eq!(last_wait(200, 2 * MS, MS), Duration::ZERO);
        assert_eq!(last_wait(200, 2 * MS, 3 * MS), WAIT_MAX);
        assert_eq!(last_wait(400, 2 * MS, 21 * MS / 10).as_millis(), 4);
        assert_eq!(last_wait(200, 6 * MS, 20 * MS), Duration::ZERO);
    }
}
