//! Adds and removes nodes while the cluster serves clients.
//!
//! The member table in shard 0 is the desired state, and each shard's leader reconfigures its Raft
//! group to match (`raft_store`). This module does the rest: it runs heartbeats to the members,
//! decides when a node starts and stops counting toward a majority, and drains a node that is being
//! removed.
//!
//! Invariants:
//! - The set of counted nodes changes by one node at a time, and each change waits until every node
//!   that may serve has seen the previous one. Any two majorities in use at the same time therefore
//!   overlap.
//! - A node is counted, and so may serve, only after all serving nodes know about it, so that they
//!   also query it before they confirm a subscription.
//! - A leaving node keeps its incarnation while it is counted, because its peers may need its
//!   responses for their leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use liveness::Seen;
use raft_store::{Command, Member, MemberTable, NodeId, SetMembers, ShardId};

use crate::base::ticks;
use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;
use crate::cluster::visibility::members_seen;
use crate::membership::Membership;
use crate::membership::drain::Stage;

/// Interval at which a membership change is advanced.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Performs this node's part of membership changes until the node stops.
pub(crate) async fn run(membership: Arc<Membership>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut leaves = false;
    loop {
        tick.tick().await;
        let members = membership.cluster.members();
        if members.change == 0 || membership.histories.is_excluded() {
            continue;
        }
        if membership.cluster.leads(ShardId::ZERO) {
            advance(&membership, &members).await;
        }
        let was_leaving = std::mem::replace(&mut leaves, membership.leaves());
        if leaves {
            leave(&membership).await;
        } else if was_leaving {
            tracing::info!("removal canceled; this node remains a cluster member");
            membership.undrain();
        }
    }
}

/// The state of the members, as known to the leader of shard 0.
#[derive(Debug, Default)]
struct MemberStates {
    /// Nodes whose log votes in every shard.
    vote: BTreeSet<NodeId>,
    /// Nodes that have caught up and respond to heartbeats.
    are_ready: BTreeSet<NodeId>,
    /// Nodes that have a live incarnation.
    are_live: BTreeSet<NodeId>,
    /// Nodes that no longer serve clients.
    are_drained: BTreeSet<NodeId>,
    /// Nodes that still have a replica in some shard.
    have_replicas: BTreeSet<NodeId>,
}

/// Returns the member table after the next step of a change, or `None` if no step is possible now.
///
/// Two counted nodes tolerate no failure, so the steps to and from a single node wait until the
/// next one can follow immediately.
fn next_members(members: &MemberTable, known: &MemberStates) -> Option<BTreeMap<NodeId, Member>> {
    let which = |counts: bool, leaves: bool| -> BTreeSet<NodeId> {
        let all = members.members.iter();
        let all = all.filter(|(_, member)| (member.counts, member.leaves) == (counts, leaves));
        all.map(|(node, _)| *node).collect()
    };
    let (stayers, leavers) = (which(true, false), which(true, true));
    let joiners = &which(false, false) & &known.vote;
    let ready = &joiners & &known.are_ready;
    let is_single = stayers.len() + leavers.len() == 1;
    let joiner = ready
        .first()
        .filter(|_| !is_single || ready.len() >= joiners.len().min(2));
    // A drained node stays counted while the remaining nodes need it for a majority.
    let keeps_quorum = 2 * stayers.intersection(&known.are_ready).count() > stayers.len();
    let drained = leavers
        .first()
        .filter(|_| keeps_quorum && leavers.is_subset(&known.are_drained));
    let leaver = leavers.difference(&known.are_live).next().or(drained);

    let mut next = members.members.clone();
    if let Some(node) = joiner.or(leaver) {
        next.get_mut(node)?.counts = joiner.is_some();
        return Some(next);
    }
    let is_gone =
        |node: &NodeId| !known.are_live.contains(node) && !known.have_replicas.contains(node);
    next.remove(&which(false, true).into_iter().find(is_gone)?);
    Some(next)
}

