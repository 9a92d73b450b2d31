//! Log retention: decides when a shard's state is made durable so that its log can be compacted,
//! and how far.
//!
//! Invariants:
//! - Only entries covered by the durable state are purged (openraft rejects more).
//! - Entries needed by a follower that is receiving entries or a snapshot are retained, up to
//!   [`HELD_FACTOR`] times the normal log length.
//! - A tail is retained, so that a follower that was briefly offline catches up from the log.
//! - Entries whose leaders are about to be dropped from the lineage are purged: a new replica that
//!   replayed them could not be compared with its peers until it had caught up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

/// Bytes logged after which the log is compacted, regardless of the entry count. With four shards,
/// a node's logs stay below half a gigabyte.
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;
/// Bytes retained after a compaction: a few seconds at full load.
const KEPT_BYTES: u64 = 32 << 20;
/// On a small disk, the tails of all logs together are this fraction of the usable space.
const KEPT_DISK_DIVISOR: u64 = 32;
/// Divisor of `snapshot_after` that gives the number of entries retained after a compaction.
const KEPT_ENTRIES_DIVISOR: u64 = 4;
/// Maximum log length, as a multiple of the normal length, that is retained for a follower. Beyond
/// it, a snapshot transfer restarts, and a slow follower is sent a snapshot.
const HELD_FACTOR: u64 = 4;
/// The distance between two marks of a [`LogLength`].
const MARK_INTERVAL_BYTES: u64 = 256 << 10;

/// The thresholds for compacting the log of a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// `storage.snapshot_after`: entries since the last snapshot.
    pub(crate) snapshot_after: u64,
    /// Bytes of entries since the last snapshot after which the next one is due.
    pub(crate) snapshot_after_bytes: u64,
    /// Bytes of entries retained after a compaction, for lagging followers.
    pub(crate) kept_bytes: u64,
}

/// The positions in a shard's log that determine retention.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogPosition {
    /// The last applied entry.
    pub(crate) applied: u64,
    /// The last entry that the durable state is known to hold.
    pub(crate) snapshot: Option<u64>,
    /// The last purged entry.
    pub(crate) purged: Option<u64>,
    /// The last entry of the oldest snapshot being sent; its receiver needs the entries after it.
    pub(crate) sending: Option<u64>,
    /// The last entry of the leaders that the lineage will drop first.
    pub(crate) outdated: Option<u64>,
}

impl Retention {
    pub(crate) fn new(snapshot_after: u64) -> Self {
        Self {
            snapshot_after,
            snapshot_after_bytes: SNAPSHOT_AFTER_BYTES,
            kept_bytes: KEPT_BYTES,
        }
    }

    /// Returns the thresholds for a shard that may use this much disk space. A tail always remains,
    /// because a full disk may have no space for the snapshot that would replace it.
    pub(crate) fn within(self, usable_bytes: u64) -> Self {
        let tail = (usable_bytes / KEPT_DISK_DIVISOR).max(2 * MARK_INTERVAL_BYTES);
        Self {
            snapshot_after_bytes: self.snapshot_after_bytes.min(tail.saturating_mul(2)),
            kept_bytes: self.kept_bytes.min(tail),
            ..self
        }
    }

    /// Returns whether the state should be made durable now.
    pub(crate) fn is_snapshot_due(self, at: LogPosition, length: &LogLength) -> bool {
        let next = at.snapshot.map_or(0, |index| index.saturating_add(1));
        let entries = at.applied.saturating_add(1).saturating_sub(next);
        entries >= self.snapshot_after
            || at.snapshot < at.outdated
            || (entries > 0 && length.bytes_from(next) >= self.snapshot_after_bytes)
    }

    /// Returns the last entry to purge now, if any.
    pub(crate) fn purge_upto(self, at: LogPosition, length: &LogLength) -> Option<u64> {
        let snapshot = at.snapshot?;
        let kept_entries = self.snapshot_after / KEPT_ENTRIES_DIVISOR;
        let by_entries = snapshot.checked_sub(kept_entries);
        let by_bytes = length.first_of_last(self.kept_bytes).checked_sub(1);
        let mut upto = by_entries.max(by_bytes).max(at.outdated)?.min(snapshot);
        if let Some(sending) = at.sending
            && self.may_hold(sending, at, length)
        {
            upto = upto.min(sending);
        }
        // Each purge costs a write, so skip it for only a few entries.
        let first = at.purged.map_or(0, |purged| purged.saturating_add(1));
        let count = upto.saturating_add(1).saturating_sub(first);
        let bytes = length
            .bytes_from(first)
            .saturating_sub(length.bytes_from(upto.saturating_add(1)));
        let worth =
            count >= kept_entries.max(1) || bytes >= self.kept_bytes / 2 || at.purged < at.outdated;
        (count > 0 && worth).then_some(upto)
    }

