//! A point-in-time view of all shards of a node, for a backup.
//!
//! An item in transit between two shards must not be missing from both. A shard drops an item once
//! the other shard has it, so the other shard's replica on this node must have applied it too.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use super::saving::PendingChanges;
use super::{Replica, State};
use crate::model::command::OutboxTarget;
use crate::model::ids::ShardId;
use crate::storage::db::{StateDb, StateView};

/// Delay before the next attempt to take a view.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long saves are blocked waiting for the local log, which normally follows the quorum within
/// milliseconds.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a consistent view of all shards is not available.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// One shard has dropped outbox items that the local replica of another has not applied yet.
    #[error("shard {behind} lags behind shard {ahead} on this node")]
    Lagging {
        /// The shard that has not applied the items.
        behind: ShardId,
        /// The shard that has dropped them.
        ahead: ShardId,
    },
    /// The applied entries did not become durable in the local log in time.
    #[error("timed out waiting for this node's disk to sync the Raft log")]
    SlowDisk,
    /// The state tables are no longer written.
    #[error("this node's storage has failed ({reason})")]
    StorageFailed {
        /// The first failure of the replica.
        reason: String,
    },
}

/// Brings the tables of all shards to the same point in time, and returns a view of them. Applying
/// entries is paused only briefly. Blocks for at most about `limit`.
///
/// # Errors
/// [`ViewError`]: why the last attempt failed.
pub(crate) fn consistent_view<'a>(
    db: &'a StateDb,
    replicas: &[Arc<Replica>],
    limit: Duration,
) -> Result<StateView<'a>, ViewError> {
    let began = Instant::now();
    loop {
        match try_view(db, replicas) {
            Ok(view) => return Ok(view),
            Err(reason) if began.elapsed() >= limit => return Err(reason),
            Err(_) => std::thread::sleep(RETRY_DELAY),
        }
    }
}

fn try_view<'a>(db: &'a StateDb, replicas: &[Arc<Replica>]) -> Result<StateView<'a>, ViewError> {
    // All code takes these locks in this order, and only this function holds two of one kind.
    let mut saving: Vec<MutexGuard<'_, Option<PendingChanges>>> =
        replicas.iter().map(|replica| replica.saving()).collect();
    write(replicas, &mut saving)?;
    {
        let mut states: Vec<MutexGuard<'_, State>> =
            replicas.iter().map(|replica| replica.state()).collect();
        if let Some((source, target)) = lagging(&states) {
            return Err(ViewError::Lagging {
                behind: target,
                ahead: source,
            });
        }
        for ((state, taken), replica) in states.iter_mut().zip(&mut saving).zip(replicas) {
            **taken = state.take_changes(&replica.lineage);
        }
    }
    write(replicas, &mut saving)?;
    Ok(db.view())
}

/// Writes the changes taken from the state machines, once they are durable in the local log.
fn write(
    replicas: &[Arc<Replica>],
    saving: &mut [MutexGuard<'_, Option<PendingChanges>>],
) -> Result<(), ViewError> {
    let began = Instant::now();
    for (replica, taken) in replicas.iter().zip(saving) {
        // Nothing may be written after a failed write: the tables would lack its changes.
        check(replica)?;
        let Some(index) = taken.as_ref().map(|taken| taken.state.applied.index) else {
            continue;
        };
        while !replica.log.is_durable(index) {
            if began.elapsed() >= DURABLE_TIMEOUT {
                return Err(ViewError::SlowDisk);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        if let Some(taken) = taken.take() {
            replica.write(taken);
        }
        check(replica)?;
    }
    Ok(())
}

fn check(replica: &Replica) -> Result<(), ViewError> {
    let failure = replica.failure();
    failure.map_or(Ok(()), |reason| {
        Err(ViewError::StorageFailed {
            reason: reason.to_owned(),
        })
    })
}

/// Finds a source shard that has dropped outbox items that the local replica of the target shard
/// does not have yet.
fn lagging(states: &[MutexGuard<'_, State>]) -> Option<(ShardId, ShardId)> {
    let shards = || (0..).map(ShardId).zip(states);
    shards().find_map(|(source, from)| {
        let mut others = shards().filter(|(target, _)| *target != source);
        let lags = others.find(|(target, to)| {
            let settled = from.machine.outbox_settled(OutboxTarget::Shard(*target));
            settled > to.machine.taken_from(source)
        });
        lags.map(|(target, _)| (source, target))
    })
}
