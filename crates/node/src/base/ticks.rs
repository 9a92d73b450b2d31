//! Aligns the periodic tasks of a node, so that it wakes up once for all of them.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the next multiple of `period`, counted from an origin that all tasks share.
pub(crate) fn next(period: Duration) -> Instant {
    let elapsed = ORIGIN.elapsed().as_micros();
    let period = period.as_micros().max(1);
    let next = (elapsed / period + 1).saturating_mul(period);
    *ORIGIN + Duration::from_micros(u64::try_from(next).unwrap_or(u64::MAX / 4))
}

/// Returns an interval that ticks immediately, then at each multiple of `period`. Missed ticks are
/// skipped.
pub(crate) fn every(period: Duration) -> Interval {
    let mut tick = interval_at(next(period) - period, period);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    tick
}

/// Sleeps until the next multiple of `period`.
pub(crate) async fn pause(period: Duration) {
    sleep_until(next(period)).await;
}

/// Limits the share of time that a repeated task takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rest {
    /// A round is followed by a pause of this many times its duration.
    pub(crate) factor: u32,
    /// The longest pause. The duration of a round includes any time for which the process was suspended.
    pub(crate) max: Duration,
}

impl Rest {
    /// Returns the pause that follows a round.
    pub(crate) fn after(self, round: Duration) -> Duration {
        round.saturating_mul(self.factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_periods_are_aligned() {
        let ms = Duration::from_millis;
        let before = Instant::now();
        let mut fast = next(ms(50));
        let slow = next(ms(2_000));
        while fast < slow {
            fast += ms(50);
        }
        assert_eq!(fast, slow);
        assert!(slow > before);
    }

    #[test]
    fn a_suspension_during_a_round_is_not_multiplied() {
        let max = Duration::from_secs(1);
        let rest = Rest { factor: 10, max };
        assert_eq!(
            rest.after(Duration::from_millis(3)),
            Duration::from_millis(30)
        );
        assert_eq!(rest.after(Duration::from_secs(6)), max);
        assert_eq!(rest.after(Duration::MAX), max);
    }
}
