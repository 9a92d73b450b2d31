//! A histogram of acknowledgement latencies that nodes can exchange and add up. The Prometheus
//! histogram can be read only by rendering all metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Bucket `n` counts from 2^n up to 2^(n+1) microseconds, and the last has no upper bound. Nodes
/// exchange the buckets, so their number and bounds must not change.
const BUCKETS: usize = 26;

static RECORDED: [AtomicU64; BUCKETS] = [const { AtomicU64::new(0) }; BUCKETS];

/// The number of acknowledgements in each bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Latencies([u64; BUCKETS]);

impl Latencies {
    /// Returns the totals since the process started.
    pub(crate) fn of_this_node() -> Self {
        Self(RECORDED.each_ref().map(|it| it.load(Ordering::Relaxed)))
    }

    /// Adds what was recorded between two totals.
    pub(crate) fn add_increase(&mut self, [before, now]: [&Self; 2]) {
        for ((sum, before), now) in self.0.iter_mut().zip(before.0).zip(now.0) {
            *sum = sum.saturating_add(now.saturating_sub(before));
        }
    }

    /// Estimates a percentile by interpolating within its bucket. `None` if all buckets are empty.
    pub(crate) fn percentile_us(&self, percent: u64) -> Option<u64> {
        let total = self.0.into_iter().fold(0, u64::saturating_add);
        // In hundredths of an acknowledgement.
        let mut rank = total.saturating_mul(percent);
        for (index, count) in self.0.into_iter().enumerate() {
            let (start, count) = (1_u64 << index, count.saturating_mul(100));
            if rank < count {
                return Some(start + start.saturating_mul(rank) / count);
            }
            rank -= count;
        }
        None
    }
}

/// Counts one acknowledgement.
pub(super) fn record(latency: Duration) {
    if let Some(count) = RECORDED.get(bucket(latency)) {
        count.fetch_add(1, Ordering::Relaxed);
    }
}

fn bucket(latency: Duration) -> usize {
    (latency.as_micros().max(1).ilog2() as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_lies_within_its_bucket() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.percentile_us(50), None);
        latencies.0[bucket(Duration::from_micros(1_500))] = 98;
        latencies.0[bucket(Duration::from_millis(100))] = 2;
        assert_eq!(latencies.percentile_us(50), Some(1_546));
        assert_eq!(latencies.percentile_us(99), Some(98_304));
        assert_eq!(
            [Duration::ZERO, Duration::MAX].map(bucket),
            [0, BUCKETS - 1]
        );
    }
}
