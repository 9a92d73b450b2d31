//! Suspends the heartbeats of a leader that gets no timely responses from a quorum.
//!
//! A leader without a response to a request of the last lease rejects all writes. If its heartbeats
//! still arrive, its followers never start an election, and the shard is unavailable for as long as
//! the links are slow.
//!
//! openraft's `quorum_loss_probe_interval` suspends heartbeats as soon as the lease expires, which
//! would turn every short pause of a leader into an election.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use super::Shard;
use crate::model::ids::ReplicaId;
use crate::transport::dialer::Dialer;

/// Consecutive failed checks after which heartbeats are suspended. Checks are one lease apart, and
/// are counted instead of timed, so that a pause of this node counts only once.
const FAILURES_MAX: u32 = 3;
/// Checks for which heartbeats stay suspended: two election timeouts. They then resume, because the
/// followers may be unable to elect another leader.
const SUSPENDED_CHECKS: u32 = 4;

/// Samples per check once one has failed. Over a slow link, the lease is valid only part of the time.
const SAMPLES: u32 = 20;

impl Shard {
    /// Checks the quorum whenever this node leads, until the group or the node stops.
    pub(crate) async fn check_quorum(&self, dialer: &Dialer, stop: &CancellationToken) {
        let mut server = self.server.clone();
        loop {
            let leads = server.borrow_and_update().state == ServerState::Leader;
            self.raft.runtime_config().heartbeat(true);
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.suspend_heartbeats_while_late(dialer), if leads => {}
                changed = server.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    async fn suspend_heartbeats_while_late(&self, dialer: &Dialer) {
        // See `Timeouts` for why this is the lease.
        let lease = Duration::from_millis(self.raft.config().election_timeout_max);
        let mut failures = 0_u32;
        loop {
            let samples = if failures == 0 { 1 } else { SAMPLES };
            let mut was_confirmed = false;
            for _ in 0..samples {
                tokio::time::sleep(lease / samples).await;
                was_confirmed |= self.has_leader_confirmed(lease);
            }
            // Followers that are down elect nobody, and need heartbeats as soon as one returns.
            let is_late = !was_confirmed && self.connects_to_quorum(dialer);
            failures = if is_late {
                failures.saturating_add(1)
            } else {
                0
            };
            if failures == FAILURES_MAX {
                tracing::warn!(
                    shard = self.id.0,
                    "no quorum responds within half of cluster.election_timeout; allowing another node to lead"
                );
            }
            let is_suspended = failures % (FAILURES_MAX + SUSPENDED_CHECKS) >= FAILURES_MAX;
            self.raft.runtime_config().heartbeat(!is_suspended);
        }
    }

    /// Waits until the entries that the log has now are on disk, or the group has stopped.
    ///
    /// A follower does this before it responds to a heartbeat or on a new stream. Leaders take any
    /// response as proof that the follower can write, but openraft alone would respond to an append
    /// without entries even while the disk is stalled.
    pub(crate) async fn await_durable_log(&self) {
        let log = self.replica.log();
        let accepted = log.last_log_id().map(|last| last.index);
        let mut progress = self.raft.watch_log_progress();
        loop {
            // A new leader may have truncated the log meanwhile.
            let awaited = accepted.min(log.last_log_id().map(|last| last.index));
            if awaited.is_none_or(|index| log.is_durable(index)) {
                return;
            }
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) fn connects_to_quorum(&self, dialer: &Dialer) -> bool {
        let connects =
            |voter: &&ReplicaId| **voter == self.own || dialer.failing_for(voter.node()).is_none();
        let is_quorum = |voters: &BTreeSet<ReplicaId>| {
            2 * voters.iter().filter(connects).count() > voters.len()
        };
        self.membership().voters.iter().all(is_quorum)
    }
}
