//! Spreads leadership over the nodes: each shard has a preferred leader, and another leader hands
//! over.
//!
//! The preferred leader of shard `s` is the `s mod n`-th of its `n` voters. A hand-over costs a few
//! milliseconds without a leader, so it waits until the other node has answered heartbeats, held
//! the whole log and applied nearly all of it for some seconds: a node that has just restarted
//! replays first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::metrics::RaftMetrics;
use openraft::{Instant as _, ServerState};

use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::raft::shard::Shard;
use crate::raft::shards::Shards;
use crate::replica::TableHash;
use crate::storage::type_config::TypeConfig;
use crate::transport::connections::Connections;

/// How long the preferred leader must have been fit.
const STABLE_FOR: Duration = Duration::from_secs(3);
/// After a hand-over, before the next one of the same shard.
const PAUSE: Duration = Duration::from_secs(10);
/// How recently it must have answered a heartbeat, at least; five heartbeats where those are rare.
pub(crate) const HEARD_WITHIN: Duration = Duration::from_millis(500);
/// How many entries it may lack, or have yet to apply.
pub(crate) const LAG_MAX: u64 = 256;

/// The leader that a shard should have among its voters.
#[must_use]
pub fn preferred_leader(shard: ShardId, voters: &BTreeSet<u64>) -> Option<u64> {
    // By node: a log that took the place of another one leads the same shards.
    let by_node: BTreeMap<NodeId, u64> = voters
        .iter()
        .map(|id| (ReplicaId(*id).node(), *id))
        .collect();
    let place = usize::from(shard.0).checked_rem(by_node.len())?;
    by_node.into_values().nth(place)
}

/// Watches the shards that this node leads and hands over those that it should not.
pub(crate) struct Balance {
    heard_within: Duration,
    candidates: BTreeMap<ShardId, Candidate>,
}

struct Candidate {
    node: u64,
    fit_since: Instant,
    not_before: Instant,
}

impl Balance {
    /// `heartbeat`: how often leaders send one.
    pub(crate) fn new(heartbeat: Duration) -> Self {
        Self {
            heard_within: HEARD_WITHIN.max(heartbeat.saturating_mul(5)),
            candidates: BTreeMap::new(),
        }
    }

    /// Looks at one shard; called about once a second.
    pub(crate) async fn check(&mut self, shard: &Shard, shards: &Shards) {
        let metrics = shard.metrics();
        let preferred =
            fit_preferred_leader(shard.id(), &metrics, &shards.connections, self.heard_within);
        let Some(node) = preferred.filter(|node| shards.may_lead(*node)) else {
            if let Some(candidate) = self.candidates.get_mut(&shard.id()) {
                candidate.fit_since = Instant::now();
            }
            return;
        };
        let now = Instant::now();
        let candidate = self.candidates.entry(shard.id()).or_insert(Candidate {
            node,
            fit_since: now,
            not_before: now,
        });
        if candidate.node != node {
            (candidate.node, candidate.fit_since) = (node, now);
        }
        if now.duration_since(candidate.fit_since) < STABLE_FOR || now < candidate.not_before {
            return;
        }
        candidate.not_before = now + PAUSE;
        tracing::info!(
            shard = shard.id().0,
            to = %ReplicaId(node).node(),
            "handing the leadership to the preferred node"
        );
        if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
            tracing::debug!(shard = shard.id().0, %error, "no hand-over");
        }
    }
}

/// The preferred leader, if this node leads instead of it and it could take over now.
fn fit_preferred_leader(
    shard: ShardId,
    metrics: &RaftMetrics<TypeConfig>,
    connections: &Connections,
    heard_within: Duration,
) -> Option<u64> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    let voters = metrics.membership_config.membership().voter_ids().collect();
    let preferred = preferred_leader(shard, &voters).filter(|node| *node != metrics.id)?;

    let heard = metrics.heartbeat.as_ref()?.get(&preferred)?.as_ref()?;
    let matching = metrics
        .replication
        .as_ref()?
        .get(&preferred)?
        .as_ref()?
        .index;
    let committed = metrics.local_committed.as_ref()?.index;
    let applied_here = metrics.last_applied.as_ref()?.index;
    let applied_there = connections.applied(preferred, shard)?;
    let fit = heard.elapsed() <= heard_within
        && metrics.last_log_index?.saturating_sub(matching) <= LAG_MAX
        && committed.saturating_sub(applied_here) <= LAG_MAX
        && committed.saturating_sub(applied_there) <= LAG_MAX;
    fit.then_some(preferred)
}

