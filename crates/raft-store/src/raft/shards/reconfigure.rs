//! Changes the Raft membership of each shard to match shard 0, for example to replace the lost log
//! of a node with its new one.
//!
//! The leader of each shard compares its members with the nodes' current logs, as recorded in shard
//! 0, and converges on them one step at a time; [`next_step`] chooses the step. A new leader
//! resumes where the previous one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use openraft::metrics::RaftMetrics;
use openraft::{ChangeMembers, Instant as _, Precondition, ServerState};
use tokio::time::{sleep, timeout};

use super::Shards;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::model::member_table::Member;
use crate::model::membership::{Members, MembershipChange, Progress, next_step};
use crate::raft::leadership::{LAG_MAX, heartbeat_age_max};
use crate::raft::shard::{Shard, members};
use crate::storage::type_config::{PeerAddress, TypeConfig};

/// How often a leader checks its membership.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often it checks while a change is in progress.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for one step. openraft continues with it, and the next check sees the result.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Reconciles the membership of one shard until the node stops.
pub(super) async fn run(shards: &Shards, shard: &Shard) {
    let mut delay = POLL_INTERVAL;
    while let Some(()) = shards.stop.run_until_cancelled(sleep(delay)).await {
        if shard.id() == ShardId::ZERO {
            let table = shard.with_machine(|machine| Arc::clone(machine.members()));
            shards.dialer.set_members(&table);
        }
        let next_delay = shards.stop.run_until_cancelled(reconcile(shards, shard));
        delay = next_delay.await.unwrap_or_default();
    }
}

/// Executes the next step, if there is one. Returns the delay before the next check.
async fn reconcile(shards: &Shards, shard: &Shard) -> Duration {
    let metrics = shard.metrics();
    if metrics.state != ServerState::Leader {
        return POLL_INTERVAL;
    }
    let members = members(metrics.membership_config.membership());
    let wanted = wanted(shards, &members);
    if is_as_wanted(&members, &wanted) {
        return POLL_INTERVAL;
    }
    let progress = progress(shards, shard, &metrics, &wanted);
    if let Some(step) = next_step(shard.own(), &members, &wanted, &progress) {
        execute(shards, shard, &metrics, step).await;
    }
    STEP_INTERVAL
}

/// Returns the log of each node that should be a member. A node that was added but has not joined
/// yet has none.
fn wanted(shards: &Shards, members: &Members) -> BTreeMap<NodeId, ReplicaId> {
    let nodes: BTreeSet<NodeId> = members.all().map(ReplicaId::node).collect();
    let Some(zero) = shards.shard(ShardId::ZERO) else {
        return BTreeMap::new();
    };
    zero.with_machine(|machine| {
        let table = machine.members();
        if table.change == 0 {
            let logs = nodes.iter().map(|node| (*node, machine.replica_of(*node)));
            return logs.collect();
        }
        // A leaving node needs its replicas until it stops serving. All leaving nodes lose their
        // votes in one change: going from three voters to one via two would tolerate no failure.
        let live = machine.incarnations().filter(|(.., down)| !down);
        let live: BTreeSet<NodeId> = live.map(|(node, ..)| node).collect();
        let serves = |(node, member): &(&NodeId, &Member)| member.counts || live.contains(node);
        let mut leavers = table.members.iter().filter(|(_, member)| member.leaves);
        let keeps_leavers = leavers.any(|leaver| serves(&leaver));
        let votes = |node: &NodeId| {
            members
                .voters
                .iter()
                .flatten()
                .any(|voter| voter.node() == *node)
        };
        let stay = table.members.iter();
        let stay = stay.filter(|(node, member)| !member.leaves || (keeps_leavers && votes(node)));
        let has_joined = |node: &NodeId| nodes.contains(node) || machine.has_log(*node);
        let logs = stay.filter(|(node, _)| has_joined(node));
        logs.map(|(node, _)| (*node, machine.replica_of(*node)))
            .collect()
    })
}