async fn advance(membership: &Membership, members: &MemberTable) {
    let live = membership.cluster.live_nodes();
    let is_ready = |node: &NodeId| {
        // A new node may lead shard 0 before it counts.
        let is_healthy = if *node == membership.cluster.node {
            let own = membership.cluster.dispatch.incarnation();
            own.is_some_and(|local| local.is_ready())
        } else {
            membership.is_responding(*node) && !membership.cluster.reports.is_starting(*node)
        };
        live.contains_key(node)
            && is_healthy
            && !membership.cluster.liveness.reachability.is_stalled(*node)
    };
    let which = |predicate: &dyn Fn(&NodeId) -> bool| {
        let nodes = members.members.keys().copied();
        nodes.filter(|node| predicate(node)).collect()
    };
    let shards = usize::from(membership.cluster.shards.count());
    let known = MemberStates {
        vote: which(&|node| membership.cluster.shards.voted_in(*node) == shards),
        are_ready: which(&is_ready),
        are_live: live.keys().copied().collect(),
        are_drained: which(&|node| membership.cluster.liveness.reachability.is_drained(*node)),
        have_replicas: which(&|node| membership.cluster.shards.has_logs_of(*node)),
    };
    let zero = membership.cluster.shards.shard(ShardId::ZERO);
    let stored = zero.map(|zero| zero.with_machine(|machine| Arc::clone(machine.members())));
    // Store the new address of a peer that has moved, so that all nodes use it, even after a
    // restart.
    let has_moved =
        stored.is_some_and(|stored| stored.change == members.change && *stored != *members);
    let moved = has_moved.then(|| members.members.clone());
    let Some(next) = next_members(members, &known).or(moved) else {
        return;
    };
    // Every node that may serve must have seen the previous change.
    let mut seen = membership.cluster.dispatch.routes.seen();
    seen.subscription_index
        .retain(|shard, _| *shard == ShardId::ZERO);
    let last_change = Seen {
        announced: BTreeMap::new(),
        ..seen
    };
    if members_seen(&membership.cluster, &last_change).await {
        let command = set_members(members.change, next);
        propose_as_leader(&membership.cluster, ShardId::ZERO, &[command]).await;
    }
}

/// Builds the command that replaces the member table, provided that its last change is `after`.
pub(crate) fn set_members(after: u64, members: BTreeMap<NodeId, Member>) -> Command {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Command::SetMembers(SetMembers {
        after,
        members,
        unix_s: now.map_or(0, |now| now.as_secs()),
    })
}

/// Drains this node, and ends its incarnation once it is no longer counted.
async fn leave(membership: &Arc<Membership>) {
    match membership.drain.stage() {
        Stage::Serving => {
            tracing::warn!("this node is being removed from the cluster; draining clients");
            // Force the drain: the removal request has already checked the quorum.
            drop(membership.request_drain(None, true));
        }
        Stage::Drained => {
            if let Some(local) = membership
                .cluster
                .dispatch
                .incarnation()
                .filter(|_| may_retire(&membership.cluster))
            {
                let (node, incarnation) = (local.id.node, local.id.incarnation);
                let command = [Command::NodeDown { node, incarnation }];
                drop(
                    membership
                        .cluster
                        .propose_idempotent(ShardId::ZERO, &command)
                        .await,
                );
            }
        }
        Stage::Announced | Stage::Closed | Stage::Leaving { .. } | Stage::Immediate => {}
    }
}

fn may_retire(cluster: &Cluster) -> bool {
    !cluster.members().counted().any(|node| node == cluster.node)
}

impl Membership {
    /// Returns whether `node` currently responds to this node's heartbeats.
    pub(crate) fn is_responding(&self, node: NodeId) -> bool {
        !self
            .cluster
            .liveness
            .responded
            .reachable_for(node)
            .is_zero()
    }

