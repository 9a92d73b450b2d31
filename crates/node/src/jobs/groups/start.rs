//! Takes a cluster from assigning shared messages to lending them, and joins its members again after a
//! recovery (decision 0072). Every action may be repeated, by any leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use codec::{ClientId, TopicFilter};
use raft_store::model::command::MoveShared;
use raft_store::{
    Command, Declaration, Feature, GroupCommand, Joiner, Machine, OutboxTarget, Response, Shard,
    ShardId, is_group_queue,
};

use super::room;
use crate::base::printable::shortened;
use crate::base::ticks;
use crate::cluster::proposal::{propose, propose_as_leader};
use crate::cluster::{Cluster, migration};
use crate::delivery::incarnation::LocalIncarnation;
use crate::jobs::{Jobs, session_purge};
use crate::membership::upgrade;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most members that one batch enrolls, or takes messages from.
const MEMBERS_MAX: usize = 256;
const MOVED_MAX: u32 = 2_048;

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
                join_shard(&jobs, &local, shard, zero).await;
            }
        }
    }
}

/// Starts lending. Only cluster version 9 lets a group keep the room that its members had, so shard 0
/// first rises to that version if a group needs the room.
async fn start_shard(jobs: &Jobs, shard: &Shard) {
    let mut commands = Vec::new();
    if shard.id() == ShardId::ZERO
        && !shard.with_machine(|it| it.has(Feature::KeptRoom))
        && migration::outdated_peers(&jobs.cluster).is_empty()
        && let Some(group) = room::group_in_need(&jobs.cluster.shards)
    {
        let version = Feature::KeptRoom.version();
        tracing::warn!(
            group = %shortened(group.as_str()),
            version,
            "finalizing the upgrade, because 0.2.0 would drop messages of a migrated group"
        );
        commands = upgrade::raise(&jobs.cluster, version);
    }
    let shards = jobs.cluster.shards.count();
    commands.push(GroupCommand::Start { shards }.into());
    propose_as_leader(&jobs.cluster, shard.id(), &commands).await;
}

/// Returns `None` if it must be repeated.
async fn join_shard(
    jobs: &Jobs,
    local: &LocalIncarnation,
    shard: &Shard,
    zero: &Shard,
) -> Option<()> {
    loop {
        let unenrolled = shard.with_machine(|it| it.unenrolled(MEMBERS_MAX));
        if unenrolled.is_empty() {
            break;
        }
        propose_as_leader(
            &jobs.cluster,
            shard.id(),
            &[GroupCommand::Enroll(unenrolled).into()],
        )
        .await
        .first()?;
    }
    let last_report = shard.with_machine(Machine::last_report);
    if shard.id() != ShardId::ZERO {
        move_declarations(jobs, local, shard).await?;
    }
    move_backlogs(jobs, shard).await?;
    lead_until(shard, || !shard.with_machine(Machine::has_unplaced_jobs)).await?;
    let to_zero = OutboxTarget::Shard(ShardId::ZERO);
    let last_item = shard.with_machine(|it| it.last_outbox_item(to_zero));
    lead_until(shard, || {
        shard.with_machine(|it| it.outbox_settled(to_zero) >= last_item)
    })
    .await?;
    lead_until(shard, || {
        zero.with_machine(|it| it.reports_taken(shard.id()) >= last_report)
    })
    .await?;
    propose(
        local,
        ShardId::ZERO,
        &GroupCommand::Joined(Joiner::Shard(shard.id())).into(),
    )
    .await
    .ok()?;
    tracing::info!(shard = %shard.id(), "shared subscriptions now use their queues");
    Some(())
}

/// Waits for a condition. Returns `None` if this node stops leading the shard first.
async fn lead_until(shard: &Shard, condition: impl Fn() -> bool) -> Option<()> {
    while !condition() {
        if !shard.is_leader() {
            return None;
        }
        ticks::pause(POLL_INTERVAL).await;
    }
    Some(())
}

/// Declares the groups of a shard in shard 0, and ends their queues, whose messages follow.
async fn move_declarations(jobs: &Jobs, local: &LocalIncarnation, shard: &Shard) -> Option<()> {
    for (client_id, group) in shard.with_machine(Machine::declared_queues) {
        let (limits, view) = shard.with_machine(|it| {
            it.group_queue_limits(&client_id)
                .zip(it.session_view(&client_id))
        })?;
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
        (response.ok()? == Response::Done).then_some(())?;
        // Every node must have the new route before it loses the old one.
        propose(local, ShardId::ZERO, &Command::Barrier)
            .await
            .ok()?;
        jobs.cluster.wait_until_in_force(ShardId::ZERO).await;
        // A second declaration has put one message in flight, which at QoS 2 would end with the session.
        let take_sent = GroupCommand::Return {
            client_id,
            epoch: view.epoch,
            group,
        };
        let response = propose(local, shard.id(), &take_sent.into()).await;
        (response.ok()? == Response::Done).then_some(())?;
        session_purge::purge_in(&jobs.resources, local, shard.id(), &view)
            .await
            .ok()?;
    }
    Some(())
}

/// Takes the messages that members have queued, as fast as they leave the outbox.
///
/// A move passes only a limited number of other messages, so the burst of one group can hide that of
/// another. All groups of a member are therefore tried again for as long as its queue shrinks.
async fn move_backlogs(jobs: &Jobs, shard: &Shard) -> Option<()> {
    let mut queued_before = BTreeMap::new();
    loop {
        let (mut queued, mut orders) = (BTreeMap::new(), Vec::new());
        for group in shard.with_machine(Machine::shared_groups) {
            for member in group.members {
                let before = queued_before.get(&member.client_id).copied();
                queued.insert(
                    member.client_id.clone(),
                    member.queued.min(before.unwrap_or(u64::MAX)),
                );
                let has_shrunk = before.is_none_or(|before| member.queued < before);
                if has_shrunk && member.queued > 0 && !is_group_queue(&member.client_id) {
                    orders.push((group.filter.clone(), member.client_id));
                }
            }
        }
        if orders.is_empty() {
            return Some(());
        }
        queued_before = queued;
        move_fronts(&jobs.cluster, shard, orders).await?;
    }
}

/// Takes the messages of each group from the front of a member's queue, until a move finds none.
async fn move_fronts(
    cluster: &Cluster,
    shard: &Shard,
    mut left: Vec<(TopicFilter, ClientId)>,
) -> Option<()> {
    while !left.is_empty() {
        lead_until(shard, || !shard.with_machine(Machine::is_deletion_paused)).await?;
        let batch = left.split_off(left.len().saturating_sub(MEMBERS_MAX));
        let orders = batch.into_iter().filter_map(|(filter, client_id)| {
            let epoch = shard.with_machine(|it| it.session_view(&client_id))?.epoch;
            Some(MoveShared {
                client_id,
                epoch,
                filter,
                max: MOVED_MAX,
            })
        });
        let orders = Vec::from_iter(orders);
        let commands = Vec::from_iter(orders.iter().cloned().map(Command::MoveShared));
        let responses = propose_as_leader(cluster, shard.id(), &commands).await;
        (responses.len() == orders.len()).then_some(())?;
        let unfinished = orders
            .into_iter()
            .zip(responses.iter())
            .filter(|(_, it)| !matches!(it, Response::Published { matched: 0, .. }));
        left.extend(unfinished.map(|(order, _)| (order.filter, order.client_id)));
    }
    Some(())
}
