//! PURE. Shared subscriptions as work queues: the view from which a leader decides what to move,
//! and the move of deliveries from a member to the unplaced queue (decision 0017).
//! From cluster version 8, a group lends its jobs instead, so start reading at `lending.rs`.
//!
//! The stored formats have no field for the key of a sticky group's job, so two other fields carry
//! it: the Subscription Identifier in a group's queue ([`stored_affinity`]), and the publisher's
//! client ID in the outbox ([`keyed_publisher`]).

use std::sync::Arc;

use codec::{ClientId, Qos, ReasonCode, SubscriptionIdentifier, TopicFilter};
use router::Affinity;
use session::group::{Group, Outcome};
use session::{Delivery, DropCause, Input, Resend};

use super::Machine;
use crate::model::command::{Effect, MoveShared, Refusal, Response};
use crate::model::feature::Feature;
use crate::model::paging::FREED_BODY;

/// The client ID of a declared group's queue is this prefix, which clients cannot use, and its
/// filter.
pub(super) const QUEUE_PREFIX: &str = "$admin/";
/// A move ends at about this size, because unplaced messages count toward the limit of the outbox.
const MOVE_BYTES_MAX: u64 = 4 << 20;
/// A move passes at most this many deliveries of other subscriptions.
const PASSED_MAX: usize = 4_096;
/// The number of offline members without messages that a view lists.
const IDLE_LISTED_MAX: usize = 100;

/// The persistent members that one shared subscription has in a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupView {
    /// The whole filter, `$share/…`.
    pub filter: TopicFilter,
    /// The connected members, those with messages, and some of the others.
    pub members: Vec<MemberView>,
}

/// A member of a shared subscription. The counts include the deliveries of its other subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The client, or the queue of a declared group.
    pub client_id: ClientId,
    /// Epoch of its last connection.
    pub epoch: crate::model::ids::Epoch,
    /// The limit on deliveries in flight; `None` if it is offline.
    pub window: Option<u16>,
    /// Deliveries that it has not acknowledged.
    pub in_flight: u64,
    /// Deliveries that were not sent.
    pub queued: u64,
    /// The size of the deliveries that were not sent.
    pub queued_bytes: u64,
}

/// Returns the client ID of the session that queues for a declared group.
#[must_use]
pub fn group_queue_id(filter: &TopicFilter) -> Option<ClientId> {
    ClientId::new(&format!("{QUEUE_PREFIX}{}", filter.as_str())).ok()
}

/// Returns whether a session is the queue of a declared group.
#[must_use]
pub fn is_group_queue(client_id: &ClientId) -> bool {
    let filter = client_id.as_str().strip_prefix(QUEUE_PREFIX);
    filter.is_some_and(|filter| filter.starts_with("$share/"))
}

/// Returns the group for which a session queues.
#[must_use]
pub fn group_of_queue(client_id: &ClientId) -> Option<Group> {
    let filter = TopicFilter::try_from(client_id.as_str().strip_prefix(QUEUE_PREFIX)?).ok()?;
    filter.is_shared().then(|| Arc::new(filter))
}

/// Returns the key of the jobs with an affinity.
pub(super) fn key_of(affinity: Affinity) -> u32 {
    u32::from(affinity.short()).saturating_add(1)
}

/// Encodes the key of a moved job as a publisher's client ID. A job without a key uses 0.
pub(super) fn keyed_publisher(key: u32) -> Option<ClientId> {
    ClientId::new(&format!("{QUEUE_PREFIX}$share/{key}")).ok()
}

/// Decodes the key from a [`keyed_publisher`]. Returns `None` if the message was not moved.
pub(super) fn moved_key(publisher: &ClientId) -> Option<u32> {
    publisher
        .as_str()
        .strip_prefix(QUEUE_PREFIX)?
        .strip_prefix("$share/")?
        .parse()
        .ok()
}

