//! The periodic work of a shard leader: copying node-down declarations, session expiry, advancing shard time,
//! raising the cluster version, lifting fences, and recording the shared subscription strategies,
//! the storage layout and the queue limits.

use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use raft_store::{BATCH_FORMAT, Command, Response, SERVING_VERSION_MIN, ShardId};

use crate::base::{clock, ticks};
use crate::cluster::proposal::propose_as_leader;
use crate::cluster::{Cluster, migration};
use crate::jobs::declarations::copy_declarations;
use crate::jobs::queue_limits::log_queue_limits;
use crate::jobs::session_expiry::expire_sessions;
use crate::jobs::steps::log_layout;
use crate::jobs::{Jobs, fences};
use crate::membership::upgrade;
use crate::metrics::CLUSTER_VERSION;

/// Interval between rounds of leader duties.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// At most this much of the time between two rounds counts as time in which this node has served.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs until the node stops. Every node counts the time that it serves and lifts fences; the duties in the
/// inner loop are only for the shards that this node currently leads.
pub(crate) async fn run(jobs: Arc<Jobs>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut polled = clock::now();
    loop {
        tick.tick().await;
        let waited = clock::now().saturating_sub(polled).min(PAUSE_MAX);
        polled = clock::now();
        // An excluded node must not write to its data directory.
        if jobs.membership.histories.is_excluded() {
            continue;
        }
        if jobs.cluster.serving().is_some() {
            (jobs.cluster.shards.iter()).for_each(|shard| shard.count_served(waited));
        }
        fences::lift(&jobs.cluster).await;
        raise_version(&jobs).await;
        for shard in (0..jobs.cluster.shards.count()).map(ShardId) {
            if jobs.cluster.leads(shard) {
                copy_declarations(&jobs.cluster, shard).await;
                expire_sessions(&jobs.cluster, shard).await;
                log_time(&jobs.cluster, shard).await;
                log_configuration(&jobs, shard).await;
            }
        }
    }
}

/// Raises the cluster version once every member has supported a newer batch format for long enough:
/// first in shard 0, then in the other shards. This enables the features of that format. An older
/// binary can no longer read the log, so a member that is down, and may return with one, blocks the
/// change.
async fn raise_version(jobs: &Jobs) {
    let due = upgrade::due_version(&jobs.membership);
    let mut lowest = BATCH_FORMAT;
    let mut of_zero = 0;
    for shard in jobs.cluster.shards.iter() {
        let known = shard.overview().cluster_version;
        lowest = lowest.min(known);
        let is_zero = shard.id() == ShardId::ZERO;
        let version = if is_zero { due } else { of_zero };
        if is_zero {
            of_zero = known;
        }
        if version > known && shard.is_leader() {
            let mut commands = vec![Command::RaiseVersion { version }];
            if is_zero {
                tracing::info!(
                    version,
                    "setting the cluster version to the newest that all members support"
                );
                commands = upgrade::raise(&jobs.cluster, version);
            }
            propose_as_leader(&jobs.cluster, shard.id(), &commands).await;
        } else if is_zero && version > known && migration::awaits_finalization(&jobs.cluster) {
            let commands = upgrade::raise(&jobs.cluster, SERVING_VERSION_MIN);
            // The next round retries after a failure.
            drop(jobs.cluster.propose_idempotent(shard.id(), &commands).await);
        }
    }
    gauge!(CLUSTER_VERSION).set(f64::from(lowest));
}

/// Advances shard time with an empty entry if the log has been idle and a deadline is pending.
/// Shard time advances only through entries. A shard without deadlines writes nothing, and neither
/// does a node without a lease: without a quorum, each attempt would leave an entry in the log.
async fn log_time(cluster: &Cluster, shard: ShardId) {
    let Some(replica) = cluster.shards.shard(shard) else {
        return;
    };
    let now = replica.leader_time();
    let is_due = replica.with_machine(|machine| machine.is_time_due(now));
    if is_due && cluster.serving().is_some() {
        propose_as_leader(cluster, shard, &[Command::Barrier]).await;
    }
}

/// Writes the parts of the leader's configuration on which all replicas must agree, where the log has others.
pub(super) async fn log_configuration(jobs: &Jobs, shard: ShardId) {
    if jobs.cluster.leased().is_none() || !migration::has_serving_version(&jobs.cluster) {
        return;
    }
    log_strategies(&jobs.cluster, shard).await;
    log_layout(&jobs.cluster, shard).await;
    log_queue_limits(jobs, shard).await;
}

/// Writes the leader's `mqtt.shared_strategy` to the shard's log. Replicas use the logged value,
/// because they must pick the same member of a shared subscription regardless of their own
/// configuration.
async fn log_strategies(cluster: &Cluster, shard: ShardId) {
    let Some(replica) = cluster.shards.shard(shard) else {
        return;
    };
    let wanted = &cluster.config.mqtt.shared_strategies;
    let change = replica.with_machine(|machine| machine.change_strategies(wanted));
    if let Some(change) = change
        && propose_as_leader(cluster, shard, &[change]).await.first() == Some(&Response::Done)
    {
        tracing::info!(%shard, strategy = %wanted, "shared subscription strategy changed");
    }
}
