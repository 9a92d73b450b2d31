//! The leader of a shard moves the messages of shared subscriptions to the members that can take them.
//!
//! A move has two atomic steps: `MoveShared` takes deliveries from a member, and `Place` gives them a
//! target. In between they wait in the unplaced queue, as do those of a session that has ended. The
//! leader decides from its own replicas and clock, so none of this is replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::{ClientId, Qos, TopicFilter};
use raft_store::model::command::MoveShared;
use raft_store::{
    Command, Epoch, GroupView, Machine, MemberView, OutboxTarget, Response, Shard, ShardId,
    SharedItem, is_group_queue,
};
use router::Strategy;
use tokio::time::sleep;

use super::receivers::{Receivers, Slot, own_lane};
use crate::base::ticks::{self, Rest};
use crate::cluster::broker::Broker;
use crate::cluster::groups::STALLED_AFTER;
use crate::cluster::leader_duties::propose_as_leader;
use crate::cluster::wills;
use crate::delivery::incarnation::LocalIncarnation;

/// The interval between rounds while nothing is to be moved, and while a backlog waits for capacity.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// The pause that follows the reading of the replicas.
const REST: Rest = Rest {
    factor: 10,
    max: Duration::from_secs(1),
};
/// The most messages that are placed in a round, or moved by a command.
const BATCH_MAX: usize = 2_048;
/// The most outbox items that are examined.
const ITEMS_MAX: usize = 16_384;
/// A connected member gives up queued messages once it has had some for this long.
const BEHIND_AFTER: Duration = Duration::from_millis(300);
/// How long a member is left alone after a move has found nothing.
const FRUITLESS_DELAY: Duration = Duration::from_secs(5);

/// Since when the leader has seen a member in its current state.
#[derive(Clone, Copy)]
struct Seen {
    epoch: Epoch,
    is_connected: bool,
    /// Since when it has been offline or, if it is connected, has had a queue.
    since: Instant,
    oldest_in_flight: Option<u64>,
    unacknowledged_since: Instant,
    not_before: Instant,
}

/// The state of the leader between rounds.
#[derive(Default)]
struct Mover {
    seen: BTreeMap<(TopicFilter, ClientId), Seen>,
}

/// The commands of one round.
#[derive(Default)]
struct Plan {
    commands: Vec<Command>,
    /// Whether messages may have to move soon.
    is_busy: bool,
}

/// Moves messages while this node leads the shard. Runs until the node stops.
pub(crate) async fn run(broker: Arc<Broker>, shard: ShardId) {
    let Some(replica) = broker.shards.shard(shard) else {
        return;
    };
    let mut mover = Mover::default();
    loop {
        let began = Instant::now();
        // Look up under the lease, so that the table has every acknowledged subscription.
        let Some(local) = broker
            .serving()
            .filter(|_| replica.is_leader() && !replica.with_machine(Machine::is_lending))
        else {
            mover = Mover::default();
            ticks::pause(IDLE_INTERVAL).await;
            continue;
        };
        let Plan { commands, is_busy } = mover.plan(&broker, &local, replica);
        let pause = REST.after(began.elapsed());
        let responses = propose_as_leader(&broker, shard, &commands).await;
        let has_moved = mover.record(&commands, &responses);
        match (has_moved, is_busy) {
            (true, _) => {}
            (false, true) => sleep(pause.max(BUSY_INTERVAL)).await,
            (false, false) => ticks::pause(pause.max(IDLE_INTERVAL)).await,
        }
    }
}

impl Seen {
    fn of(member: &MemberView, before: Option<Self>, now: Instant) -> Self {
        let is_connected = member.window.is_some();
        let same = before.filter(|it| it.epoch == member.epoch && it.is_connected == is_connected);
        let waiting = same.filter(|it| {
            it.oldest_in_flight.is_some() && it.oldest_in_flight == member.oldest_in_flight
        });
        Self {
            epoch: member.epoch,
            is_connected,
            since: same
                .filter(|_| !is_connected || member.queued > 0)
                .map_or(now, |it| it.since),
            oldest_in_flight: member.oldest_in_flight,
            unacknowledged_since: waiting.map_or(now, |it| it.unacknowledged_since),
            not_before: same.map_or(now, |it| it.not_before),
        }
    }

    fn is_stalled(&self, member: &MemberView) -> bool {
        let is_full = member
            .window
            .is_some_and(|window| member.in_flight >= window.into());
        is_full && self.unacknowledged_since.elapsed() >= STALLED_AFTER
    }
}

impl Mover {
    fn plan(&mut self, broker: &Broker, local: &LocalIncarnation, replica: &Shard) -> Plan {
        let (groups, unplaced, lane) = replica.with_machine(|machine| {
            let items = |target: OutboxTarget| machine.shared_items(target, ITEMS_MAX);
            (
                machine.shared_groups(),
                items(OutboxTarget::Unplaced),
                items(own_lane(local)),
            )
        });
        let has_backlog = |member: &MemberView| member.queued > 0 || member.window.is_none();
        let is_quiet =
            unplaced.is_empty() && !groups.iter().flat_map(|it| &it.members).any(has_backlog);
        if is_quiet {
            self.seen.clear();
            return Plan::default();
        }
        let mut receivers = self.survey(broker, local, replica, (&groups, &unplaced, &lane));
        let mut plan = Plan {
            commands: place(local, replica, &unplaced, &mut receivers),
            is_busy: !unplaced.is_empty(),
        };
        if replica.with_machine(Machine::maintains_queues) {
            for group in &groups {
                let receivers = receivers.remove(&group.filter).unwrap_or_default();
                self.take_from_donors(broker, local, (group, &receivers), &mut plan);
            }
        }
        plan
    }