/// Returns the Subscription Identifier in which the queue of a declared group keeps the affinity of
/// a message. The queue never sends, and a delivery does not know its publisher.
pub(super) fn stored_affinity(
    member: &ClientId,
    affinity: Affinity,
) -> Option<SubscriptionIdentifier> {
    if !is_group_queue(member) {
        return None;
    }
    SubscriptionIdentifier::new(key_of(affinity))
}

/// Returns the publisher of a delivery that leaves a member. From the queue of a declared group, it
/// is the same for all messages with the same affinity.
pub(super) fn moved_publisher(member: &ClientId, delivery: &Delivery) -> ClientId {
    if is_group_queue(member)
        && let Some(key) = delivery.identifiers.first()
        && let Some(publisher) = keyed_publisher(key.get())
    {
        return publisher;
    }
    member.clone()
}

impl Machine {
    /// Returns every shared subscription that has persistent members in this shard. O(members).
    #[must_use]
    pub fn shared_groups(&self) -> Vec<GroupView> {
        let mut views = Vec::new();
        for (filter, client_ids) in self.shared.groups() {
            let mut members = Vec::new();
            let mut idle = 0_usize;
            for member in client_ids.filter_map(|it| self.member_view(it)) {
                let is_idle =
                    member.window.is_none() && member.in_flight == 0 && member.queued == 0;
                if is_idle {
                    idle = idle.saturating_add(1);
                }
                if !is_idle || idle <= IDLE_LISTED_MAX || is_group_queue(&member.client_id) {
                    members.push(member);
                }
            }
            views.push(GroupView {
                filter: filter.clone(),
                members,
            });
        }
        views
    }

    /// Returns the limits that the queue of a declared group was created with.
    #[must_use]
    pub fn group_queue_limits(&self, client_id: &ClientId) -> Option<session::SessionLimits> {
        Some(self.session(client_id)?.meta().limits)
    }

    fn member_view(&self, client_id: &ClientId) -> Option<MemberView> {
        let record = self.sessions.get(client_id)?;
        let session = record.session.as_deref()?;
        Some(MemberView {
            client_id: client_id.clone(),
            epoch: record.epoch,
            window: session.meta().window(),
            in_flight: session.inflight_len().try_into().ok()?,
            queued: record.counted_len(),
            queued_bytes: record.queue_bytes(),
        })
    }

    /// Takes the oldest deliveries of a group from a member, so that the leader can place them
    /// anew. Responds with their number.
    pub(super) fn move_shared(
        &mut self,
        order: &MoveShared,
        effects: &mut Vec<Effect>,
    ) -> Response {
        if !self.maintains_queues() {
            return Response::Refused(Refusal::Malformed);
        }
        let record = self.sessions.get(&order.client_id);
        let Some(record) = record.filter(|it| it.epoch == order.epoch && !it.is_unpaged()) else {
            return Response::Refused(Refusal::StaleEpoch);
        };
        let is_offline = record.connections().next().is_none();
        if self.is_lender() && is_group_queue(&order.client_id) {
            return Response::Refused(Refusal::Malformed);
        }
        let max = u64::from(order.max).min(self.budget.allowance());
        let mut moved = if is_offline && !self.is_lending() {
            self.take_sent(&order.client_id, &order.filter, max, effects)
        } else {
            Vec::new()
        };
        let left = max.saturating_sub(moved.len().try_into().unwrap_or(u64::MAX));
        moved.extend(self.take_queued(order, left, effects));
        let matched = moved.len().try_into().unwrap_or(u32::MAX);
        self.budget.spend(matched.into());
        for delivery in moved {
            self.reassign(&order.client_id, delivery);
        }
        self.process_outputs(&order.client_id, &mut Vec::new(), effects);
        self.drop_expired_after_move(&order.client_id, effects);
        self.report_if_emptied(&order.client_id, effects);
        Response::Published {
            matched,
            rejected: false,
        }
    }

    /// Drops the expired deliveries that a move has brought to the front of a queue. Freed ones
    /// start no search, so they might never be counted.
    fn drop_expired_after_move(&mut self, member: &ClientId, effects: &mut Vec<Effect>) {
        if self.has(Feature::ExactLimits) {
            let mut outputs = Vec::new();
            let dropped = self.drop_expired(member, &mut outputs);
            self.budget.spend(dropped);
            self.process_outputs(member, &mut outputs, effects);
        }
    }

