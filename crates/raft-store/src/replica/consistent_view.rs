//! All shards of a node as of one moment, for a backup.
//!
//! What is on its way from one shard to another must not be missing in both: a shard drops an item once
//! the other one has it, so the other one must be as far on this node, too.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use super::saving::Taken;
use super::{Replica, State};
use crate::model::command::OutboxTarget;
use crate::model::ids::ShardId;
use crate::storage::db::{Moment, StateDb};

/// How long to wait before the shards are looked at again.
const PAUSE: Duration = Duration::from_millis(20);
/// How long saves are held up for this node's own log: it gets what a quorum has within milliseconds.
const DURABLE_WITHIN: Duration = Duration::from_secs(1);

/// Brings the tables of all shards to the same moment, and returns them as they are then. Entries are
/// applied on meanwhile, but for an instant. Blocks, at most for about `limit`.
///
/// # Errors
/// Why there was no such moment, for people.
pub(crate) fn at_one_moment<'a>(
    db: &'a StateDb,
    replicas: &[Arc<Replica>],
    limit: Duration,
) -> Result<Moment<'a>, String> {
    let began = Instant::now();
    loop {
        match look(db, replicas) {
            Ok(moment) => return Ok(moment),
            Err(reason) if began.elapsed() >= limit => return Err(reason),
            Err(_) => std::thread::sleep(PAUSE),
        }
    }
}

fn look<'a>(db: &'a StateDb, replicas: &[Arc<Replica>]) -> Result<Moment<'a>, String> {
    // Everybody takes these locks in this order, and nobody two of one kind but here.
    let mut saving: Vec<MutexGuard<'_, Option<Taken>>> =
        replicas.iter().map(|replica| replica.saving()).collect();
    write(replicas, &mut saving)?;
    {
        let mut states: Vec<MutexGuard<'_, State>> =
            replicas.iter().map(|replica| replica.state()).collect();
        if let Some((source, target)) = lagging(&states) {
            return Err(format!(
                "on this node shard {target} lags behind shard {source}"
            ));
        }
        for ((state, taken), replica) in states.iter_mut().zip(&mut saving).zip(replicas) {
            **taken = state.take_changes(&replica.lineage);
        }
    }
    write(replicas, &mut saving)?;
    Ok(db.moment())
}

/// Writes what was taken from the machines, once this node's own log has it.
fn write(
    replicas: &[Arc<Replica>],
    saving: &mut [MutexGuard<'_, Option<Taken>>],
) -> Result<(), String> {
    let began = Instant::now();
    for (replica, taken) in replicas.iter().zip(saving) {
        // After a failed write nothing may be written: the tables would lack what that one had.
        check(replica)?;
        let Some(index) = taken.as_ref().map(|taken| taken.state.applied.index) else {
            continue;
        };
        while !replica.log.is_durable(index) {
            if began.elapsed() >= DURABLE_WITHIN {
                return Err("the disk of this node is slow".to_owned());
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

fn check(replica: &Replica) -> Result<(), String> {
    let failure = replica.failure();
    failure.map_or(Ok(()), |reason| {
        Err(format!("this node's disk has failed: {reason}"))
    })
}

/// A shard that has dropped what another one, here, does not have yet.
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
