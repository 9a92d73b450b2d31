//! PURE. Plans the next step from a shard's current Raft membership to the desired one.
//!
//! A node whose disk was wiped has a new replica. The shard's leader adds it as a learner, and
//! promotes it in place of the lost replica once it has caught up. Any later leader can resume from
//! the membership that a step leaves, so the leader may fail at any step.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::{NodeId, ReplicaId};

/// The fewest voters that tolerate a failure.
const FAULT_TOLERANT: usize = 3;

/// The replicas that are members of one shard's Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voter sets. During joint consensus, a majority of both the old and new set is needed.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// Replicas that receive the log but do not vote.
    pub learners: BTreeSet<ReplicaId>,
}

/// The leader's view of the members' progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Replicas that responded to the leader recently.
    pub responsive: BTreeSet<ReplicaId>,
    /// Replicas that have nearly all of the leader's log.
    pub caught_up: BTreeSet<ReplicaId>,
    /// New replicas that may be sent this shard's state now.
    pub may_be_filled: BTreeSet<ReplicaId>,
    /// Number of added nodes that have not yet joined with a replica.
    pub awaited: usize,
}

/// One membership change that a shard's leader makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Transfer leadership to this voter, because the leader's own replica is to be removed.
    HandOver(ReplicaId),
    /// Add this replica as a learner.
    AddLearner(ReplicaId),
    /// Replace the voter set with this one.
    SetVoters(BTreeSet<ReplicaId>),
    /// Remove these learners from the group.
    Drop(BTreeSet<ReplicaId>),
}

impl Members {
    /// Returns whether a replica is in every voter set, so that it votes on both sides of a joint
    /// configuration.
    #[must_use]
    pub fn votes(&self, replica: ReplicaId) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|set| set.contains(&replica))
    }

    /// Returns all voters and learners.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.voters.iter().flatten().chain(&self.learners).copied()
    }

    /// Returns the desired voters: for each node, the wanted replica if it already votes or has
    /// caught up, and otherwise the node's current voter. A sole voter never promotes only one of
    /// several added nodes, because a group of two voters stops when either is down.
    fn wanted_voters(
        &self,
        wanted: &BTreeMap<NodeId, ReplicaId>,
        progress: &Progress,
    ) -> BTreeSet<ReplicaId> {
        let has_vote = |replica: &ReplicaId| self.voters.iter().any(|set| set.contains(replica));
        let is_lone = self.voters.len() == 1 && self.voters.iter().all(|set| set.len() == 1);
        let is_ready = |replica: &&ReplicaId| {
            has_vote(replica)
                || (progress.caught_up.contains(replica) && progress.responsive.contains(replica))
        };
        let ready = wanted.values().filter(is_ready).count();
        let planned = wanted.len().saturating_add(progress.awaited);
        if is_lone && wanted.values().any(has_vote) && ready < planned.min(FAULT_TOLERANT) {
            return self.voters.iter().flatten().copied().collect();
        }
        let voter_of = |(node, wanted): (&NodeId, &ReplicaId)| {
            if has_vote(wanted) || progress.caught_up.contains(wanted) {
                return Some(*wanted);
            }
            let newest = self.voters.last()?;
            newest.iter().copied().find(|voter| voter.node() == *node)
        };
        wanted.iter().filter_map(voter_of).collect()
    }
}

/// Returns the next step for a shard's leader, or `None` if it has nothing to do or must wait.
/// `wanted` is the desired replica of each node.
#[must_use]
pub fn next_step(
    leader: ReplicaId,
    members: &Members,
    wanted: &BTreeMap<NodeId, ReplicaId>,
    progress: &Progress,
) -> Option<MembershipChange> {
    let voters = members.wanted_voters(wanted, progress);
    let (caught_up, responsive) = (&progress.caught_up, &progress.responsive);
    if !voters.contains(&leader) {
        let mut successors = voters.iter().filter(|successor| members.votes(**successor));
        let successor = successors
            .find(|successor| caught_up.contains(successor) && responsive.contains(successor));
        return successor.copied().map(MembershipChange::HandOver);
    }
    let is_changing = members.voters.len() > 1;
    let is_member = |replica: &ReplicaId| members.all().any(|member| member == *replica);
    let mut missing = wanted.values().filter(|replica| !is_member(replica));
    // Adding a learner during joint consensus would end that change.
    let to_fill = missing.find(|replica| progress.may_be_filled.contains(replica));
    if let Some(replica) = to_fill.filter(|_| !is_changing) {
        return Some(MembershipChange::AddLearner(*replica));
    }
    if is_changing || members.voters.last() != Some(&voters) {
        let responsive_voters = voters.intersection(responsive).count();
        return (responsive_voters * 2 > voters.len())
            .then_some(MembershipChange::SetVoters(voters));
    }
    let is_unwanted = |learner: &&ReplicaId| !wanted.values().any(|replica| replica == *learner);
    let unwanted: BTreeSet<_> = members
        .learners
        .iter()
        .filter(is_unwanted)
        .copied()
        .collect();
    (!unwanted.is_empty()).then_some(MembershipChange::Drop(unwanted))
}

#[cfg(test)]
mod tests;
