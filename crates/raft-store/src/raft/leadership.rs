//! Balances leadership across the nodes: each shard has a preferred leader, to which any other
//! leader transfers leadership.
//!
//! The preferred leader of shard `s` is voter number `s mod n` of its `n` voters. A transfer leaves
//! the shard without a leader for a few milliseconds, so it waits until the target has been
//! responding to heartbeats, and has stored and applied nearly the whole log, for a few seconds. A
//! node that has just restarted replays its log first.
//!
//! A *reluctant* node, which is slow or unsteady, declines these transfers, and gives its shards to
//! any eligible voter. A leader that an operator has chosen keeps its shard, unless it becomes
//! reluctant afterward (decision 0068).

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

/// How long the preferred leader must have been eligible.
const STABLE_PERIOD: Duration = Duration::from_secs(3);
/// Minimum time between two transfers of the same shard.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(10);
/// Maximum number of entries that a peer may be missing, or have yet to apply.
pub(crate) const LAG_MAX: u64 = 256;

/// Returns the maximum age of the last heartbeat response of a peer that counts as responding.
pub(crate) fn heartbeat_age_max(heartbeat: Duration) -> Duration {
    Duration::from_millis(500).max(heartbeat.saturating_mul(5))
}

/// Returns the voter that should lead a shard.
#[must_use]
pub fn preferred_leader(shard: ShardId, voters: &BTreeSet<u64>) -> Option<u64> {
    // Order by node, so that a replacement log leads the same shards.
    let by_node: BTreeMap<NodeId, u64> = voters
        .iter()
        .map(|id| (ReplicaId(*id).node(), *id))
        .collect();
    let position = usize::from(shard.0).checked_rem(by_node.len())?;
    by_node.into_values().nth(position)
}

/// Transfers the shards that this node leads to their preferred leaders.
pub(crate) struct LeaderBalancer {
    heartbeat_age_max: Duration,
    candidates: BTreeMap<ShardId, Candidate>,
    /// For each shard, the last pinned term in which this node was not reluctant.
    willing_in: BTreeMap<ShardId, u64>,
}

struct Candidate {
    node: u64,
    eligible_since: Instant,
    not_before: Instant,
}

impl LeaderBalancer {
    /// Creates a balancer; `heartbeat` is the leaders' heartbeat interval.
    pub(crate) fn new(heartbeat: Duration) -> Self {
        Self {
            heartbeat_age_max: heartbeat_age_max(heartbeat),
            candidates: BTreeMap::new(),
            willing_in: BTreeMap::new(),
        }
    }

    /// Checks one shard; called about once a second.
    pub(crate) async fn check(&mut self, shard: &Shard, shards: &Shards) {
        let metrics = shard.metrics();
        let is_eligible = |node: &u64| {
            let age_max = self.heartbeat_age_max;
            let could_lead = could_lead(*node, shard.id(), &metrics, &shards.connections, age_max);
            shards.may_lead(*node) && could_lead == Some(true)
        };
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let is_reluctant = shards.is_reluctant.load(Ordering::Relaxed);
        let others = voters.iter().copied().filter(|_| is_reluctant);
        let mut successors = preferred_leader(shard.id(), &voters)
            .into_iter()
            .chain(others);
        let successor = successors.find(is_eligible);
        let term = metrics.current_term;
        let is_pinned = shard.pin.is_pinned(term);
        if is_pinned && !is_reluctant {
            self.willing_in.insert(shard.id(), term);
        }
        let has_worsened = is_reluctant && self.willing_in.get(&shard.id()) == Some(&term);
        let Some(node) = successor.filter(|_| !is_pinned || has_worsened) else {
            if let Some(candidate) = self.candidates.get_mut(&shard.id()) {
                candidate.eligible_since = Instant::now();
            }
            return;
        };
        let now = Instant::now();
        let candidate = self.candidates.entry(shard.id()).or_insert(Candidate {
            node,
            eligible_since: now,
            not_before: now,
        });
        if candidate.node != node {
            (candidate.node, candidate.eligible_since) = (node, now);
        }
        if now.duration_since(candidate.eligible_since) < STABLE_PERIOD
            || now < candidate.not_before
        {
            return;
        }
        candidate.not_before = now + TRANSFER_COOLDOWN;
        tracing::info!(
            shard = shard.id().0,
            to = %ReplicaId(node).node(),
            is_reluctant,
            "transferring leadership to the preferred node"
        );
        if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
            tracing::debug!(shard = shard.id().0, %error, "failed to start leadership transfer");
        }
    }
}

