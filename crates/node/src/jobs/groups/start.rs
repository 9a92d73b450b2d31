//! Takes a cluster from assigning shared messages to lending them, and joins its members again after a
//! recovery (decision 0072). Every action may be repeated, by any leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use codec::{ClientId, TopicFilter};
use raft_store::model::command::MoveShared;
use raft_store::{
    Command, Declaration, GroupCommand, Joiner, Machine, OutboxTarget, Response, Shard, ShardId,
    is_group_queue,
};

use crate::base::ticks;
use crate::cluster::proposal::{propose, propose_as_leader};
use crate::cluster::{Cluster, migration};
use crate::delivery::incarnation::LocalIncarnation;
use crate::jobs::{Jobs, leader_duties, session_purge};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most members that one batch enrolls, or takes messages from.
const MEMBERS_MAX: usize = 256;
/// The most messages that one command moves out of a member's queue.
const MOVED_MAX: u32 = 2_048;

/// A proposal has failed, or the shard's leader or state has changed. The join must start again.
#[derive(Debug, thiserror::Error)]
#[error("the join of a shard was interrupted")]
struct Interrupted;

/// Starts and joins the shards that this node leads, and joins the node. Ends when all have joined: a
/// recovery requires a restart.
pub(crate) async fn run(jobs: Arc<Jobs>) {
    let Some(zero) = jobs.cluster.shards.shard(ShardId::ZERO) else {
        return;
    };
    loop {
        ticks::pause(POLL_INTERVAL).await;
        let Some(local) = jobs.cluster.leased() else {
            continue;
        };
        // Only from that version on does a group keep the capacity that its members had.
        if !migration::has_serving_version(&jobs.cluster) {
            continue;
        }
        let (is_lending, awaited) =
            zero.with_machine(|it| (it.is_lending(), Vec::from_iter(it.awaited())));
        if is_lending && awaited.is_empty() {
            return;
        }
        let own = Joiner::Node(local.id.node, local.id.incarnation);
        if awaited.contains(&own) {
            // This node has had no client before the start, so it has no members to report.
            propose(&local, ShardId::ZERO, &GroupCommand::Joined(own).into())
                .await
                .ok();
        }
        for shard in jobs.cluster.shards.iter().filter(|it| it.is_leader()) {
            if (is_lending || shard.id() == ShardId::ZERO)
                && shard.with_machine(Machine::may_start_lending)
            {
                start_shard(&jobs, shard).await;
            } else if awaited.contains(&Joiner::Shard(shard.id()))
                && shard.with_machine(Machine::is_lending)
            {
                // An interrupted join is repeated at the next poll.
                join_shard(&jobs, &local, shard, zero).await.ok();
            }
        }
    }
}

/// Starts lending in a shard that this node leads.
async fn start_shard(jobs: &Jobs, shard: &Shard) {
    // Clients wait for the start, so even the first message of a new cluster is subject to the configuration.
    leader_duties::log_configuration(jobs, shard.id()).await;
    let shards = jobs.cluster.shards.count();
    let start = GroupCommand::Start { shards }.into();
    propose_as_leader(&jobs.cluster, shard.id(), &[start]).await;
}

/// Enrolls a shard's members, and moves its declared groups and queued jobs to shard 0. Once shard 0
/// has received them all, records that the shard has joined.
async fn join_shard(
    jobs: &Jobs,
    local: &LocalIncarnation,
    shard: &Shard,
    zero: &Shard,
) -> Result<(), Interrupted> {
    loop {
        let unenrolled = shard.with_machine(|it| it.unenrolled(MEMBERS_MAX));
        if unenrolled.is_empty() {
            break;
        }
        let command = GroupCommand::Enroll(unenrolled).into();
        let responses = propose_as_leader(&jobs.cluster, shard.id(), &[command]).await;
        if responses.is_empty() {
            return Err(Interrupted);
        }
    }
    let last_report = shard.with_machine(Machine::last_report);
    if shard.id() != ShardId::ZERO {
        move_declarations(jobs, local, shard).await?;
    }
    move_backlogs(jobs, shard).await?;
    wait_as_leader(shard, || !shard.with_machine(Machine::has_unplaced_jobs)).await?;
    let to_zero = OutboxTarget::Shard(ShardId::ZERO);
    let last_item = shard.with_machine(|it| it.last_outbox_item(to_zero));
    wait_as_leader(shard, || {
        shard.with_machine(|it| it.outbox_settled(to_zero) >= last_item)
    })
    .await?;
    wait_as_leader(shard, || {
        zero.with_machine(|it| it.reports_taken(shard.id()) >= last_report)
    })
    .await?;
    propose(
        local,
        ShardId::ZERO,
        &GroupCommand::Joined(Joiner::Shard(shard.id())).into(),
    )
    .await
    .or(Err(Interrupted))?;
    tracing::info!(shard = %shard.id(), "shared subscriptions now use their queues");
    Ok(())
}

