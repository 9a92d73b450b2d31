//! PURE. The next step from the logs that are members of a shard to those that should be.
//!
//! A node whose disk was emptied has a new log. The shard's leader fills it, and then gives it the
//! vote of the lost one. Each step leaves the members in a state from which any later leader goes
//! on, so it may die at every one of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::{NodeId, ReplicaId};

/// The fewest voters that tolerate a failure.
const FAULT_TOLERANT: usize = 3;

/// The logs that are members of one shard's Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Who votes; while that changes, a majority of both the old and the new set is needed.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// Logs that are sent everything and do not vote.
    pub learners: BTreeSet<ReplicaId>,
}

/// How the members do, as the leader knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Logs of nodes that answered the leader a moment ago.
    pub answering: BTreeSet<ReplicaId>,
    /// Logs that lack next to nothing of the leader's.
    pub caught_up: BTreeSet<ReplicaId>,
    /// New logs that may be sent the state of this shard now.
    pub may_be_filled: BTreeSet<ReplicaId>,
    /// Nodes that were added and have not arrived with a log yet.
    pub awaited: usize,
}

/// What a leader does to its shard's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Let this voter lead: the leader's own log is not to stay.
    HandOver(ReplicaId),
    /// Send this log everything, without a vote.
    Fill(ReplicaId),
    /// Make these the voters, and no others.
    SetVoters(BTreeSet<ReplicaId>),
    /// Send these logs nothing more.
    Drop(BTreeSet<ReplicaId>),
}

impl Members {
    /// Whether a log votes, and would still do so if a change under way were not to end.
    #[must_use]
    pub fn votes(&self, replica: ReplicaId) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|set| set.contains(&replica))
    }

    /// Every member, voter or not.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.voters.iter().flatten().chain(&self.learners).copied()
    }

    /// The voters that there should be: of each node the wanted log, if that has a vote or has
    /// caught up, else the one that votes for it so far. A lone voter never takes just one of
    /// several added nodes: with one of two voters down, nothing would work any more.
    fn wanted_voters(
        &self,
        wanted: &BTreeMap<NodeId, ReplicaId>,
        progress: &Progress,
    ) -> BTreeSet<ReplicaId> {
        let has_vote = |replica: &ReplicaId| self.voters.iter().any(|set| set.contains(replica));
        let is_lone = self.voters.len() == 1 && self.voters.iter().all(|set| set.len() == 1);
        let is_ready = |replica: &&ReplicaId| {
            has_vote(replica)
                || (progress.caught_up.contains(replica) && progress.answering.contains(replica))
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

/// The step that the leader of a shard takes next. `wanted` has the log of each node; `None`:
/// nothing is left to do, or it has to wait.
#[must_use]
pub fn next_step(
    leader: ReplicaId,
    members: &Members,
    wanted: &BTreeMap<NodeId, ReplicaId>,
    progress: &Progress,
) -> Option<Step> {
    let voters = members.wanted_voters(wanted, progress);
    let (caught_up, answering) = (&progress.caught_up, &progress.answering);
    if !voters.contains(&leader) {
        let mut heirs = voters.iter().filter(|heir| members.votes(**heir));
        let heir = heirs.find(|heir| caught_up.contains(heir) && answering.contains(heir));
        return heir.copied().map(Step::HandOver);
    }
    let is_changing = members.voters.len() > 1;
    let is_member = |replica: &ReplicaId| members.all().any(|member| member == *replica);
    let mut missing = wanted.values().filter(|replica| !is_member(replica));
    // A learner that is added while the voters change would end that change.
    let to_fill = missing.find(|replica| progress.may_be_filled.contains(replica));
    if let Some(replica) = to_fill.filter(|_| !is_changing) {
        return Some(Step::Fill(*replica));
    }
    if is_changing || members.voters.last() != Some(&voters) {
        let answer = voters.intersection(answering).count();
        return (answer * 2 > voters.len()).then_some(Step::SetVoters(voters));
    }
    let is_unwanted = |learner: &&ReplicaId| !wanted.values().any(|replica| replica == *learner);
    let unwanted: BTreeSet<_> = members
        .learners
        .iter()
        .filter(is_unwanted)
        .copied()
        .collect();
    (!unwanted.is_empty()).then_some(Step::Drop(unwanted))
}

#[cfg(test)]
mod tests;
