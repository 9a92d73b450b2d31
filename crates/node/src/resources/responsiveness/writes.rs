//! Measures how long the writes to this node's Raft log take, ignoring single slow ones.

use std::collections::VecDeque;
use std::time::Duration;

use raft_store::StorageHealth;

use super::SAMPLE_PERIOD;

/// A slow write that no other has followed for this long needs a probe. Otherwise an idle node
/// would judge its disk by one write, and notice neither a recovery nor a lasting fault.
const PROBE_DELAY: Duration = Duration::from_secs(2);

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
            .retain(|(at, _)| now.saturating_sub(*at) <= SAMPLE_PERIOD);
        self.samples.push_back((now, took));
    }

    /// Returns the duration of the shortest write of the last [`SAMPLE_PERIOD`].
    pub(super) fn shortest(&self) -> Duration {
        let durations = self.samples.iter().map(|(_, took)| *took);
        durations.min().unwrap_or_default()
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
    fn a_disk_is_slow_only_while_every_recent_write_is() {
        let mut writes = Writes::default();
        assert!((1..=5).all(|second| observe(&mut writes, second, second, 500) == (0, false)));
        assert_eq!(observe(&mut writes, 6, 6, 600), (500, false));
        assert_eq!(observe(&mut writes, 7, 7, 1), (1, false));
        // The process was paused during a write.
        assert_eq!(observe(&mut writes, 20, 8, 13_000), (0, false));
    }

    #[test]
    fn an_idle_disk_is_probed_until_a_write_is_fast() {
        let mut writes = Writes::default();
        let probes = [1, 2, 3, 4, 5].map(|second| observe(&mut writes, second, 1, 101).1);
        assert_eq!(probes, [false, false, true, false, true]);
        assert!(!(6..20).any(|second| observe(&mut writes, second, 2, 100).1));
    }
}
