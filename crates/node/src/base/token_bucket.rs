//! A token bucket for rate limits.
//!
//! Invariant: in any period, a bucket yields at most the tokens for that period plus one second.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

/// A full bucket holds the tokens for this much time.
const BURST: Duration = Duration::from_secs(1);
const NANOSECONDS: u128 = 1_000_000_000;

/// A bucket that refills at a constant rate.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    pub(crate) per_second: NonZeroU64,
    /// All tokens that accrued before this time have been taken.
    taken_until: Instant,
}

impl TokenBucket {
    /// Returns a full bucket, or `None` for a rate of 0, which means no limit.
    pub(crate) fn full(per_second: u64, now: Instant) -> Option<Self> {
        Some(Self {
            per_second: NonZeroU64::new(per_second)?,
            taken_until: now.checked_sub(BURST).unwrap_or(now),
        })
    }

    /// Returns the number of tokens available at `now`.
    pub(crate) fn available(&mut self, now: Instant) -> u64 {
        // Discard the tokens that exceed the capacity.
        let full_since = now.checked_sub(BURST).unwrap_or(self.taken_until);
        self.taken_until = self.taken_until.max(full_since);
        let since = now.saturating_duration_since(self.taken_until).as_nanos();
        let tokens = since.saturating_mul(self.rate()) / NANOSECONDS;
        u64::try_from(tokens).unwrap_or(u64::MAX)
    }

    /// Takes one token, and returns whether one was available.
    pub(crate) fn take_one(&mut self, now: Instant) -> bool {
        let is_available = self.available(now) > 0;
        if is_available {
            self.take(1);
        }
        is_available
    }

    /// Takes `tokens`, which must be available.
    pub(crate) fn take(&mut self, tokens: u64) {
        self.taken_until = self.ready_at(tokens);
    }

    /// Returns the time at which `tokens` are available.
    pub(crate) fn ready_at(&self, tokens: u64) -> Instant {
        let nanoseconds = u128::from(tokens)
            .saturating_mul(NANOSECONDS)
            .div_ceil(self.rate());
        let nanoseconds = u64::try_from(nanoseconds).unwrap_or(u64::MAX);
        self.taken_until + Duration::from_nanos(nanoseconds)
    }

    fn rate(&self) -> u128 {
        u128::from(self.per_second.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_allows_a_burst_of_one_second_and_then_its_rate() {
        let start = Instant::now() + 10 * SECOND;
        let mut bucket = TokenBucket::full(4, start).unwrap();
        for _ in 0..4 {
            assert!(bucket.take_one(start));
        }
        assert!(!bucket.take_one(start));
        assert_eq!(bucket.ready_at(1), start + SECOND / 4);
        assert!(!bucket.take_one(start + SECOND / 5));
        assert!(bucket.take_one(start + SECOND / 4));
        // An idle bucket holds at most the tokens for one second.
        let later = start + 100 * SECOND;
        assert_eq!(bucket.available(later), 4);
        assert!(TokenBucket::full(0, start).is_none());
    }

    #[test]
    fn a_minute_yields_the_tokens_of_61_seconds_at_most() {
        for rate in [1, 7, 1_000, 999_983] {
            let start = Instant::now() + 10 * SECOND;
            let mut bucket = TokenBucket::full(rate, start).unwrap();
            let mut taken = 0;
            for step in 0..=60_000_u32 {
                let available = bucket.available(start + step * Duration::from_millis(1));
                bucket.take(available);
                taken += available;
            }
            // Each `take` rounds by less than a nanosecond, never in favor of the client.
            let least = 61 * rate - 1 - rate / 10_000;
            assert!((least..=61 * rate).contains(&taken), "{rate}: {taken}");
        }
    }

    #[test]
    fn tokens_are_available_at_the_reported_time() {
        for rate in [3, 7, 1_000_003, 1 << 40] {
            let now = Instant::now() + 10 * SECOND;
            let mut bucket = TokenBucket::full(rate, now).unwrap();
            let all = bucket.available(now);
            bucket.take(all);
            for tokens in [1, 2, rate / 3, rate] {
                let at = bucket.ready_at(tokens);
                assert!(bucket.available(at) >= tokens, "{rate}: {tokens}");
            }
        }
    }
}
