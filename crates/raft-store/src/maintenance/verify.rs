//! Verifies everything that a stopped node has on disk, for `holdfast check`.
//!
//! The databases are opened as at startup, so a torn final write in the log is truncated; nothing
//! else is changed. Every entry, record and message body is read and decoded, and RocksDB verifies
//! the checksum of every block.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::model::ids::ShardId;
use crate::replica::{SlotTables, load_machine};
use crate::storage::db::{Live, LogDb, Owner, StateDb, StorageSizes};
use crate::storage::error::StoreError;
use crate::storage::inspection::{LostLog, check_log, open_if_complete};
use crate::storage::log_store::Ends;

/// Block cache size; each block is read only once.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// A shard that was read without errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedShard {
    /// Number of the shard that was read.
    pub shard: ShardId,
    /// Index of the last entry applied to the tables; `None` if there is none yet.
    pub applied_index: Option<u64>,
    /// Digest of the state in the tables; identical on all replicas with the same applied index.
    pub digest: u64,
    /// Number of sessions in the shard.
    pub sessions: usize,
    /// Number of rows in the tables.
    pub rows: u64,
    /// Size of all rows of the tables, in bytes.
    pub row_bytes: u64,
    /// First and last index of the log; `None` if it is empty.
    pub log: Option<(u64, u64)>,
}

/// Verifies the databases in a data directory that no process is using.
///
/// # Errors
/// The first [`StoreError`] found.
pub fn verify(data_dir: &Path, owner: &Owner) -> Result<Vec<VerifiedShard>, StoreError> {
    let budget = StorageSizes::new(CACHE_BYTES);
    let (log, state) = open_if_complete(data_dir, budget, owner, LostLog::Reject)?;
    let state = Arc::new(state);
    let shards = (0..owner.shards).map(ShardId);
    let verified = shards
        .map(|shard| verify_shard(&log, &state, shard))
        .collect();
    log.cancel_background_work();
    state.cancel_background_work();
    verified
}

fn verify_shard(
    log: &LogDb,
    state: &Arc<StateDb>,
    shard: ShardId,
) -> Result<VerifiedShard, StoreError> {
    let saved = state.applied(shard)?;
    let applied = saved.as_ref().map(|saved| saved.applied);
    let ends = Ends::read(log, shard, applied)?;
    check_log(state.path(), shard, saved.as_ref(), ends)?;
    let slot = saved.map(|saved| saved.slot);
    let tables = SlotTables::new(state, shard, slot.unwrap_or_default());
    let machine = load_machine(shard, &tables)?;
    machine
        .verify()
        .map_err(|error| tables.store_error(error))?;
    let (rows, row_bytes) = read_rows(state, shard)?;
    Ok(VerifiedShard {
        shard,
        applied_index: applied.map(|applied| applied.index),
        digest: machine
            .digest()
            .map_err(|error| tables.store_error(error))?,
        sessions: machine.session_count(),
        rows,
        row_bytes,
        log: ends.read_entries(log, shard, 0)?,
    })
}

/// Counts the rows of the live tables and their bytes.
fn read_rows(state: &StateDb, shard: ShardId) -> Result<(u64, u64), StoreError> {
    let (mut rows, mut bytes) = (0_u64, 0_u64);
    state.visit_live(shard, |live| {
        if let Live::Row(key, value) = live {
            rows = rows.saturating_add(1);
            let size = u64::try_from(key.len().saturating_add(value.len())).unwrap_or(u64::MAX);
            bytes = bytes.saturating_add(size);
        }
        ControlFlow::Continue(())
    })?;
    Ok((rows, bytes))
}
