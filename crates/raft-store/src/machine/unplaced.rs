//! PURE. Shared messages that have lost their target. Once the shard lends, steps move them to the queues
//! of their groups. Until then, its leader places each.

use session::group::{Group, Job};
use session::{BodyRef, DropCause};

use super::Machine;
use super::groups::{keyed_publisher, moved_key};
use super::lending::Bounded;
use super::shared::SharedReach;
use crate::model::command::{Effect, OutboxTarget};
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
}