/// How long a follower may take to take over at a planned stop.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// One shard as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// Number of the shard described here.
    pub shard: ShardId,
    /// The shard's current Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The leader that it should have.
    pub preferred_leader: Option<NodeId>,
    /// The nodes whose votes count.
    pub voters: Vec<NodeId>,
    /// Index of the last entry applied here.
    pub applied_index: u64,
    /// Index of the last entry known here to be committed.
    pub commit_index: u64,
    /// Index of the first entry that the log still has.
    pub first_log_index: u64,
    /// On the leader: how many entries each follower lacks.
    pub lag_entries: BTreeMap<NodeId, u64>,
    /// What this node's tables were when the replicas were last compared.
    pub compared: Option<TableHash>,
}

/// Why a leadership was not handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can hand over its leadership, and this node does not lead.
    #[error("this node does not lead the shard")]
    NotLeader,
    /// Only a voter can lead.
    #[error("node {0} has no vote in the shard")]
    NotVoter(NodeId),
    /// The other node did not take over in time; it may be down or lag behind.
    #[error("node {0} did not take the leadership over in time")]
    NotTaken(NodeId),
    /// The Raft group has stopped.
    #[error("the shard has stopped on this node")]
    Stopped,
}

impl Shard {
    /// What an operator wants to know of the shard.
    #[must_use]
    pub fn status(&self) -> ShardStatus {
        let metrics = self.metrics();
        let node = |id: u64| ReplicaId(id).node();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let last = metrics.last_log_index.unwrap_or(0);
        let followers = metrics.replication.unwrap_or_default().into_iter();
        let lag_entries = followers
            .filter(|(id, _)| *id != metrics.id)
            .map(|(id, matching)| {
                let matching = matching.map_or(0, |log_id| log_id.index);
                (node(id), last.saturating_sub(matching))
            })
            .collect();
        ShardStatus {
            shard: self.id(),
            term: self.term(),
            leader: self.leader(),
            preferred_leader: preferred_leader(self.id(), &voters).map(node),
            voters: voters
                .into_iter()
                .map(node)
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect(),
            applied_index: self.applied_index(),
            commit_index: self.commit_index(),
            first_log_index: self.first_log_index(),
            lag_entries,
            compared: self.replica().table_hash(),
        }
    }

    /// As the leader: hands the leadership to a voter, and waits until it has taken over.
    ///
    /// # Errors
    /// See [`TransferError`]; the shard may be without a leader for a moment.
    pub async fn transfer_to(&self, to: NodeId) -> Result<(), TransferError> {
        let metrics = self.metrics();
        if metrics.state != ServerState::Leader {
            return Err(TransferError::NotLeader);
        }
        let voters = metrics.membership_config.membership().voter_ids();
        let id = voters.filter(|id| ReplicaId(*id).node() == to).max();
        let Some(id) = id else {
            return Err(TransferError::NotVoter(to));
        };
        if id == metrics.id {
            return Ok(());
        }
        let mut leader = self.leader_watch();
        if let Err(error) = self.raft().trigger().transfer_leader(id).await {
            tracing::debug!(shard = self.id().0, %to, %error, "no hand-over");
            return Err(TransferError::Stopped);
        }
        let taken = leader.wait_for(|leader| *leader == Some(to));
        match tokio::time::timeout(HAND_OVER_TIMEOUT, taken).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(TransferError::Stopped),
            Err(_) => Err(TransferError::NotTaken(to)),
        }
    }
}

impl Shards {
    /// Hands every shard that this node leads to its most caught-up voter, before a planned stop
    /// (DESIGN section 8), and lets nobody hand one to this node any more. A shard that nobody can
    /// take keeps its leader.
    pub async fn hand_over(&self) {
        self.declines_leadership.store(true, Ordering::Relaxed);
        let all = self.iter().map(|shard| hand_over(shard, self));
        futures::future::join_all(all).await;
    }

    /// After [`hand_over`](Self::hand_over): this node may lead again.
    pub fn accept_leadership(&self) {
        self.declines_leadership.store(false, Ordering::Relaxed);
    }

    pub(crate) fn declines_leadership(&self) -> bool {
        self.declines_leadership.load(Ordering::Relaxed) || !self.may_lead(self.own().0)
    }

    /// No leadership is handed to these nodes from now on: a majority that serves without them
    /// cannot reach them, or they cannot reach it.
    pub fn set_unfit_to_lead(&self, nodes: BTreeSet<NodeId>) {
        *self.unfit_to_lead.lock() = nodes;
    }

    pub(crate) fn may_lead(&self, replica: u64) -> bool {
        let unfit = self.unfit_to_lead.lock();
        !unfit.contains(&ReplicaId(replica).node())
    }

