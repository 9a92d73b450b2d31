//! PURE. The size of a batch, which a slow trigger can make exceed the timeout.
//!
//! Invariant: every full batch that succeeds raises the limit, so a stall that has ended leaves no trace.

use std::time::Duration;

/// The most messages in the next batch, besides the destination's own limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchLimit(Option<usize>);

impl BatchLimit {
    pub(super) fn within(self, max: usize) -> usize {
        self.0.map_or(max, |it| it.min(max))
    }

    /// Records that a batch of `len` messages has timed out.
    pub(super) fn halve(&mut self, len: usize) {
        self.0 = Some(len.div_ceil(2));
    }

    /// Records that a batch of `len` messages has succeeded.
    pub(super) fn raise(&mut self, len: usize, took: Duration, timeout: Duration) {
        let divisor = if took < timeout / 2 { 1 } else { 8 };
        if let Some(limit) = self.0.as_mut().filter(|limit| len >= **limit) {
            *limit = limit.saturating_add(limit.div_ceil(divisor));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Returns the sizes of the batches that succeed after one message has timed out.
    fn batches(attempts: usize, cost_ms: fn(u64) -> u64) -> Vec<usize> {
        let (mut limit, mut sizes) = (BatchLimit::default(), Vec::new());
        limit.halve(1);
        for _ in 0..attempts {
            let len = limit.within(2_000);
            let took = Duration::from_millis(cost_ms(len.try_into().unwrap()));
            if took >= TIMEOUT {
                limit.halve(len);
            } else {
                limit.raise(len, took, TIMEOUT);
                sizes.push(len);
            }
        }
        sizes
    }

    #[test]
    fn batches_recover_after_a_stall_even_if_every_commit_is_slow() {
        assert_eq!(batches(12, |_| 5).last(), Some(&2_000));
        assert_eq!(batches(60, |_| 900).last(), Some(&2_000));
    }

    #[test]
    fn most_batches_succeed_if_every_row_is_slow() {
        let sizes = batches(100, |rows| 10 * rows);
        assert!(
            sizes.len() > 80 && sizes[10..].iter().all(|it| *it >= 50),
            "{sizes:?}"
        );
    }
}