/// Waits for a condition. Fails if this node stops leading the shard first.
async fn wait_as_leader(shard: &Shard, condition: impl Fn() -> bool) -> Result<(), Interrupted> {
    while !condition() {
        if !shard.is_leader() {
            return Err(Interrupted);
        }
        ticks::pause(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Declares the groups of a shard in shard 0, and ends their old queues, which sends their
/// messages to shard 0.
async fn move_declarations(
    jobs: &Jobs,
    local: &LocalIncarnation,
    shard: &Shard,
) -> Result<(), Interrupted> {
    for (client_id, group) in shard.with_machine(Machine::declared_queues) {
        let queue = shard.with_machine(|it| {
            it.group_queue_limits(&client_id)
                .zip(it.session_view(&client_id))
        });
        let (limits, view) = queue.ok_or(Interrupted)?;
        let declaration = Declaration {
            messages_max: limits.queue_messages_max,
            bytes_max: limits.queue_bytes_max,
            dead_letters: None,
        };
        let response = propose(
            local,
            ShardId::ZERO,
            &GroupCommand::Declare(Arc::clone(&group), Some(declaration)).into(),
        )
        .await;
        if !matches!(response, Ok(Response::Done)) {
            return Err(Interrupted);
        }
        // Every node must have the new route before it loses the old one.
        propose(local, ShardId::ZERO, &Command::Barrier)
            .await
            .or(Err(Interrupted))?;
        jobs.cluster.wait_until_in_force(ShardId::ZERO).await;
        // A queue that was declared twice has one message in flight. Return it first, because at
        // QoS 2 it would be lost with the session.
        let take_sent = GroupCommand::Return {
            client_id,
            epoch: view.epoch,
            group,
        };
        let response = propose(local, shard.id(), &take_sent.into()).await;
        if !matches!(response, Ok(Response::Done)) {
            return Err(Interrupted);
        }
        session_purge::purge_in(&jobs.resources, local, shard.id(), &view)
            .await
            .or(Err(Interrupted))?;
    }
    Ok(())
}

/// Takes the messages that members have queued, as fast as they leave the outbox.
///
/// A move skips only a limited number of other messages, so the burst of one group can hide that of
/// another. All groups of a member are therefore tried again for as long as its queue shrinks.
async fn move_backlogs(jobs: &Jobs, shard: &Shard) -> Result<(), Interrupted> {
    let mut queued_before = BTreeMap::new();
    loop {
        let (mut queued, mut moves) = (BTreeMap::new(), Vec::new());
        for group in shard.with_machine(Machine::shared_groups) {
            for member in group.members {
                let before = queued_before.get(&member.client_id).copied();
                queued.insert(
                    member.client_id.clone(),
                    member.queued.min(before.unwrap_or(u64::MAX)),
                );
                let has_shrunk = before.is_none_or(|before| member.queued < before);
                if has_shrunk && member.queued > 0 && !is_group_queue(&member.client_id) {
                    moves.push((group.filter.clone(), member.client_id));
                }
            }
        }
        if moves.is_empty() {
            return Ok(());
        }
        queued_before = queued;
        move_fronts(&jobs.cluster, shard, moves).await?;
    }
}

/// Takes the messages of each group from the front of a member's queue, until a move finds none.
async fn move_fronts(
    cluster: &Cluster,
    shard: &Shard,
    mut left: Vec<(TopicFilter, ClientId)>,
) -> Result<(), Interrupted> {
    while !left.is_empty() {
        wait_as_leader(shard, || !shard.with_machine(Machine::is_deletion_paused)).await?;
        let batch = left.split_off(left.len().saturating_sub(MEMBERS_MAX));
        let moves = batch.into_iter().filter_map(|(filter, client_id)| {
            let epoch = shard.with_machine(|it| it.session_view(&client_id))?.epoch;
            Some(MoveShared {
                client_id,
                epoch,
                filter,
                max: MOVED_MAX,
            })
        });
        let moves = Vec::from_iter(moves);
        let commands = Vec::from_iter(moves.iter().cloned().map(Command::MoveShared));
        let responses = propose_as_leader(cluster, shard.id(), &commands).await;
        if responses.len() != moves.len() {
            return Err(Interrupted);
        }
        let unfinished = moves
            .into_iter()
            .zip(responses.iter())
            .filter(|(_, it)| !matches!(it, Response::Published { matched: 0, .. }));
        left.extend(unfinished.map(|(it, _)| (it.filter, it.client_id)));
    }
    Ok(())
}