    /// Starts to hand every shard that this node leads to a fit voter that it reaches, without
    /// waiting for the outcome: this node may be unable to learn it. Once asked, openraft stops its
    /// heartbeats, so the others elect a leader even if the request is lost.
    pub async fn step_down(&self) {
        let heard_within = HEARD_WITHIN.max(self.heartbeat().saturating_mul(5));
        for shard in self.iter().filter(|shard| shard.is_leader()) {
            let metrics = shard.metrics();
            let is_fit = |node| {
                let heard = metrics.heartbeat.as_ref().and_then(|all| *all.get(&node)?);
                self.may_lead(node) && heard.is_some_and(|at| at.elapsed() <= heard_within)
            };
            let Some(node) = successor(&metrics, is_fit).filter(|node| is_fit(*node)) else {
                continue;
            };
            tracing::warn!(shard = shard.id().0, to = %ReplicaId(node).node(), "transferring the leadership to the majority");
            if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
                tracing::debug!(shard = shard.id().0, %error, "no leadership transfer");
            }
        }
    }
}

/// The voter that is to lead instead of this node: one that accepts it, if there is one, and among
/// those the one with the longest log. openraft would let a learner lead, too, whose log may end
/// anywhere.
fn successor(metrics: &RaftMetrics<TypeConfig>, accepts: impl Fn(u64) -> bool) -> Option<u64> {
    let membership = metrics.membership_config.membership();
    let voters = membership.voter_ids().filter(|node| *node != metrics.id);
    let matching = |node: &u64| -> Option<u64> {
        let matching = metrics.replication.as_ref()?.get(node)?.as_ref()?;
        Some(matching.index)
    };
    voters.max_by_key(|node| (accepts(*node), matching(node)))
}

async fn hand_over(shard: &Shard, shards: &Shards) {
    let metrics = shard.metrics();
    if metrics.state != ServerState::Leader {
        return;
    }
    let accepts =
        |node| shards.may_lead(node) && shards.connections.applied(node, shard.id()).is_some();
    let Some(node) = successor(&metrics, accepts) else {
        return;
    };
    let mut leader = shard.leader_watch();
    if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
        tracing::warn!(shard = shard.id().0, to = %ReplicaId(node).node(), %error, "the leadership was not handed over");
        return;
    }
    let own = shard.own().node();
    let other = leader.wait_for(|leader| leader.is_some_and(|leader| leader != own));
    if tokio::time::timeout(HAND_OVER_TIMEOUT, other)
        .await
        .is_err()
    {
        tracing::warn!(
            shard = shard.id().0,
            to = %ReplicaId(node).node(),
            "nobody took the leadership over in time"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::vote::RaftLeaderId as _;

    use super::*;
    use crate::storage::type_config::{LeaderId, LogId, Membership, PeerAddress, StoredMembership};

    #[test]
    fn shards_are_dealt_out_in_turn() {
        let voters = BTreeSet::from([7, 2, 5]);
        let leaders: Vec<_> = (0..6)
            .filter_map(|shard| preferred_leader(ShardId(shard), &voters))
            .collect();
        assert_eq!(leaders, [2, 5, 7, 2, 5, 7]);
        assert_eq!(preferred_leader(ShardId(0), &BTreeSet::new()), None);
        // The second log of node 2.
        let later = ReplicaId::later(NodeId(2), 9).0;
        let voters = BTreeSet::from([7, later, 5]);
        assert_eq!(preferred_leader(ShardId(0), &voters), Some(later));
    }

    /// Node 1 leads; 2 and 3 vote, 4 is a learner with the longest log.
    fn metrics() -> RaftMetrics<TypeConfig> {
        let nodes: BTreeMap<u64, PeerAddress> =
            (1..=4).map(|node| (node, PeerAddress::default())).collect();
        let membership = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).unwrap();
        let matching = |node: u64, index| {
            let leader_id = LeaderId::new(1, 1);
            (node, Some(LogId { leader_id, index }))
        };
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.membership_config = Arc::new(StoredMembership::new(None, membership));
        metrics.replication = Some(BTreeMap::from([
            matching(1, 9),
            matching(2, 7),
            matching(3, 8),
            matching(4, 9),
        ]));
        metrics
    }

    #[test]
    fn only_a_voter_is_handed_the_leadership() {
        assert_eq!(successor(&metrics(), |_| true), Some(3));
        // One that is about to stop itself is the last choice.
        assert_eq!(successor(&metrics(), |node| node != 3), Some(2));
        assert_eq!(successor(&metrics(), |_| false), Some(3));
        let mut alone = metrics();
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([1])], [4]);
        alone.membership_config = Arc::new(StoredMembership::new(None, membership));
        assert_eq!(successor(&alone, |_| true), None);
    }
}
