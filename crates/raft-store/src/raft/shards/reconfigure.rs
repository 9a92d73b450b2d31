//! Gives the new log of a node that lost its data the place of the lost one.
//!
//! The leader of each shard compares its members with the logs that the nodes have, as shard 0 knows
//! them, and takes one step after another towards them; [`next_step`] says which. The next leader
//! goes on where the last one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::metrics::RaftMetrics;
use openraft::{ChangeMembers, Instant as _, Precondition, ServerState};
use tokio::time::{sleep, timeout};

use super::Shards;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::model::member_table::Member;
use crate::model::membership::{Members, Progress, Step, next_step};
use crate::raft::leadership::{HEARD_WITHIN, LAG_MAX};
use crate::raft::shard::{Shard, members};
use crate::storage::type_config::{PeerAddress, TypeConfig};

/// How often a leader looks whether its members are as they should be.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often while they are not.
const STEP_EVERY: Duration = Duration::from_millis(100);
/// How long one step may take. Openraft goes on with it, and the next look sees what came of it.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Looks after the members of one shard until the node stops.
pub(super) async fn run(shards: &Shards, shard: &Shard) {
    let mut pause = LOOK_EVERY;
    while let Some(()) = shards.stop.run_until_cancelled(sleep(pause)).await {
        if shard.id() == ShardId::ZERO {
            let table = shard.with_machine(|machine| Arc::clone(machine.members()));
            shards.dialer.set_members(&table);
        }
        let look = shards.stop.run_until_cancelled(look(shards, shard));
        pause = look.await.unwrap_or_default();
    }
}

/// Takes the next step, if there is one. Returns how long to wait before the next look.
async fn look(shards: &Shards, shard: &Shard) -> Duration {
    let metrics = shard.metrics();
    if metrics.state != ServerState::Leader {
        return LOOK_EVERY;
    }
    let members = members(metrics.membership_config.membership());
    let wanted = wanted(shards, &members);
    if is_as_wanted(&members, &wanted) {
        return LOOK_EVERY;
    }
    let progress = progress(shards, shard, &metrics, &wanted);
    if let Some(step) = next_step(shard.own(), &members, &wanted, &progress) {
        carry_out(shards, shard, &metrics, step).await;
    }
    STEP_EVERY
}

/// The log of each node that should be a member. A node that was added and has not come yet has none.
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
        // A leaver needs its replicas until it serves no more. All leavers lose their votes in one
        // change: on the way from three voters to one, two would tolerate no failure.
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
        let has_come = |node: &NodeId| nodes.contains(node) || machine.has_log(*node);
        let logs = stay.filter(|(node, _)| has_come(node));
        logs.map(|(node, _)| (*node, machine.replica_of(*node)))
            .collect()
    })
}

fn is_as_wanted(members: &Members, wanted: &BTreeMap<NodeId, ReplicaId>) -> bool {
    let wanted = wanted.values().copied().collect();
    members.voters == [wanted] && members.learners.is_empty()
}

/// How the other logs do, as this leader knows.
fn progress(
    shards: &Shards,
    shard: &Shard,
    metrics: &RaftMetrics<TypeConfig>,
    wanted: &BTreeMap<NodeId, ReplicaId>,
) -> Progress {
    let heard_within = HEARD_WITHIN.max(shards.config.heartbeat.saturating_mul(5));
    let heartbeats = metrics.heartbeat.iter().flatten();
    let answering = heartbeats
        .filter(|(_, at)| at.is_some_and(|at| at.elapsed() <= heard_within))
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
    // One shard after the other, so that the nodes that serve have little to do besides.
    let has_lower_ones = |replica: &ReplicaId| {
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
        answering: answering.collect(),
        caught_up: caught_up.collect(),
        may_be_filled: wanted.values().copied().filter(has_lower_ones).collect(),
    }
}

async fn carry_out(shards: &Shards, shard: &Shard, metrics: &RaftMetrics<TypeConfig>, step: Step) {
    let ids =
        |replicas: BTreeSet<ReplicaId>| replicas.into_iter().map(|replica| replica.0).collect();
    let (name, change) = match step {
        Step::HandOver(to) => {
            let handed = shard.raft().trigger().transfer_leader(to.0).await;
            return report(
                shard,
                "hand_over",
                handed.map_err(|error| error.to_string()),
            );
        }
        Step::Fill(replica) => {
            let address = PeerAddress(shards.dialer.address_of(replica.node()).unwrap_or_default());
            let nodes = BTreeMap::from([(replica.0, address)]);
            ("fill", ChangeMembers::AddNodes(nodes))
        }
        Step::SetVoters(voters) => ("set_voters", ChangeMembers::ReplaceAllVoters(ids(voters))),
        Step::Drop(replicas) => ("drop", ChangeMembers::RemoveNodes(ids(replicas))),
    };
    let unchanged = Precondition::LastMembershipLogId {
        last_membership_log_id: *metrics.membership_config.log_id(),
    };
    let changed = shard
        .raft()
        .change_membership_if(change, false, [unchanged]);
    let result = match timeout(STEP_TIMEOUT, changed).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("it takes long".to_owned()),
    };
    report(shard, name, result);
}

fn report(shard: &Shard, step: &'static str, result: Result<(), String>) {
    let outcome = if result.is_ok() { "done" } else { "failed" };
    metrics::counter!("holdfast_membership_steps_total", "step" => step, "result" => outcome)
        .increment(1);
    match result {
        Ok(()) => tracing::info!(
            shard = shard.id().0,
            step,
            "the members of the shard change"
        ),
        Err(error) => {
            tracing::debug!(shard = shard.id().0, step, %error, "the members of the shard did not change");
        }
    }
}
