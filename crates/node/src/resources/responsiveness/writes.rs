//! Measures how long the writes to this node's Raft log take, ignoring single slow ones.

use std::collections::VecDeque;
use std::time::Duration;

use raft_store::StorageHealth;

use super::SAMPLE_PERIOD;

/// A slow write that no other has followed for this long needs a probe. Otherwise an idle node
/// would judge its disk by one write, and notice neither a recovery nor a lasting fault.
const PROBE_DELAY: Duration = Duration::from_secs(2);
/// The period of the median. Writes must be slow for half of it before the disk counts as slow.
const MEDIAN_PERIOD: Duration = Duration::from_secs(8);

/// Recent observations of the log writer.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// When it was observed, and the duration of the latest or pending write; oldest first.
    samples: VecDeque<(Duration, Duration)>,
    fsyncs: u64,
    /// When it was last seen writing, or was last probed.
    active_at: Duration,
}

impl Writes {
    pub(super) fn observe(&mut self, now: Duration, storage: &StorageHealth) {
        let has_written = std::mem::replace(&mut self.fsyncs, storage.fsyncs) != storage.fsyncs;
        if has_written || !storage.oldest_pending.is_zero() {
            self.active_at = now;
        }
        let took = storage.latest_write.max(storage.oldest_pending);
        // A start or a pause of this process is no evidence of a slow disk.
        let is_recent = |(at, _): &(Duration, Duration)| now.saturating_sub(*at) < PROBE_DELAY;
        if !self.samples.back().is_some_and(is_recent) {
            self.samples.push_back((now, Duration::ZERO));
        }
        self.samples
            .retain(|(at, _)| now.saturating_sub(*at) <= MEDIAN_PERIOD);
        self.samples.push_back((now, took));
    }

    /// Returns the duration of the shortest write of the last [`SAMPLE_PERIOD`].
    pub(super) fn shortest(&self) -> Duration {
        let (now, _) = self.samples.back().copied().unwrap_or_default();
        let recent = self.samples.iter();
        let recent = recent.filter(|(at, _)| now.saturating_sub(*at) <= SAMPLE_PERIOD);
        recent.map(|(_, took)| *took).min().unwrap_or_default()
    }

    /// Returns the duration that writes have reached for more than half of the last
    /// [`MEDIAN_PERIOD`]. Time without observations counts as fast.
    pub(super) fn median(&self) -> Duration {
        let mut spans = Vec::new();
        for ((since, _), (until, took)) in self.samples.iter().zip(self.samples.iter().skip(1)) {
            spans.push((*took, until.saturating_sub(*since)));
        }
        spans.sort_unstable();
        let mut covered = Duration::ZERO;
        for (took, span) in spans.into_iter().rev() {
            covered = covered.saturating_add(span);
            if covered > MEDIAN_PERIOD / 2 {
                return took;
            }
        }
        Duration::ZERO
    }

    /// Returns whether the caller must cause a write, because the latest one took longer than `slow`.
    pub(super) fn take_probe(&mut self, slow: Duration) -> bool {
        let (now, took) = self.samples.back().copied().unwrap_or_default();
        let is_due = took > slow && now.saturating_sub(self.active_at) >= PROBE_DELAY;
        if is_due {
            self.active_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the shortest write in milliseconds, and whether a probe is due.
    fn observe(writes: &mut Writes, second: u64, fsyncs: u64, took_ms: u64) -> (u128, bool) {
        let storage = StorageHealth {
            failure: None,
            oldest_pending: Duration::ZERO,
            latest_write: Duration::from_millis(took_ms),
            fsyncs,
        };
        writes.observe(Duration::from_secs(second), &storage);
        (
            writes.shortest().as_millis(),
            writes.take_probe(Duration::from_millis(100)),
        )
    }

    #[test]
    fn the_shortest_write_is_slow_only_while_every_recent_write_is() {
        let mut writes = Writes::default();
        assert!((1..=5).all(|second| observe(&mut writes, second, second, 500) == (0, false)));
        assert_eq!(observe(&mut writes, 6, 6, 600), (500, false));
        assert_eq!(observe(&mut writes, 7, 7, 1), (1, false));
        // The process was paused during a write.
        assert_eq!(observe(&mut writes, 20, 8, 13_000), (0, false));
    }

    #[test]
    fn the_median_ignores_a_minority_of_fast_or_slow_writes() {
        let mut writes = Writes::default();
        let mut median = |second, took_ms| {
            observe(&mut writes, second, second, took_ms);
            writes.median().as_millis()
        };
        assert!((1..=5).all(|second| median(second, 500) == 0));
        assert!((6..=9).all(|second| median(second, 500) == 500));
        assert!((10..=12).all(|second| median(second, 1) == 500));
        assert!((13..=20).all(|second| median(second, 1) == 1));
        // The process was paused during a write.
        assert!((26..=28).all(|second| median(second, 6_000) == 0));
    }

    #[test]
    fn an_idle_disk_is_probed_until_a_write_is_fast() {
        let mut writes = Writes::default();
        let probes = [1, 2, 3, 4, 5].map(|second| observe(&mut writes, second, 1, 101).1);
        assert_eq!(probes, [false, false, true, false, true]);
        assert!(!(6..20).any(|second| observe(&mut writes, second, 2, 100).1));
    }
}