    /// Updates what is known of all members, and returns the capacity of each group that has messages
    /// in this shard.
    fn survey(
        &mut self,
        broker: &Broker,
        local: &LocalIncarnation,
        replica: &Shard,
        (groups, unplaced, lane): (&[GroupView], &[SharedItem], &[SharedItem]),
    ) -> BTreeMap<TopicFilter, Receivers> {
        let mut receivers: BTreeMap<TopicFilter, Receivers> = BTreeMap::new();
        for filter in groups
            .iter()
            .map(|it| &it.filter)
            .chain(unplaced.iter().map(|it| &*it.filter))
        {
            if !receivers.contains_key(filter) {
                receivers.insert(filter.clone(), Receivers::new(local, filter, lane));
            }
        }
        let (mut before, now) = (std::mem::take(&mut self.seen), Instant::now());
        for shard in broker.shards.iter() {
            let is_own = shard.id() == replica.id();
            let others = (!is_own).then(|| shard.with_machine(Machine::shared_groups));
            // What is on its way to another shard is not in its members' counts yet.
            let on_the_way = replica
                .with_machine(|it| it.shared_items(OutboxTarget::Shard(shard.id()), ITEMS_MAX));
            let taken = shard.with_machine(|machine| machine.taken_from(replica.id()));
            for group in others.as_deref().unwrap_or(groups) {
                let is_fed = on_the_way
                    .iter()
                    .any(|it| it.number > taken && *it.filter == group.filter);
                let Some(receivers) = receivers.get_mut(&group.filter) else {
                    continue;
                };
                for member in &group.members {
                    let key = (group.filter.clone(), member.client_id.clone());
                    let seen = Seen::of(member, before.remove(&key), now);
                    if !seen.is_stalled(member) && !is_fed {
                        receivers.add(shard.id(), member);
                    }
                    self.seen.insert(key, seen);
                }
            }
        }
        receivers
    }

    /// Adds the moves from the members of a group that are offline, stalled or behind.
    fn take_from_donors(
        &self,
        broker: &Broker,
        local: &LocalIncarnation,
        (group, receivers): (&GroupView, &Receivers),
        plan: &mut Plan,
    ) {
        let connected = local.routes.group_members(&group.filter);
        let connected = connected
            .persistent
            .saturating_add(connected.on_live_plane());
        let is_round_robin = local.routes.strategies.of(&group.filter) == Strategy::Turns;
        let mut capacity = receivers.capacity().min(BATCH_MAX as u64);
        for member in &group.members {
            let key = (group.filter.clone(), member.client_id.clone());
            let Some(seen) = self
                .seen
                .get(&key)
                .filter(|it| it.not_before <= Instant::now())
            else {
                continue;
            };
            let is_queue = is_group_queue(&member.client_id);
            let movable = if !seen.is_connected {
                let is_due = is_queue || seen.since.elapsed() >= broker.config.mqtt.shared_grace;
                u64::from(is_due).saturating_mul(member.queued.saturating_add(member.in_flight))
            } else if seen.is_stalled(member) {
                member.queued
            } else {
                let is_behind =
                    is_round_robin && receivers.has_idle && seen.since.elapsed() >= BEHIND_AFTER;
                u64::from(is_behind).saturating_mul(member.queued.div_ceil(2))
            };
            let has_others = connected > u64::from(seen.is_connected);
            // New messages reach members with clean sessions through the queue of a declared group.
            plan.is_busy |= has_others && (movable > 0 || is_queue);
            let max = movable.min(capacity);
            if max > 0 && has_others {
                capacity -= max;
                plan.commands.push(Command::MoveShared(MoveShared {
                    client_id: member.client_id.clone(),
                    epoch: member.epoch,
                    filter: group.filter.clone(),
                    max: max.try_into().unwrap_or(u32::MAX),
                }));
            }
        }
    }

    /// Returns whether a move has taken messages, which the next round places.
    fn record(&mut self, commands: &[Command], responses: &[Response]) -> bool {
        let mut has_moved = false;
        for (command, response) in commands.iter().zip(responses) {
            let Command::MoveShared(order) = command else {
                continue;
            };
            let key = (order.filter.clone(), order.client_id.clone());
            if matches!(response, Response::Published { matched: 1.., .. }) {
                has_moved = true;
            } else if let Some(seen) = self.seen.get_mut(&key).filter(|_| !is_group_queue(&key.1)) {
                seen.not_before = Instant::now() + FRUITLESS_DELAY;
            }
        }
        has_moved
    }
}

/// Returns the commands that place unplaced items, each within the capacity of its group.
fn place(
    local: &LocalIncarnation,
    replica: &Shard,
    unplaced: &[SharedItem],
    receivers: &mut BTreeMap<TopicFilter, Receivers>,
) -> Vec<Command> {
    let placed = unplaced.iter().filter_map(|item| {
        let slot = receivers.get_mut(&*item.filter)?.take(item.size_bytes);
        let qos = || {
            let read = replica.outbox_items(
                OutboxTarget::Unplaced,
                item.number.saturating_sub(1),
                1,
                usize::MAX,
            );
            read.front().map(|(_, item)| item.body.message.qos)
        };
        let to = match slot {
            Slot::Wait => return None,
            Slot::Live => Some(own_lane(local)),
            Slot::Shard(shard) if qos()? != Qos::AtMostOnce => Some(OutboxTarget::Shard(shard)),
            Slot::Shard(_) | Slot::Any => wills::target_of_item(local, &item.filter, qos()?),
        };
        let to = to.filter(|target| *target != OutboxTarget::Unplaced);
        Some(Command::Place {
            number: item.number,
            to,
        })
    });
    placed.take(BATCH_MAX).collect()
}