/// Returns whether a voter could take over from this node now; `None` if this node knows too little
/// of it, or does not lead.
fn could_lead(
    node: u64,
    shard: ShardId,
    metrics: &RaftMetrics<TypeConfig>,
    connections: &Connections,
    heartbeat_age_max: Duration,
) -> Option<bool> {
    if metrics.state != ServerState::Leader || node == metrics.id {
        return None;
    }
    let heard = metrics.heartbeat.as_ref()?.get(&node)?.as_ref()?;
    let matching = metrics.replication.as_ref()?.get(&node)?.as_ref()?.index;
    let committed = metrics.local_committed.as_ref()?.index;
    let applied_here = metrics.last_applied.as_ref()?.index;
    // Acknowledged entries also count as `heard`, but a node whose heartbeats time out cannot lead.
    let applied_there = connections.applied(node, shard, heartbeat_age_max)?;
    let is_eligible = heard.elapsed() <= heartbeat_age_max
        && metrics.last_log_index?.saturating_sub(matching) <= LAG_MAX
        && committed.saturating_sub(applied_here) <= LAG_MAX
        && committed.saturating_sub(applied_there) <= LAG_MAX;
    Some(is_eligible)
}

/// How long a follower may take to assume leadership in a transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// One shard as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// Number of the shard described here.
    pub shard: ShardId,
    /// The shard's current Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// The node that should lead the shard.
    pub preferred_leader: Option<NodeId>,
    /// The nodes whose votes count.
    pub voters: Vec<NodeId>,
    /// Index of the last entry applied here.
    pub applied_index: u64,
    /// Index of the last entry known here to be committed.
    pub commit_index: u64,
    /// Index of the first entry that is still in the log.
    pub first_log_index: u64,
    /// On the leader, the number of entries by which each follower lags.
    pub lag_entries: BTreeMap<NodeId, u64>,
    /// The hash of this node's tables when the replicas were last compared.
    pub compared: Option<TableHash>,
}

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader, so it cannot transfer leadership.
    #[error("this node is not the leader of the shard")]
    NotLeader,
    /// Only a voter can lead.
    #[error("node {0} is not a voter in the shard")]
    NotVoter(NodeId),
    /// The target did not take over in time; it may be down or lagging.
    #[error(
        "node {0} did not take over leadership in time: check that it is running and caught up"
    )]
    NotTaken(NodeId),
    /// The Raft group has stopped.
    #[error("the shard has stopped on this node")]
    Stopped,
}

impl Shard {
    /// Returns the status of the shard, for operators.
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

    /// Transfers leadership from this node to a voter, and waits until it has taken over. That
    /// voter then keeps the shard until it stops, fails or becomes reluctant.
    ///
    /// # Errors
    /// See [`TransferError`]; the shard may briefly be without a leader.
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
            self.pin.pin(metrics.current_term);
            return Ok(());
        }
        self.pin.request(metrics.current_term);
        let mut leader = self.leader_watch();
        if let Err(error) = self.raft().trigger().transfer_leader(id).await {
            tracing::debug!(
                shard = self.id().0,
                %to,
                %error,
                "failed to start leadership transfer"
            );
            return Err(TransferError::Stopped);
        }
        let taken = leader.wait_for(|leader| *leader == Some(to));
        match tokio::time::timeout(TRANSFER_TIMEOUT, taken).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(TransferError::Stopped),
            Err(_) => Err(TransferError::NotTaken(to)),
        }
    }
}

impl Shards {
    /// Transfers every shard that this node leads to its most caught-up voter, before a planned
    /// stop (DESIGN section 8), and declines further transfers to this node. A shard without an
    /// available successor keeps its leader.
    pub async fn hand_over(&self) {
        self.declines_leadership.store(true, Ordering::Relaxed);
        let all = self.iter().map(|shard| hand_over(shard, self));
        futures::future::join_all(all).await;
    }