    /// Returns whether the log exceeds the length that may be retained for a follower.
    pub(crate) fn is_overlong(self, at: LogPosition, length: &LogLength) -> bool {
        !self.may_hold(at.purged.unwrap_or(0), at, length)
    }

    fn may_hold(self, from: u64, at: LogPosition, length: &LogLength) -> bool {
        at.applied.saturating_sub(from) < self.snapshot_after.saturating_mul(HELD_FACTOR)
            && length.bytes_from(from.saturating_add(1))
                < self.snapshot_after_bytes.saturating_mul(HELD_FACTOR)
    }
}

/// Tracks the size of a log from any entry on, accurate to about one mark.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogLength {
    /// Bytes of all entries logged so far, including purged ones.
    total: u64,
    /// Pairs of an entry index and the bytes logged before it, in ascending order.
    marks: VecDeque<(u64, u64)>,
}

impl LogLength {
    /// Creates the length of a log that starts at entry `first` and holds about `bytes`.
    pub(crate) fn new(first: u64, bytes: u64) -> Self {
        Self {
            total: bytes,
            marks: VecDeque::from([(first, 0)]),
        }
    }

    /// Records an appended entry.
    pub(crate) fn push(&mut self, index: u64, bytes: usize) {
        let marked = self.marks.back().map(|(_, before)| *before);
        if marked.is_none_or(|before| self.total.saturating_sub(before) >= MARK_INTERVAL_BYTES) {
            self.marks.push_back((index, self.total));
        }
        self.total = self
            .total
            .saturating_add(u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    /// Records the removal of the entries from `from` on.
    pub(crate) fn truncate(&mut self, from: u64) {
        while let Some((_, before)) = self.marks.pop_back_if(|(index, _)| *index >= from) {
            self.total = before;
        }
    }

    /// Records the removal of the entries up to `upto`.
    pub(crate) fn purge(&mut self, upto: u64) {
        let next = upto.saturating_add(1);
        while self.marks.get(1).is_some_and(|(index, _)| *index <= next) {
            self.marks.pop_front();
        }
        // Purged bytes between the preceding mark and `next` are still counted.
        if let Some((first, _)) = self.marks.front_mut() {
            *first = next.max(*first);
        }
    }

    /// Returns the size of all entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_from(0)
    }

    /// Returns the size of the entries from `from` on.
    pub(crate) fn bytes_from(&self, from: u64) -> u64 {
        let position = self.marks.partition_point(|(index, _)| *index <= from);
        let mark = self.marks.get(position.saturating_sub(1));
        mark.map_or(0, |(_, before)| self.total.saturating_sub(*before))
    }

    /// Returns the start of the longest suffix of at most `bytes`; 0 if that is the whole log.
    fn first_of_last(&self, bytes: u64) -> u64 {
        let long = |(_, before): &(u64, u64)| self.total.saturating_sub(*before) > bytes;
        match self.marks.partition_point(long) {
            0 => 0,
            position => match self.marks.get(position) {
                Some((index, _)) => *index,
                // Even the last mark is too far from the end.
                None => self.marks.back().map_or(0, |(index, _)| *index),
            },
        }
    }
}

/// The snapshots being sent, each with the index of its last entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sending(Arc<Mutex<SendingState>>);

#[derive(Debug, Default)]
struct SendingState {
    next: u64,
    in_flight: BTreeMap<u64, u64>,
}

/// Marks a snapshot as being sent until it is dropped.
#[derive(Debug)]
pub(crate) struct SendingGuard {
    sending: Sending,
    number: u64,
}

impl Sending {
    pub(crate) fn begin(&self, applied: u64) -> SendingGuard {
        let mut state = self.0.lock();
        let number = state.next;
        state.next += 1;
        state.in_flight.insert(number, applied);
        drop(state);
        SendingGuard {
            sending: self.clone(),
            number,
        }
    }

