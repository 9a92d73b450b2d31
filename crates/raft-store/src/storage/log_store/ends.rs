//! Where one shard's log begins and ends, as a start finds it on disk.
//!
//! An earlier version could delete the first entry that had to stay, together with a table file of
//! cut off ones. Such a log has a hole at its beginning. **It is accepted only where the saved
//! state holds every missing entry**: then the log counts as cut off there, and nothing is lost.

use super::tail::later;
use crate::model::ids::ShardId;
use crate::storage::db::LogDb;
use crate::storage::error::StoreError;
use crate::storage::type_config::LogId;

/// The ends of a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    /// The last entry that was cut off.
    pub(crate) purged: Option<LogId>,
    /// The last entry; without entries, the last one that was cut off.
    pub(crate) last: Option<LogId>,
}

impl Ends {
    /// Reads them for a shard whose saved state reaches up to `applied`.
    ///
    /// # Errors
    /// [`StoreError::LostEntry`] when the log begins later than it must.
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
            let cut = found
                .zip(applied)
                .and_then(|(found, applied)| cut_behind_hole(found, applied));
            if cut.is_none() {
                return Err(StoreError::LostEntry {
                    path: db.path().to_owned(),
                    shard,
                    index: first,
                });
            }
            ends.purged = cut;
        }
        Ok(ends)
    }

    /// Index of the first entry; of the next one when there is none.
    pub(crate) fn first(&self) -> u64 {
        self.purged
            .map_or(0, |purged| purged.index.saturating_add(1))
    }
}

/// The entry up to which a log counts as cut off that has nothing before `found`; `None` if the
/// state, which reaches up to `applied`, lacks something of that.
fn cut_behind_hole(found: LogId, applied: LogId) -> Option<LogId> {
    if applied.index >= found.index {
        // Its own entry tells the term: that of a missing one is not known.
        return Some(found);
    }
    // Older terms behind it are what an installed snapshot has made void.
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
    use crate::storage::db::{self, Budget, LogBatch, Owner};
    use crate::storage::entry::encode_entry;
    use crate::storage::type_config::{Entry, LeaderId};

    const SHARD: ShardId = ShardId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            leader_id: LeaderId::new(term, 1),
            index,
        }
    }

    /// The ends of a log that was cut off up to entry 4 and has only these entries of term 2.
    /// `Err`: the entry that is missed.
    fn ends(entries: &[u64], applied: Option<LogId>) -> Result<(u64, u64), u64> {
        let folder = tempfile::tempdir().unwrap();
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 3,
        };
        let (db, _) = db::open(folder.path(), Budget::new(1 << 20), &owner).unwrap();
        let mut batch = LogBatch::default();
        batch.purge(SHARD, &id(1, 4));
        let mut put = |shard, index| {
            let (log_id, payload) = (id(2, index), EntryPayload::Blank);
            batch.put_entry(shard, index, &encode_entry(&Entry { log_id, payload }));
        };
        entries.iter().for_each(|index| put(SHARD, *index));
        // The neighbours have them all.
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
