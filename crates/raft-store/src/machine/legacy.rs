//! PURE. Below cluster version 8: assigns a shared message to a member in this shard (decision 0017).
//!
//! The group's strategy chooses the member, preferring connected ones and skipping those with a full
//! queue. The round-robin counter and the strategy are replicated, so every replica chooses the same.

use std::iter::once;
use std::sync::Arc;

use codec::{ClientId, Qos};
use session::{Body, Delivery, DropCause, Session, effective_qos};

use super::Machine;
use super::groups::stored_affinity;
use super::outbox::Item;
use super::publish::Offered;
use super::shared::{SharedCopy, SharedMembers, SharedReach};
use crate::model::command::{Effect, OutboxTarget, Response};

/// Maximum number of members tried before a message counts as refused, to bound its work.
const ATTEMPTS_MAX: usize = 32;
/// The number of connected members whose loads are compared for a new message.
const COMPARED_MAX: usize = 8;

impl SharedMembers {
    /// Returns the next member to try in this `rotation`, after `tried` unsuccessful attempts.
    fn candidate(&self, copy: &SharedCopy<'_>, rotation: u64, tried: usize) -> Option<&ClientId> {
        let group = self.groups.get(&**copy.share)?;
        let (list, place) = match tried.checked_sub(group.connected.len()) {
            None => (&group.connected, tried),
            Some(place) => (&group.offline, place),
        };
        if place >= list.len() {
            return None;
        }
        let first = match copy.affinity {
            Some(affinity) => affinity.choose(list.iter().map(ClientId::as_str)),
            None => router::choose(list.len(), rotation),
        };
        let at = first?.saturating_add(place);
        list.get(at.checked_rem(list.len())?)
    }
}

impl Machine {
    pub(super) fn assign_shared(
        &mut self,
        copy: &SharedCopy<'_>,
        effects: &mut Vec<Effect>,
    ) -> SharedReach {
        let rotation = self.next_rotation;
        self.next_rotation = rotation.wrapping_add(1);
        let mut reach = SharedReach::NoMember;
        let mut last_full = None;
        let best = self.least_loaded(copy, rotation);
        for tried in once(best).chain((0..ATTEMPTS_MAX).filter(|tried| *tried != best)) {
            let Some(member) = self.shared.candidate(copy, rotation, tried) else {
                break;
            };
            let member = member.clone();
            let Some(delivery) = self.shared_delivery(&member, copy) else {
                continue;
            };
            match self.offer(&member, delivery, true, effects) {
                Offered::NoSession => {}
                Offered::Taken | Offered::Dropped => return SharedReach::Delivered,
                Offered::Full => {
                    reach = SharedReach::Full;
                    last_full = Some(member);
                }
            }
        }
        // Report only the last full queue.
        if let Some(member) = last_full {
            effects.push(self.queue_full(&member, self.bodies.topic(copy.body.id)));
        }
        reach
    }

    /// Returns the candidate to try first. With round robin, that is the next connected member that
    /// can take the message immediately or, failing that, the one with the shortest queue.
    fn least_loaded(&self, copy: &SharedCopy<'_>, rotation: u64) -> usize {
        let group = self.shared.groups.get(&**copy.share);
        let connected = group.map_or(0, |group| group.connected.len());
        if copy.affinity.is_some() || connected < 2 || !self.maintains_queues() {
            return 0;
        }
        let mut best = (u64::MAX, 0);
        for tried in 0..connected.min(COMPARED_MAX) {
            let member = self.shared.candidate(copy, rotation, tried);
            let Some(record) = member.and_then(|member| self.sessions.get(member)) else {
                continue;
            };
            let queued = record.queue_len();
            if queued == 0
                && record
                    .session
                    .as_deref()
                    .is_some_and(Session::has_window_capacity)
            {
                return tried;
            }
            best = best.min((queued, tried));
        }
        best.1
    }

    /// Builds a member's copy, with only its own identifier [MQTT-3.3.4-3] and its granted QoS
    /// [MQTT-4.8.2-3]. Returns `None` if the member does not use the durable plane.
    fn shared_delivery(&self, member: &ClientId, copy: &SharedCopy<'_>) -> Option<Delivery> {
        let subscription = self.session(member)?.subscription(copy.share)?;
        let qos = effective_qos(copy.qos, subscription.options.qos);
        let identifier = subscription
            .identifier
            .or_else(|| stored_affinity(member, copy.affinity?));
        (qos != Qos::AtMostOnce).then(|| Delivery {
            body: Body::Stored(copy.body),
            qos,
            retain: subscription.options.retain_as_published && copy.retain,
            identifiers: identifier.into_iter().collect(),
            share: Some(Arc::clone(copy.share)),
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
