//! Takes a cluster from assigning shared messages to lending them, and joins its members again after a
//! recovery (decision 0072). Every action may be repeated, by any leader.

use std::sync::Arc;
use std::time::Duration;

use codec::{ClientId, TopicFilter};
use raft_store::model::command::MoveShared;
use raft_store::{
    Command, Declaration, Feature, GroupCommand, Joiner, Machine, Response, Shard, ShardId,
    is_group_queue,
};
use tokio::time::timeout;

use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::leader_duties::propose_as_leader;
use crate::cluster::proposal::propose;
use crate::cluster::{session_purge, upgrade};
use crate::delivery::incarnation::LocalIncarnation;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most members that one batch enrolls, or takes messages from.
const MEMBERS_MAX: usize = 256;
const MOVED_MAX: u32 = 2_048;
/// How long a starting node delays its readiness for the queues.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether the groups and declarations of all shards are in shard 0.
pub(crate) fn is_complete(broker: &Broker) -> bool {
    let is_joined =
        |it: &Machine| it.is_lending() && !it.awaited().any(|it| matches!(it, Joiner::Shard(_)));
    broker
        .shards
        .shard(ShardId::ZERO)
        .is_some_and(|zero| zero.with_machine(is_joined))
}

/// Waits briefly for the queues if they are about to start, so that a new cluster assigns no message.
pub(crate) async fn wait_if_due(broker: &Broker) {
    let is_due = || Feature::GroupQueues.is_in(upgrade::due_version(broker));
    let routes = &broker.dispatch.routes;
    let started = routes.until(|| !is_due() || is_complete(broker));
    timeout(START_TIMEOUT, started).await.ok();
}

/// Starts and joins the shards that this node leads, and joins the node. Ends when all have joined: a
/// recovery requires a restart.
pub(crate) async fn run(broker: Arc<Broker>) {
    let Some(zero) = broker.shards.shard(ShardId::ZERO) else {
        return;
    };
    loop {
        ticks::pause(POLL_INTERVAL).await;
        let Some(local) = broker.serving() else {
            continue;
        };
        let (is_lending, awaited) =
            zero.with_machine(|it| (it.is_lending(), Vec::from_iter(it.awaited())));
        if is_lending && awaited.is_empty() {
            return;
        }
        let own = Joiner::Node(local.id.node, local.id.incarnation);
        if awaited.contains(&own) && local.routes.is_lending() {
            join_node(&local, own).await;
        }
        for shard in broker.shards.iter().filter(|it| it.is_leader()) {
            if (is_lending || shard.id() == ShardId::ZERO)
                && shard.with_machine(Machine::may_start_lending)
            {
                let start = GroupCommand::Start {
                    shards: broker.shards.count(),
                };
                propose_as_leader(&broker, shard.id(), &[start.into()]).await;
            } else if awaited.contains(&Joiner::Shard(shard.id()))
                && shard.with_machine(Machine::is_lending)
            {
                join_shard(&broker, &local, shard, zero).await;
            }
        }
    }
}

/// Makes the connections report their subscriptions. One that subscribes later does so by itself.
async fn join_node(local: &LocalIncarnation, own: Joiner) {
    for member in local.registry.shared_members() {
        member.mailbox.member.request_review();
        member.mailbox.announce();
    }
    while local
        .registry
        .shared_members()
        .iter()
        .any(|it| it.mailbox.member.must_review())
    {
        ticks::pause(POLL_INTERVAL).await;
    }
    // It follows their reports in this node's stream.
    propose(local, ShardId::ZERO, &GroupCommand::Joined(own).into())
        .await
        .ok();
}

/// Returns `None` if it must be repeated.
async fn join_shard(
    broker: &Broker,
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
            broker,
            shard.id(),
            &[GroupCommand::Enroll(unenrolled).into()],
        )
        .await
        .first()?;
    }
    let last_report = shard.with_machine(Machine::last_report);
    if shard.id() != ShardId::ZERO {
        move_declarations(broker, local, shard).await?;
    }
    move_backlogs(broker, shard).await?;
    while zero.with_machine(|it| it.reports_taken(shard.id()) < last_report) {
        shard.is_leader().then_some(())?;
        ticks::pause(POLL_INTERVAL).await;
    }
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

/// Declares the groups of a shard in shard 0, and ends their queues, whose messages follow.
async fn move_declarations(broker: &Broker, local: &LocalIncarnation, shard: &Shard) -> Option<()> {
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
            &GroupCommand::Declare(group, Some(declaration)).into(),
        )
        .await;
        (response.ok()? == Response::Done).then_some(())?;
        // Every node must have the new route before it loses the old one.
        propose(local, ShardId::ZERO, &Command::Barrier)
            .await
            .ok()?;
        broker.wait_until_in_force(ShardId::ZERO).await;
        session_purge::purge_in(broker, local, shard.id(), &view)
            .await
            .ok()?;
    }
    Some(())
}

/// Takes the messages that members have queued, as fast as they leave the outbox.
async fn move_backlogs(broker: &Broker, shard: &Shard) -> Option<()> {
    let mut left: Vec<(TopicFilter, ClientId)> = Vec::new();
    for group in shard.with_machine(Machine::shared_groups) {
        let members = group
            .members
            .into_iter()
            .filter(|it| it.queued > 0 && !is_group_queue(&it.client_id));
        left.extend(members.map(|it| (group.filter.clone(), it.client_id)));
    }
    while !left.is_empty() {
        shard.is_leader().then_some(())?;
        if shard.with_machine(Machine::is_deletion_paused) {
            ticks::pause(POLL_INTERVAL).await;
            continue;
        }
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
        let responses = propose_as_leader(broker, shard.id(), &commands).await;
        (responses.len() == orders.len()).then_some(())?;
        let unfinished = orders
            .into_iter()
            .zip(responses.iter())
            .filter(|(_, it)| !matches!(it, Response::Published { matched: 0, .. }));
        left.extend(unfinished.map(|(order, _)| (order.filter, order.client_id)));
    }
    Some(())
}
