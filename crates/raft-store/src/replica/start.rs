//! Replica startup: loads the state from the tables, and determines which log entries to replay.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::tables::SlotTables;
use crate::machine::Machine;
use crate::model::ids::ShardId;
use crate::storage::db::StateDb;
use crate::storage::error::StoreError;
use crate::storage::log_store::LogStore;
use crate::storage::type_config::LogId;

/// The log entries that were not in the tables at startup.
pub(super) struct Replay {
    pub(super) last: u64,
    pub(super) entries: u64,
    pub(super) began: Instant,
}

/// Builds a state machine from its tables. Blocks; O(sessions and retained messages).
pub(crate) fn load_machine(
    shard: ShardId,
    tables: &Arc<SlotTables>,
) -> Result<Machine, StoreError> {
    Machine::load(shard, &tables.as_tables()).map_err(|error| tables.store_error(error))
}

/// Reads and checks every row of a shard. Blocks; O(size of the state).
pub(super) fn verify(
    db: &StateDb,
    shard: ShardId,
    machine: &Machine,
    tables: &SlotTables,
) -> Result<(), StoreError> {
    tracing::warn!(shard = shard.0, "verifying the state after a failed read");
    db.visit_live(shard, |_| ControlFlow::Continue(()))?;
    machine.verify().map_err(|error| tables.store_error(error))
}

pub(super) fn replay_of(applied: Option<LogId>, log: &LogStore) -> Option<Replay> {
    let last = log.last_log_id()?.index;
    let next = applied.map_or(0, |applied| applied.index.saturating_add(1));
    (last >= next).then(|| Replay {
        last,
        entries: last.saturating_add(1).saturating_sub(next),
        began: Instant::now(),
    })
}

pub(super) fn log_load(
    shard: ShardId,
    (keys, bytes): (u64, u64),
    took: Duration,
    applied: Option<LogId>,
    replay: Option<&Replay>,
) {
    tracing::info!(
        shard = shard.0,
        keys,
        bytes,
        milliseconds = took.as_millis(),
        applied = applied.map(|applied| applied.index),
        entries_to_replay = replay.map_or(0, |replay| replay.entries),
        "loaded the state"
    );
}

/// Logs a message once every entry that was in the log at startup is applied.
pub(super) fn log_replay_end(shard: ShardId, replay: &mut Option<Replay>, applied: u64) {
    if let Some(replay) = replay.take_if(|replay| applied >= replay.last) {
        tracing::info!(
            shard = shard.0,
            entries = replay.entries,
            milliseconds = replay.began.elapsed().as_millis(),
            "replayed the log"
        );
    }
}
