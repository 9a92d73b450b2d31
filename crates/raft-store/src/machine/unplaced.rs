//! PURE. Shared messages that have lost their target. Once the shard lends, steps move them to the queues
//! of their groups. Until then, its leader places each.

use session::group::{Group, Job};
use session::{BodyRef, DropCause};

use super::Machine;
use super::groups::{keyed_publisher, moved_key};
use super::lending::Bounded;
use super::outbox::Item;
use super::shared::{SharedCopy, SharedReach};
use crate::model::command::{Effect, OutboxTarget, Response};
use crate::model::ids::ShardId;

impl Machine {
    /// Returns the oldest unplaced item that a step must move.
    pub(super) fn next_to_requeue(&self) -> Option<u64> {
        let unplaced = self
            .outbox
            .target(OutboxTarget::Unplaced)
            .filter(|_| self.is_lending())?;
        unplaced.items.keys().next().copied()
    }

    /// Step: moves unplaced items to their queues, or to the outbox for shard 0.
    pub(super) fn requeue_unplaced(&mut self, effects: &mut Vec<Effect>) {
        while self.budget.left > 0
            && let Some(number) = self.next_to_requeue()
            && let Some(mut item) = self.take_item(OutboxTarget::Unplaced, number)
        {
            self.budget.spend(1);
            let key = moved_key(&item.publisher).unwrap_or(0);
            if !self.is_lender() {
                item.publisher = keyed_publisher(key).unwrap_or(item.publisher);
                self.put_item(OutboxTarget::Shard(ShardId::ZERO), item);
                continue;
            }
            if !item
                .share
                .is_some_and(|group| self.queue_moved(&group, item.body, key, effects))
            {
                effects.push(Effect::Dropped {
                    cause: DropCause::NoMember,
                });
            }
            self.bodies.release(item.body.id);
        }
    }

    /// Queues a message that was accepted before. Returns false if its group has ended.
    pub(super) fn queue_moved(
        &mut self,
        group: &Group,
        body: BodyRef,
        key: u32,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let job = self.bodies.load(body.id).map(|it| Job {
            body,
            qos: it.qos,
            retain: it.retain,
            key: (key > 0).then_some(key),
        });
        job.is_some_and(|job| {
            matches!(
                self.queue_job(group, job, Bounded::No, effects),
                SharedReach::Delivered
            )
        })
    }

    /// Assigns a target to an unplaced item. The item stays unplaced if the target is unusable.
    pub(super) fn place(
        &mut self,
        number: u64,
        to: Option<OutboxTarget>,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let placed = !self.is_lending() && self.try_place(number, to, effects);
        Response::Claimed { claimed: placed }
    }

    fn try_place(
        &mut self,
        number: u64,
        to: Option<OutboxTarget>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(item) = self.outbox.item(OutboxTarget::Unplaced, number).cloned() else {
            return false;
        };
        let lane = match to {
            None => {
                let cause = DropCause::NoMember;
                effects.push(Effect::Dropped { cause });
                None
            }
            Some(OutboxTarget::Unplaced) => return false,
            Some(OutboxTarget::Node(node, of)) if self.is_incarnation_over(node, of) => {
                return false;
            }
            Some(OutboxTarget::Shard(shard)) if shard == self.shard => {
                if !self.deliver_item(&item, effects) {
                    return false;
                }
                None
            }
            Some(target @ (OutboxTarget::Shard(_) | OutboxTarget::Node(..))) => Some(target),
        };
        self.take_item(OutboxTarget::Unplaced, number);
        match lane {
            None => self.bodies.release(item.body.id),
            Some(target) => {
                let number = self.put_item(target, item);
                self.notify_node(target, number, effects);
            }
        }
        true
    }

    /// Delivers an item to a member in this shard, without needing the body's content.
    fn deliver_item(&mut self, item: &Item, effects: &mut Vec<Effect>) -> bool {
        let (Some(share), Some(body)) = (&item.share, self.bodies.load(item.body.id)) else {
            return false;
        };
        let copy = SharedCopy {
            share,
            body: item.body,
            qos: body.qos,
            retain: body.retain,
            // The topic may be in memory on some replicas and only on disk on others.
            affinity: None,
        };
        self.deliver_shared_or_drop(&copy, effects)
    }
}
