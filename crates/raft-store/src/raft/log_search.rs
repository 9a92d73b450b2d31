//! Shortens a new leader's search for the end of a follower's log.
//!
//! openraft bisects the whole log, with one append stream for each probe. Until it has finished, the
//! follower receives no new entry, which on a slow link takes longer than its lease.
//!
//! A follower that accepts an append reports what it had applied before. Those entries are committed,
//! so this leader has the same ones, and a probe among them needs no request.

use std::ops::Range;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use crate::storage::type_config::{LogId, TypeConfig};

/// The pause after a probe is this fraction of a request, so that a whole search adds half of one.
const PAUSE_DIVISOR: u32 = 32;
/// A pause below the resolution of the timer is omitted.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// What one leader knows about the log of one follower.
#[derive(Debug, Default)]
pub(super) struct LogSearch {
    /// The indexes that are known to match, and that openraft has not been told about.
    unreported: Mutex<Range<u64>>,
    /// The pause after each probe.
    pause: Mutex<Option<Duration>>,
}

impl LogSearch {
    /// Records that the follower has accepted an append. Earlier releases report 0 as `applied`.
    pub(super) fn record(&self, matching: Option<LogId>, applied: u64) {
        let reported = matching.map_or(0, |id| id.index);
        *self.unreported.lock() = reported.saturating_add(1)..applied.saturating_add(1);
    }

    /// Records how long a probe with a request took.
    pub(super) fn record_duration(&self, took: Duration) {
        let pause = (took / PAUSE_DIVISOR).min(PAUSE_MAX);
        *self.pause.lock() = (pause >= PAUSE_MIN).then_some(pause);
    }

    /// Gives openraft's core the time to choose the next probe. Without one, the replication task
    /// spends a round trip on the commit index, which under load has advanced again by then.
    pub(super) fn pause(&self) -> impl Future<Output = ()> + use<> {
        let pause = *self.pause.lock();
        async move {
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Discards what is known before a request, because the follower may fail and return with other data.
    pub(super) fn reset(&self) {
        *self.unreported.lock() = Range::default();
    }

    /// Returns whether the next probe may need no request.
    pub(super) fn can_skip(&self) -> bool {
        !self.unreported.lock().is_empty()
    }

    /// Returns the result of a probe that needs no request.
    ///
    /// The result covers none of the probe's entries, so openraft does not take it as a confirmation
    /// of leadership. It precedes this leader's own entries, so it commits nothing.
    pub(super) fn skip(&self, probe: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let (previous, last) = (probe.prev_log_id?, probe.entries.last()?.log_id);
        let mut unreported = self.unreported.lock();
        if last.leader_id == probe.vote.leader_id || !unreported.contains(&previous.index) {
            return None;
        }
        unreported.start = previous.index.saturating_add(1);
        Some(previous)
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::storage::type_config::{Entry, LeaderId, Payload, Vote};

    /// The leader's own entries begin at index 1,000.
    fn log_id(index: u64) -> LogId {
        let leader_id = LeaderId::new(if index < 1_000 { 1 } else { 2 }, 1);
        LogId { leader_id, index }
    }

    fn probe(previous: u64, entries: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |offset| Entry {
            log_id: log_id(previous + offset),
            payload: Payload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(previous)),
            entries: (1..=entries).map(entry).collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn each_skipped_probe_advances_within_the_applied_entries() {
        let search = LogSearch::default();
        search.record(Some(log_id(500)), 900);
        assert_eq!(search.skip(&probe(500, 10)), None);
        assert_eq!(search.skip(&probe(750, 10)), Some(log_id(750)));
        assert_eq!(search.skip(&probe(750, 10)), None);
        assert_eq!(search.skip(&probe(901, 10)), None);
        assert_eq!(search.skip(&probe(900, 10)), Some(log_id(900)));
        assert!(!search.can_skip());
    }

    #[test]
    fn a_probe_that_could_commit_or_confirm_leadership_is_sent() {
        let search = LogSearch::default();
        search.record(Some(log_id(500)), 5_000);
        assert_eq!(search.skip(&probe(990, 10)), None);
        assert_eq!(search.skip(&probe(750, 0)), None);
    }

    #[test]
    fn only_a_slow_link_pauses_between_probes() {
        let search = LogSearch::default();
        for (took_ms, pause_ms) in [(31, None), (64, Some(2)), (900, Some(10)), (2, None)] {
            search.record_duration(Duration::from_millis(took_ms));
            assert_eq!(*search.pause.lock(), pause_ms.map(Duration::from_millis));
        }
    }

    #[test]
    fn nothing_is_skipped_for_an_earlier_release_or_after_a_failure() {
        let search = LogSearch::default();
        search.record(None, 0);
        assert!(!search.can_skip());
        search.record(Some(log_id(500)), 900);
        search.reset();
        assert_eq!(search.skip(&probe(750, 10)), None);
    }
}
