//! Proposes the steps that continue large fan-outs, deletions and migrations (decision 0062).
//!
//! One step is in flight at a time, so other commands wait for at most one. Steps also wait for the
//! followers, whose clients would otherwise wait for all the steps that they have not applied.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{Command, Layout, Response, ShardId};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;

/// Delay while this node cannot propose a step that is needed.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// Number of steps that a peer may not have reported yet. Its reports come with heartbeats, so this
/// must cover the steps of one heartbeat interval.
const UNREPORTED_STEPS_MAX: usize = 24;
/// A peer that lags by this many steps is no longer waited for, so that it cannot stop them.
const ABANDONED_AFTER_STEPS: usize = 64;
/// Maximum wait for peers before one step.
const PEER_TIMEOUT: Duration = Duration::from_millis(250);
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Proposes the steps of a shard while this node leads it. Runs until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>, shard: ShardId) {
    let Some(replica) = cluster.shards.shard(shard) else {
        return;
    };
    let mut needs_step = replica.steps_watch();
    let mut recent = RecentSteps::default();
    while needs_step.wait_for(|is_needed| *is_needed).await.is_ok() {
        // Without a lease, each attempt could leave an entry in the log.
        if !cluster.leads(shard) || cluster.leased().is_none() {
            sleep(RETRY_DELAY).await;
            continue;
        }
        let deadline = Instant::now() + PEER_TIMEOUT;
        while recent.must_wait_for(cluster.slowest_peer_applied(shard)) && Instant::now() < deadline
        {
            sleep(PEER_POLL_INTERVAL).await;
        }
        let responses = propose_as_leader(&cluster, shard, &[Command::Step]).await;
        if responses.first() == Some(&Response::Done) {
            recent.push(replica.applied_index());
        } else {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Writes the leader's `storage.segment_messages` and `cluster.entry_work` to the shard's log.
pub(crate) async fn log_layout(cluster: &Cluster, shard: ShardId) {
    let positive = |value| NonZeroU32::new(value).unwrap_or(NonZeroU32::MIN);
    let wanted = Layout {
        segment_messages: positive(cluster.config.storage.segment_messages),
        entry_work: positive(cluster.config.cluster.entry_work),
    };
    let is_due = cluster
        .shards
        .shard(shard)
        .is_some_and(|replica| replica.with_machine(|machine| machine.layout() != Some(wanted)));
    if !is_due {
        return;
    }
    let responses = propose_as_leader(cluster, shard, &[Command::SetLayout(wanted)]).await;
    if responses.first() == Some(&Response::Done) {
        let (segment_messages, entry_work) = (wanted.segment_messages, wanted.entry_work);
        tracing::info!(%shard, segment_messages, entry_work, "storage layout set");
    }
}

/// The log indexes of the latest steps, oldest first.
#[derive(Debug, Default)]
struct RecentSteps(VecDeque<u64>);

impl RecentSteps {
    fn push(&mut self, index: u64) {
        if self.0.len() == ABANDONED_AFTER_STEPS {
            self.0.pop_front();
        }
        self.0.push_back(index);
    }

    /// Returns whether the next step must wait for a peer that has applied up to this index.
    fn must_wait_for(&self, applied: Option<u64>) -> bool {
        let Some(applied) = applied else {
            return false;
        };
        let unreported = self.0.iter().filter(|index| **index > applied).count();
        (UNREPORTED_STEPS_MAX..ABANDONED_AFTER_STEPS).contains(&unreported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_wait_for_a_lagging_peer_but_not_for_a_stuck_one() {
        let mut recent = RecentSteps::default();
        (1..=200).for_each(|index| recent.push(index));
        let waits = |applied| recent.must_wait_for(applied);
        assert!(!waits(None));
        assert!(!waits(Some(177)));
        assert!(waits(Some(176)));
        assert!(waits(Some(137)));
        assert!(!waits(Some(136)));
        assert!(!waits(Some(0)));
    }
}
