//! The bounds of one shard's log, as found on disk at startup.
//!
//! An earlier version could delete the first retained entry together with a table file of purged
//! entries, which leaves a gap at the start of the log. **Such a log is accepted only if the saved
//! state covers every missing entry.** The missing entries then count as purged, and nothing is
//! lost.

use super::tail::later;
use crate::model::ids::ShardId;
use crate::storage::db::LogDb;
use crate::storage::error::StoreError;
use crate::storage::type_config::LogId;

/// Bytes of log entries per read.
const CHUNK_BYTES: usize = 4 << 20;

/// The bounds of a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    /// The last purged entry.
    pub(crate) purged: Option<LogId>,
    /// The last entry, or the last purged entry if the log is empty.
    pub(crate) last: Option<LogId>,
}

impl Ends {
    /// Reads the bounds for a shard whose saved state ends at `applied`.
    ///
    /// # Errors
    /// [`StoreError::LostEntry`] if the log starts later than it must.
    pub(crate) fn read(
        db: &LogDb,
        shard: ShardId,
        applied: Option<LogId>,
    ) -> Result<Self, StoreError> {
        let purged = db.purged(shard)?;
        let last = db.last_entry(shard)?.map(|entry| entry.log_id);
        let mut ends = Self {
            purged,
            last: later(last, purged),
        };
        while ends.last != ends.purged {
            let first = ends.first();
            let found = db.first_entry(shard, first)?.map(|entry| entry.log_id);
            if found.is_some_and(|found| found.index == first) {
                break;
            }
            let purged_upto = found
                .zip(applied)
                .and_then(|(found, applied)| purge_point_after_gap(found, applied));
            if purged_upto.is_none() {
                return Err(StoreError::LostEntry {
                    path: db.path().to_owned(),
                    shard,
                    index: first,
                });
            }
            ends.purged = purged_upto;
        }
        Ok(ends)
    }

    /// Returns the index of the first entry, or of the next entry if the log is empty.
    pub(crate) fn first(&self) -> u64 {
        self.purged
            .map_or(0, |purged| purged.index.saturating_add(1))
    }

    /// Reads every entry from `start` on that the log must contain, and returns the first and last
    /// index, unless there is no such entry. The last index is known, so any gap is detected.
    pub(crate) fn read_entries(
        &self,
        db: &LogDb,
        shard: ShardId,
        start: u64,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        let first = self.first().max(start);
        let last = self.last.map(|last| last.index);
        let Some(last) = last.filter(|last| *last >= first) else {
            return Ok(None);
        };
        let mut next = first;
        while next <= last {
            let chunk = db.entries(shard, next, last.saturating_add(1), CHUNK_BYTES)?;
            let Some(read) = chunk.last() else {
                return Err(StoreError::LostEntry {
                    path: db.path().to_owned(),
                    shard,
                    index: next,
                });
            };
            next = read.log_id.index.saturating_add(1);
        }
        Ok(Some((first, last)))
    }
}

/// Returns the entry up to which a log that starts at `found` counts as purged, or `None` if the
/// state, which ends at `applied`, does not cover the gap.
fn purge_point_after_gap(found: LogId, applied: LogId) -> Option<LogId> {
    if applied.index >= found.index {
        // Use the id of this entry: the term of a missing one is unknown.
        return Some(found);
    }
    // Following entries with an older term were superseded by an installed snapshot.
    let follows = found.index == applied.index.saturating_add(1)
        && found.leader_id.term >= applied.leader_id.term;
    follows.then_some(applied)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::model::ids::NodeId;
    use crate::storage::db::{self, LogBatch, Owner, StorageSizes};
    use crate::storage::entry::encode_entry;
    use crate::storage::type_config::{Entry, LeaderId};

    const SHARD: ShardId = ShardId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            leader_id: LeaderId::new(term, 1),
            index,
        }
    }

    /// Returns the bounds of a log that was purged up to entry 4 and has only these entries of term
    /// 2. `Err` holds the missing entry.
    fn ends(entries: &[u64], applied: Option<LogId>) -> Result<(u64, u64), u64> {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 3,
        };
        let (db, _) = db::open(directory.path(), StorageSizes::new(1 << 20), &owner).unwrap();
        let mut batch = LogBatch::default();
        batch.purge(SHARD, &id(1, 4));
        let mut put = |shard, index| {
            let (log_id, payload) = (id(2, index), EntryPayload::Blank);
            batch.put_entry(shard, index, &encode_entry(&Entry { log_id, payload }));
        };
        entries.iter().for_each(|index| put(SHARD, *index));
        // The neighboring shards have every entry.
        for index in 0..9 {
            put(ShardId(0), index);
            put(ShardId(2), index);
        }
        db.write_synced(batch).unwrap();
        match Ends::read(&db, SHARD, applied) {
            Ok(ends) => Ok((ends.purged.unwrap().index, ends.last.unwrap().index)),
            Err(StoreError::LostEntry { index, .. }) => Err(index),
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn a_hole_at_the_beginning_is_accepted_only_if_the_state_covers_it() {
        let whole = [5, 6, 7, 8];
        assert_eq!(ends(&whole, None), Ok((4, 8)));
        assert_eq!(ends(&whole, Some(id(2, 7))), Ok((4, 8)));
        assert_eq!(ends(&[], Some(id(1, 4))), Ok((4, 4)));

        let first_missing = [6, 7, 8];
        assert_eq!(ends(&first_missing, None), Err(5));
        assert_eq!(ends(&first_missing, Some(id(1, 4))), Err(5));
        assert_eq!(ends(&first_missing, Some(id(2, 5))), Ok((5, 8)));
        assert_eq!(ends(&first_missing, Some(id(2, 6))), Ok((6, 8)));
        assert_eq!(ends(&first_missing, Some(id(2, 8))), Ok((6, 8)));

        let two_missing = [7, 8];
        assert_eq!(ends(&two_missing, Some(id(2, 5))), Err(5));
        assert_eq!(ends(&two_missing, Some(id(2, 6))), Ok((6, 8)));
    }

    #[test]
    fn each_hole_must_be_covered() {
        assert_eq!(ends(&[6, 8], Some(id(2, 6))), Err(7));
        assert_eq!(ends(&[6, 8], Some(id(2, 8))), Ok((8, 8)));
    }

    #[test]
    fn entries_that_an_installed_snapshot_has_made_void_do_not_follow_it() {
        assert_eq!(ends(&[6, 7], Some(id(3, 5))), Err(5));
    }
}