    /// Allows this node to lead again after [`hand_over`](Self::hand_over).
    pub fn accept_leadership(&self) {
        self.declines_leadership.store(false, Ordering::Relaxed);
    }

    pub(crate) fn declines_leadership(&self) -> bool {
        self.declines_leadership.load(Ordering::Relaxed)
            || self.is_reluctant.load(Ordering::Relaxed)
            || self.has_lapsed.load(Ordering::Relaxed)
            || !self.may_lead(self.own().0)
    }

    /// Sets whether this node should lead only while no other node can.
    pub fn set_reluctant(&self, is_reluctant: bool) {
        self.is_reluctant.store(is_reluctant, Ordering::Relaxed);
    }

    /// Sets whether this node should keep the shards that it leads, but get no others.
    pub fn set_lapsed(&self, has_lapsed: bool) {
        self.has_lapsed.store(has_lapsed, Ordering::Relaxed);
    }

    /// Excludes these nodes from leadership transfers, because they are partitioned, in either
    /// direction, from a majority that serves without them.
    pub fn set_unfit_to_lead(&self, nodes: BTreeSet<NodeId>) {
        *self.unfit_to_lead.lock() = nodes;
    }

    pub(crate) fn may_lead(&self, replica: u64) -> bool {
        let unfit = self.unfit_to_lead.lock();
        !unfit.contains(&ReplicaId(replica).node())
    }

    /// Starts transferring every shard that this node leads to an eligible, reachable voter. Does
    /// not wait for the outcome, which this node may be unable to learn. openraft stops its
    /// heartbeats once a transfer is requested, so the others elect a leader even if the request is
    /// lost.
    pub async fn step_down(&self) {
        let heartbeat_age_max = heartbeat_age_max(self.heartbeat());
        for shard in self.iter().filter(|shard| shard.is_leader()) {
            let metrics = shard.metrics();
            let is_eligible = |node| {
                let heard = metrics.heartbeat.as_ref().and_then(|all| *all.get(&node)?);
                self.may_lead(node) && heard.is_some_and(|at| at.elapsed() <= heartbeat_age_max)
            };
            let Some(node) = successor(&metrics, is_eligible).filter(|node| is_eligible(*node))
            else {
                continue;
            };
            tracing::warn!(
                shard = shard.id().0,
                to = %ReplicaId(node).node(),
                "transferring leadership to the majority partition"
            );
            if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
                tracing::debug!(
                    shard = shard.id().0,
                    %error,
                    "failed to start leadership transfer"
                );
            }
        }
    }
}

/// Returns the voter with the longest log, preferring voters that accept leadership. openraft would
/// also transfer to a learner, whose log may be arbitrarily far behind.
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
    let age_max = heartbeat_age_max(shards.heartbeat());
    let responds = |node| shards.connections.applied(node, shard.id(), age_max);
    let accepts = |node| shards.may_lead(node) && responds(node).is_some();
    let Some(node) = successor(&metrics, accepts) else {
        return;
    };
    let mut leader = shard.leader_watch();
    if let Err(error) = shard.raft().trigger().transfer_leader(node).await {
        tracing::warn!(
            shard = shard.id().0,
            to = %ReplicaId(node).node(),
            %error,
            "failed to transfer leadership"
        );
        return;
    }
    let own = shard.own().node();
    let other = leader.wait_for(|leader| leader.is_some_and(|leader| leader != own));
    if tokio::time::timeout(TRANSFER_TIMEOUT, other).await.is_err() {
        tracing::warn!(
            shard = shard.id().0,
            to = %ReplicaId(node).node(),
            "leadership transfer timed out"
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
    fn preferred_leaders_are_assigned_round_robin() {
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
        // A voter that is about to stop is the last choice.
        assert_eq!(successor(&metrics(), |node| node != 3), Some(2));
        assert_eq!(successor(&metrics(), |_| false), Some(3));
        let mut alone = metrics();
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([1])], [4]);
        alone.membership_config = Arc::new(StoredMembership::new(None, membership));
        assert_eq!(successor(&alone, |_| true), None);
    }
}