    pub(crate) fn oldest(&self) -> Option<u64> {
        let state = self.0.lock();
        state.in_flight.values().min().copied()
    }
}

impl Drop for SendingGuard {
    fn drop(&mut self) {
        let mut state = self.sending.0.lock();
        state.in_flight.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention {
        snapshot_after: 100,
        snapshot_after_bytes: 64 << 20,
        kept_bytes: 32 << 20,
    };

    /// Returns a log that starts at 0 and has entries of `bytes` each.
    fn log(entries: u64, bytes: usize) -> LogLength {
        let mut length = LogLength::new(0, 0);
        (0..entries).for_each(|index| length.push(index, bytes));
        length
    }

    fn at(applied: u64, snapshot: Option<u64>) -> LogPosition {
        LogPosition {
            applied,
            snapshot,
            ..LogPosition::default()
        }
    }

    #[test]
    fn a_snapshot_is_due_at_the_entry_or_byte_threshold() {
        let small = log(200, 10);
        assert!(!RETENTION.is_snapshot_due(at(98, None), &small));
        assert!(RETENTION.is_snapshot_due(at(99, None), &small));
        assert!(!RETENTION.is_snapshot_due(at(150, Some(99)), &small));
        let large = log(65, 1 << 20);
        assert!(RETENTION.is_snapshot_due(at(64, None), &large));
        assert!(!RETENTION.is_snapshot_due(at(64, Some(30)), &large));
        // Nothing new was applied.
        assert!(!RETENTION.is_snapshot_due(at(64, Some(64)), &large));
    }

    #[test]
    fn a_tail_of_entries_or_of_bytes_is_kept() {
        assert_eq!(RETENTION.purge_upto(at(99, None), &log(100, 10)), None);
        assert_eq!(
            RETENTION.purge_upto(at(99, Some(99)), &log(100, 10)),
            Some(74)
        );
        // 64 entries are below the entry limit, but 32 of them reach 32 MiB.
        assert_eq!(
            RETENTION.purge_upto(at(63, Some(63)), &log(64, 1 << 20)),
            Some(38)
        );
        let few = Retention {
            snapshot_after: 1000,
            ..RETENTION
        };
        assert_eq!(
            few.purge_upto(at(63, Some(63)), &log(64, 1 << 20)),
            Some(31)
        );
        // Entries beyond the durable state are never purged.
        assert_eq!(
            few.purge_upto(at(63, Some(20)), &log(64, 1 << 20)),
            Some(20)
        );
    }

    #[test]
    fn entries_of_outdated_leaders_are_purged_however_short_the_log_is() {
        let length = log(20, 10);
        let position = |snapshot, purged| LogPosition {
            purged,
            outdated: Some(5),
            ..at(19, snapshot)
        };
        assert!(RETENTION.is_snapshot_due(position(None, None), &length));
        assert!(RETENTION.is_snapshot_due(position(Some(4), None), &length));
        assert!(!RETENTION.is_snapshot_due(position(Some(19), None), &length));
        let purged = |purged| RETENTION.purge_upto(position(Some(19), purged), &length);
        assert_eq!(
            [None, Some(4), Some(5)].map(purged),
            [Some(5), Some(5), None]
        );
    }

    #[test]
    fn a_handful_of_entries_is_not_worth_a_write() {
        let purged = LogPosition {
            purged: Some(70),
            ..at(99, Some(99))
        };
        assert_eq!(RETENTION.purge_upto(purged, &log(100, 10)), None);
    }

    #[test]
    fn entries_after_a_snapshot_in_flight_are_retained_up_to_a_limit() {
        let sending = |sending, applied| LogPosition {
            sending: Some(sending),
            ..at(applied, Some(applied))
        };
        let length = log(1000, 10);
        assert_eq!(RETENTION.purge_upto(sending(40, 99), &length), Some(40));
        assert_eq!(RETENTION.purge_upto(sending(40, 439), &length), Some(40));
        assert_eq!(RETENTION.purge_upto(sending(40, 440), &length), Some(415));
    }

    #[test]
    fn a_log_is_not_retained_indefinitely_for_a_slow_follower() {
        let at = |applied| LogPosition {
            purged: Some(50),
            ..at(applied, Some(applied))
        };
        assert!(!RETENTION.is_overlong(at(449), &log(1000, 10)));
        assert!(RETENTION.is_overlong(at(450), &log(1000, 10)));
        assert!(RETENTION.is_overlong(at(100), &log(400, 1 << 20)));
    }

    #[test]
    fn the_length_follows_truncations_and_purges() {
        let mut length = log(100, 256 << 10);
        assert_eq!(length.bytes(), 25 << 20);
        assert_eq!(length.bytes_from(96), 1 << 20);
        length.truncate(92);
        assert_eq!(length.bytes(), 23 << 20);
        length.purge(87);
        assert_eq!(length.bytes(), 1 << 20);
        length.purge(95);
        assert!(length.bytes() <= 256 << 10);
        length.push(96, 1 << 20);
        assert!(length.bytes_from(96) >= 1 << 20);
    }

    #[test]
    fn the_oldest_snapshot_in_flight_counts() {
        let sending = Sending::default();
        let (first, second) = (sending.begin(5), sending.begin(9));
        assert_eq!(sending.oldest(), Some(5));
        drop(first);
        assert_eq!(sending.oldest(), Some(9));
        drop(second);
        assert_eq!(sending.oldest(), None);
    }
}