    /// Returns whether this node is being removed or has been removed.
    pub(crate) fn leaves(&self) -> bool {
        let members = self.cluster.members();
        let own = members.members.get(&self.cluster.node);
        members.change > 0 && own.is_none_or(|member| member.leaves)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(counts: bool, leaves: bool) -> Member {
        Member {
            address: "host:7400".to_owned(),
            counts,
            leaves,
        }
    }

    /// Runs a change to completion, and returns the state of node 9 after each step.
    fn steps(first: Member, known: &MemberStates) -> Vec<Option<(bool, bool)>> {
        let mut table = MemberTable {
            change: 1,
            members: BTreeMap::from([(NodeId(1), member(true, false)), (NodeId(9), first)]),
        };
        let mut steps = Vec::new();
        while let Some(next) = next_members(&table, known) {
            table.members = next;
            let node = table.members.get(&NodeId(9));
            steps.push(node.map(|member| (member.counts, member.leaves)));
        }
        steps
    }

    #[test]
    fn a_new_node_counts_once_it_votes_and_has_caught_up() {
        let nine = BTreeSet::from([NodeId(9)]);
        let mut known = MemberStates {
            vote: nine.clone(),
            ..MemberStates::default()
        };
        assert_eq!(steps(member(false, false), &known), []);
        known.are_ready = nine;
        assert_eq!(steps(member(false, false), &known), [Some((true, false))]);
    }

    fn nodes(ids: &[u16]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_removed_node_counts_until_it_is_drained_and_goes_when_no_shard_has_it() {
        let mut known = MemberStates {
            vote: nodes(&[1, 9]),
            are_ready: nodes(&[1, 9]),
            are_live: nodes(&[1, 9]),
            have_replicas: nodes(&[1, 9]),
            are_drained: nodes(&[]),
        };
        assert_eq!(steps(member(true, true), &known), []);
        known.are_drained = nodes(&[9]);
        assert_eq!(steps(member(true, true), &known), [Some((false, true))]);
        known.have_replicas.clear();
        assert_eq!(steps(member(true, true), &known), [Some((false, true))]);
        known.are_live = nodes(&[1]);
        assert_eq!(
            steps(member(true, true), &known),
            [Some((false, true)), None]
        );
        // The node never started.
        assert_eq!(steps(member(false, true), &MemberStates::default()), [None]);
    }

    /// Returns the counted nodes after the next step, given `counts` and `leaves` of nodes 1 to 3.
    fn counted_next(rows: [(bool, bool); 3], known: &MemberStates) -> Option<BTreeSet<NodeId>> {
        let rows = rows.map(|(counts, leaves)| member(counts, leaves));
        let mut table = MemberTable {
            change: 1,
            members: (1..).map(NodeId).zip(rows).collect(),
        };
        table.members = next_members(&table, known)?;
        Some(table.counted().collect())
    }

    #[test]
    fn a_cluster_does_not_rest_at_two_counted_nodes_and_keeps_its_majority() {
        let (stays, leaves, joins) = ((true, false), (true, true), (false, false));
        let mut known = MemberStates {
            vote: nodes(&[1, 2, 3]),
            are_ready: nodes(&[1, 2]),
            are_live: nodes(&[1, 2, 3]),
            have_replicas: nodes(&[1, 2, 3]),
            are_drained: nodes(&[2]),
        };
        assert_eq!(counted_next([stays, joins, joins], &known), None);
        assert_eq!(counted_next([stays, leaves, leaves], &known), None);
        // Node 3 is down, so node 2 is needed.
        assert_eq!(counted_next([stays, leaves, stays], &known), None);
        (known.are_ready, known.are_drained) = (nodes(&[1, 2, 3]), nodes(&[2, 3]));
        assert_eq!(
            counted_next([stays, joins, joins], &known),
            Some(nodes(&[1, 2]))
        );
        assert_eq!(
            counted_next([stays, leaves, leaves], &known),
            Some(nodes(&[1, 3]))
        );
        assert_eq!(
            counted_next([stays, leaves, stays], &known),
            Some(nodes(&[1, 3]))
        );
    }
}
