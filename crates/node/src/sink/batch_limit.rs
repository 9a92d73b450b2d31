//! PURE. The size of a batch, which the destination may be unable to take within its limits or in time.
//!
//! Invariant: every full batch that succeeds raises the limit, so a stall that has ended leaves no trace.

/// How often a batch is repeated as it is if its size is an unlikely cause. The retries take 7.5 s.
const UNLIKELY_REPEATS: u32 = 4;

/// What a failed write shows about the size of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SizeHint {
    /// The destination has not examined the batch.
    Unrelated,
    /// The destination is probably busy, unless the error persists.
    Unlikely,
    /// The error can have many causes, such as the size or one of the messages.
    Possible,
    /// The batch was too slow or too large.
    Likely,
}

/// The most messages in the next batch, besides the destination's own limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchLimit {
    limit: Option<usize>,
    /// The size of the last batch that has failed.
    failed: usize,
    /// The number of failures since the last success.
    failures: u32,
}

impl BatchLimit {
    pub(super) fn within(self, max: usize) -> usize {
        self.limit.map_or(max, |limit| limit.min(max))
    }

    /// Records that a batch of `len` messages has failed. Unless its size is the likely cause, a batch is
    /// repeated once as it is, so that a webhook can recognize it by its key.
    pub(super) fn record_failure(&mut self, len: usize, hint: SizeHint) {
        self.failures = self.failures.saturating_add(1);
        let is_busy = hint == SizeHint::Unlikely && self.failures < UNLIKELY_REPEATS;
        if hint == SizeHint::Unrelated || is_busy {
            return;
        }
        if hint == SizeHint::Likely || self.failed > 0 {
            self.limit = Some(len.div_ceil(2));
        }
        self.failed = len;
    }

    /// Records that a batch of `len` messages has succeeded. The limit grows slowly toward the size that
    /// has failed, and doubles once that size has succeeded.
    pub(super) fn record_success(&mut self, len: usize) {
        self.failures = 0;
        if len >= self.failed {
            self.failed = 0;
        }
        if let Some(limit) = self.limit.as_mut().filter(|limit| len >= **limit) {
            let growth = if self.failed > 0 {
                limit.div_ceil(8)
            } else {
                *limit
            };
            *limit = limit.saturating_add(growth);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes of the batches that succeed, for a destination that takes up to `capacity`.
    fn batches(mut limit: BatchLimit, attempts: usize, capacity: usize) -> Vec<usize> {
        let mut sizes = Vec::new();
        for _ in 0..attempts {
            let len = limit.within(2_000);
            if len > capacity {
                limit.record_failure(len, SizeHint::Possible);
            } else {
                limit.record_success(len);
                sizes.push(len);
            }
        }
        sizes
    }

    #[test]
    fn batches_recover_after_a_stall() {
        let mut limit = BatchLimit::default();
        limit.record_failure(1, SizeHint::Likely);
        assert_eq!(batches(limit, 12, usize::MAX).last(), Some(&2_000));
    }

    #[test]
    fn most_batches_succeed_whatever_the_capacity_of_the_destination() {
        for capacity in [30, 100, 1_999] {
            let sizes = batches(BatchLimit::default(), 100, capacity);
            let is_large = |len: &usize| *len >= capacity / 2;
            assert!(sizes.len() > 70 && sizes.iter().all(is_large), "{sizes:?}");
        }
    }

    #[test]
    fn a_busy_destination_shrinks_a_batch_only_if_nothing_succeeds() {
        let mut limit = BatchLimit::default();
        for _ in 0..10 {
            limit.record_success(16);
            for _ in 0..UNLIKELY_REPEATS {
                limit.record_failure(16, SizeHint::Unlikely);
            }
            assert_eq!(limit.within(16), 16);
        }
        limit.record_failure(16, SizeHint::Unlikely);
        assert_eq!(limit.within(16), 8);
    }

    #[test]
    fn only_a_failure_that_the_size_can_explain_shrinks_a_batch() {
        let sizes_after = |hint| {
            let mut limit = BatchLimit::default();
            [(); 3].map(|()| {
                limit.record_failure(limit.within(16), hint);
                limit.within(16)
            })
        };
        assert_eq!(sizes_after(SizeHint::Unrelated), [16, 16, 16]);
        assert_eq!(sizes_after(SizeHint::Possible), [16, 8, 4]);
        assert_eq!(sizes_after(SizeHint::Likely), [8, 4, 2]);
    }
}