    /// Ends the unacknowledged QoS 1 deliveries of an offline member. Loans are recorded as failed,
    /// and the other deliveries are returned for the caller to reassign.
    /// One at QoS 2 stays [MQTT-4.8.2-5], except in the queue of a declared group, which never
    /// sends.
    pub(super) fn take_sent(
        &mut self,
        member: &ClientId,
        group: &TopicFilter,
        max: u64,
        effects: &mut Vec<Effect>,
    ) -> Vec<Delivery> {
        let in_flight = self.session(member).map(session::Session::resume);
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        let mut inputs = Vec::new();
        let mut taken = Vec::new();
        for resend in in_flight.unwrap_or_default() {
            if inputs.len() >= max {
                break;
            }
            let Resend::Publish {
                packet_id,
                delivery,
                position,
            } = resend
            else {
                continue;
            };
            if delivery.share.as_deref() != Some(group) {
                continue;
            }
            // The session forgets the delivery as if its client had acknowledged it.
            inputs.push(match delivery.qos {
                Qos::AtLeastOnce => Input::Puback { packet_id },
                Qos::ExactlyOnce if is_group_queue(member) => Input::Pubrec {
                    packet_id,
                    reason_code: ReasonCode::UnspecifiedError,
                },
                Qos::AtMostOnce | Qos::ExactlyOnce => continue,
            });
            if !self.return_loan(member, position, Outcome::Failed) {
                taken.push(delivery);
            }
        }
        for delivery in &taken {
            self.bodies.retain(delivery.body.id());
        }
        let mut outputs = Vec::new();
        self.apply_inputs(member, inputs, &mut outputs);
        self.process_outputs(member, &mut outputs, effects);
        taken
    }

    /// Removes up to `max` deliveries of the group from a member's queue. Those of other
    /// subscriptions keep their order, and close the gaps. Freed ones are dropped: they belong to
    /// no group, and would collect until no move could pass them.
    fn take_queued(
        &mut self,
        order: &MoveShared,
        max: u64,
        effects: &mut Vec<Effect>,
    ) -> Vec<Delivery> {
        let drops_freed = self.has(Feature::ExactLimits);
        let Some(record) = self.sessions.get_mut(&order.client_id) else {
            return Vec::new();
        };
        let (Some(session), Some(queue)) = (&mut record.session, &mut record.queue) else {
            return Vec::new();
        };
        let mut taken = Vec::new();
        let mut passed = Vec::new();
        let mut count = 0_u64;
        let mut bytes = 0_u64;
        let mut freed = 0_usize;
        while count < max
            && bytes < MOVE_BYTES_MAX
            && passed.len() < PASSED_MAX
            && freed < PASSED_MAX
            && let Some(delivery) = self.segments.pop_front(queue)
        {
            if order.selects(&delivery) {
                count = count.saturating_add(1);
                bytes = bytes.saturating_add(delivery.body.size_bytes().into());
                taken.push(delivery);
            } else if drops_freed && delivery.body.id() == FREED_BODY {
                freed = freed.saturating_add(1);
                effects.push(Effect::Dropped {
                    cause: DropCause::Expired,
                });
            } else {
                passed.push(delivery);
            }
        }
        let freed = u64::try_from(freed).unwrap_or(u64::MAX);
        self.budget.spend(freed);
        self.budget
            .spend(passed.len().try_into().unwrap_or(u64::MAX));
        for delivery in passed.into_iter().rev() {
            self.segments.push_front(queue, delivery);
        }
        session.skip_backlog(count.saturating_add(freed));
        if record.queue.as_ref().is_some_and(|queue| queue.len == 0) {
            record.queue = None;
        }
        taken
    }
}

impl MoveShared {
    fn selects(&self, delivery: &Delivery) -> bool {
        delivery.share.as_deref() == Some(&self.filter)
    }
}
