//! The delay before a bridge reconnects: exponential backoff without jitter.

use std::time::Duration;

const DELAY_MIN: Duration = Duration::from_millis(500);
const DELAY_MAX: Duration = Duration::from_secs(30);
/// An attempt that lasts this long resets the delay.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The reconnect delay of one direction of a bridge.
#[derive(Debug)]
pub(super) struct Backoff {
    delay: Duration,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { delay: DELAY_MIN }
    }

    /// Returns the delay after an attempt that failed after `uptime`, and doubles the next delay.
    pub(super) fn next_delay(&mut self, uptime: Duration) -> Duration {
        if uptime >= STABLE_AFTER {
            self.delay = DELAY_MIN;
        }
        let delay = self.delay;
        self.delay = (2 * delay).min(DELAY_MAX);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_limit_and_resets_after_a_stable_connection() {
        let mut backoff = Backoff::new();
        for expected_ms in [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000] {
            assert_eq!(backoff.next_delay(Duration::ZERO).as_millis(), expected_ms);
        }
        assert_eq!(backoff.next_delay(STABLE_AFTER), DELAY_MIN);
        assert_eq!(backoff.next_delay(Duration::ZERO), 2 * DELAY_MIN);
    }
}
