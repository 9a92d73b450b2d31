//! Checks that the log and the state of a data directory belong together, before either is changed.
//!
//! RocksDB cannot distinguish a manifest that was truncated from one whose last write was torn. It
//! opens the older version that remains, and deletes every table that this version does not list.
//! That is harmless only if the log still has the entries that those tables held. So **the databases
//! are opened for writing only after every shard was found complete in read-only mode.**

use std::path::Path;

use crate::model::ids::ShardId;
use crate::storage::db::{self, LogDb, Owner, StateDb, StorageSizes};
use crate::storage::entry::AppliedState;
use crate::storage::error::StoreError;
use crate::storage::log_store::Ends;
use crate::storage::type_config::LogId;

/// What happens to a data directory whose state has outlived its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostLog {
    /// The node has peers, whose data replaces the state before the node participates.
    Resynchronize,
    /// The directory is rejected.
    Reject,
}

/// Opens both databases like [`db::open`], unless a shard lacks state or log entries. Blocks, and
/// reads the entries that the state does not cover.
///
/// # Errors
/// See [`StoreError`]. A directory that fails the checks keeps all of its files as they are.
pub(crate) fn open_if_complete(
    data_dir: &Path,
    budget: StorageSizes,
    owner: &Owner,
    lost_log: LostLog,
) -> Result<(LogDb, StateDb), StoreError> {
    db::open_after(data_dir, budget, owner, |log, state| {
        let may_resynchronize = lost_log == LostLog::Resynchronize;
        let Some(log) = log else {
            // The first start creates the log before the state.
            if state.is_none() || may_resynchronize {
                return Ok(());
            }
            return Err(StoreError::Damaged {
                path: data_dir.join(db::LOG_DIRECTORY),
                reason: "the Raft log is missing, although the state exists".to_owned(),
            });
        };
        if may_resynchronize && !log.has_vote(owner.shards)? {
            return Ok(());
        }
        let state_path = data_dir.join(db::STATE_DIRECTORY);
        for shard in (0..owner.shards).map(ShardId) {
            let saved = match state {
                Some(state) => state.applied(shard)?,
                None => None,
            };
            let applied = saved.as_ref().map(|saved| saved.applied);
            let ends = Ends::read(log, shard, applied)?;
            check_log(&state_path, shard, saved.as_ref(), ends)?;
            let unapplied = applied.map_or(0, |applied| applied.index.saturating_add(1));
            ends.read_entries(log, shard, unapplied)?;
        }
        Ok(())
    })
}

/// Checks that the log continues where the tables end, and does not end before them; see the
/// invariants of [`crate::replica`].
pub(crate) fn check_log(
    state_path: &Path,
    shard: ShardId,
    saved: Option<&AppliedState>,
    log: Ends,
) -> Result<(), StoreError> {
    let path = state_path.to_owned();
    let applied = saved.map(|saved| saved.applied);
    let index = |log_id: Option<LogId>| log_id.map(|log_id| log_id.index);
    if let Some(purged) = log.purged
        && index(applied) < Some(purged.index)
    {
        let purged = purged.index;
        return Err(StoreError::LostState {
            path,
            shard,
            purged,
        });
    }
    // A snapshot is installed before the log is aligned with it.
    let just_installed = saved.is_some_and(|saved| saved.installed == applied);
    if index(applied) > index(log.last) && !just_installed {
        let index = log.last.map_or(0, |last| last.index.saturating_add(1));
        return Err(StoreError::LostEntry { path, shard, index });
    }
    Ok(())
}