fn is_as_wanted(members: &Members, wanted: &BTreeMap<NodeId, ReplicaId>) -> bool {
    let wanted = wanted.values().copied().collect();
    members.voters == [wanted] && members.learners.is_empty()
}

/// Returns the replication progress of the other logs, as known to this leader.
fn progress(
    shards: &Shards,
    shard: &Shard,
    metrics: &RaftMetrics<TypeConfig>,
    wanted: &BTreeMap<NodeId, ReplicaId>,
) -> Progress {
    let heartbeat_age_max = heartbeat_age_max(shards.config.heartbeat);
    let heartbeats = metrics.heartbeat.iter().flatten();
    let responsive = heartbeats
        .filter(|(_, at)| at.is_some_and(|at| at.elapsed() <= heartbeat_age_max))
        .map(|(id, _)| ReplicaId(*id))
        .chain([shard.own()]);
    let last = metrics.last_log_index.unwrap_or(0);
    let replication = metrics.replication.iter().flatten();
    let caught_up = replication
        .filter(|(_, matching)| {
            matching.is_some_and(|matching| last.saturating_sub(matching.index) <= LAG_MAX)
        })
        .map(|(id, _)| ReplicaId(*id))
        .chain([shard.own()]);
    // Fill one shard at a time, to limit the load on the serving nodes.
    let votes_in_lower_shards = |replica: &ReplicaId| {
        let mut lower = shards.iter().take_while(|lower| lower.id() < shard.id());
        lower.all(|lower| lower.membership().votes(*replica))
    };
    let table = shards
        .shard(ShardId::ZERO)
        .map(|zero| zero.with_machine(|machine| Arc::clone(machine.members())));
    let added = table.iter().flat_map(|table| &table.members);
    let awaited = added.filter(|(node, member)| !member.leaves && !wanted.contains_key(node));
    Progress {
        awaited: awaited.count(),
        responsive: responsive.collect(),
        caught_up: caught_up.collect(),
        may_be_filled: wanted
            .values()
            .copied()
            .filter(votes_in_lower_shards)
            .collect(),
    }
}

async fn execute(
    shards: &Shards,
    shard: &Shard,
    metrics: &RaftMetrics<TypeConfig>,
    step: MembershipChange,
) {
    let ids =
        |replicas: BTreeSet<ReplicaId>| replicas.into_iter().map(|replica| replica.0).collect();
    let (name, change) = match step {
        MembershipChange::HandOver(to) => {
            let handed = shard.raft().trigger().transfer_leader(to.0).await;
            return report(shard, "hand_over", handed);
        }
        MembershipChange::AddLearner(replica) => {
            let address = PeerAddress(shards.dialer.address_of(replica.node()).unwrap_or_default());
            let nodes = BTreeMap::from([(replica.0, address)]);
            ("fill", ChangeMembers::AddNodes(nodes))
        }
        MembershipChange::SetVoters(voters) => {
            ("set_voters", ChangeMembers::ReplaceAllVoters(ids(voters)))
        }
        MembershipChange::Drop(replicas) => ("drop", ChangeMembers::RemoveNodes(ids(replicas))),
    };
    let unchanged = Precondition::LastMembershipLogId {
        last_membership_log_id: *metrics.membership_config.log_id(),
    };
    let changed = shard
        .raft()
        .change_membership_if(change, false, [unchanged]);
    match timeout(STEP_TIMEOUT, changed).await {
        Ok(result) => report(shard, name, result.map(drop)),
        Err(elapsed) => report(shard, name, Err(elapsed)),
    }
}

fn report(shard: &Shard, step: &'static str, result: Result<(), impl Display>) {
    let outcome = if result.is_ok() { "done" } else { "failed" };
    metrics::counter!("holdfast_membership_steps_total", "step" => step, "result" => outcome)
        .increment(1);
    match result {
        Ok(()) => tracing::info!(
            shard = shard.id().0,
            step,
            "shard membership change in progress"
        ),
        Err(error) => {
            tracing::debug!(shard = shard.id().0, step, %error, "shard membership change failed");
        }
    }
}
