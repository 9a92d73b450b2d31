//! Takes the deliveries whose turn has come, and sends, sets aside or drops each.

use std::mem;
use std::sync::Arc;

use codec::{PacketId, TopicName};

use super::order::key;
use super::{
    Acknowledgement, Assigned, Event, Loss, Output, Sender, Standing, Step, Transmission, bytes_of,
};
use crate::delivery::{Delivery, StoredMessage};

/// What shows that the shard has recorded a drop.
#[derive(Clone, Copy, Debug)]
pub(super) enum DropProof {
    /// The session no longer has this position.
    Gone(u64),
    /// The session asks for the PUBREL of a QoS 2 exchange that an earlier connection may have started.
    Released(PacketId),
}

impl Sender {
    /// Sends what is due, until about `bytes` have been sent.
    pub(super) fn send(&mut self, mut bytes: usize, step: &mut Step<'_>) {
        self.mark_held(step);
        let before = step.out.len();
        while bytes > 0 {
            let first_unsent = self.has_marks().then(|| match self.queue.front() {
                Some(next) => next.position,
                None => step.facts.extent(self.assigned).first_unassigned,
            });
            if let Some(held) = first_unsent.and_then(|first| self.release_held(first)) {
                bytes = bytes.saturating_sub(bytes_of(&held));
                self.send_at_most_once(held, step);
            } else if !first_unsent.is_some_and(|first| self.finish_replays(first, step)) {
                let Some(next) = self.pop_sendable() else {
                    return;
                };
                let size = bytes_of(&next.delivery);
                if let Some(waiting) = self.send_assigned(next, step) {
                    return self.queue.push_front(waiting);
                }
                // The caller stops at a call without outputs, and parking has none.
                bytes = bytes.saturating_sub(if step.out.len() > before { size } else { 0 });
            }
        }
    }

    /// Returns the oldest held QoS 0 message, if the deliveries that must precede it have been sent.
    fn release_held(&mut self, first_unsent: u64) -> Option<Delivery> {
        let order = self.order.as_mut()?;
        let topic = order.oldest_held_topic()?;
        if self
            .replay
            .as_ref()
            .is_some_and(|it| it.has_follower(topic))
        {
            return None;
        }
        order.release(first_unsent)
    }

    fn pop_sendable(&mut self) -> Option<Assigned> {
        let in_flight = &self.in_flight;
        let has_quota = in_flight.quota_used() < usize::from(self.window);
        // The session may reuse the packet ID of a purged message before the client acknowledges it.
        (self.queue).pop_front_if(|next| has_quota && !in_flight.contains(next.packet_id))
    }

    /// Returns whether a delivery may be the live copy of a message that a read also finds.
    fn may_be_live(&self, next: &Assigned) -> bool {
        self.transmission(next.position) == Transmission::First
            && self.is_hosted
            && next.delivery.share.is_none()
    }

    fn publish_assigned(
        &mut self,
        next: Assigned,
        message: Arc<StoredMessage>,
        step: &mut Step<'_>,
    ) {
        let (may_be_live, transmission) =
            (self.may_be_live(&next), self.transmission(next.position));
        if may_be_live && message.retained_version.is_some() {
            step.out.push(Output::Admitted {
                message: Arc::clone(&message),
                after: None,
            });
        }
        self.in_flight.sent(&next);
        self.record_sent(
            may_be_live.then_some(next.position),
            &next.delivery,
            &message,
            step,
        );
        step.out.push(Output::Publish {
            packet_id: Some(next.packet_id),
            delivery: next.delivery,
            message,
            transmission,
        });
    }

    /// Returns the delivery if it must wait at the head of the queue.
    fn send_assigned(&mut self, next: Assigned, step: &mut Step<'_>) -> Option<Assigned> {
        let message = step.facts.message(&next.delivery.body);
        if message.is_none() && step.facts.has_read_error() {
            // The session still has the message, so no later one may pass it (G4).
            return Some(next);
        }
        // A newer QoS 0 value does not wait for a purged one, whose removal the sender learns of later.
        let is_void = |it: &Arc<StoredMessage>| {
            self.is_hosted && self.is_superseded(it, step) && is_gone(next.position, step)
        };
        let Some(message) = message.filter(|it| !is_void(it)) else {
            // It was purged, or the session has ended.
            step.out.push(Output::Noted(Event::BodyMissing));
            return None;
        };
        let (topic, transmission) = (&message.message.topic, self.transmission(next.position));
        let is_first = transmission == Transmission::First;
        // An earlier connection is assumed to have sent it [MQTT-4.4.0-1], unless it was denied.
        let is_expired = (message.expires_at).is_some_and(|at| at <= step.facts.session_time())
            && (is_first || step.facts.was_denied(topic));
        let standing = if is_expired {
            Standing::Dropped(Some(Loss::Expired))
        } else if !step.facts.may_receive(topic) {
            if transmission.may_decline(&next.delivery) && step.facts.is_lending() {
                self.decline(&next, topic, step);
            } else {
                self.deny(next, topic, step);
            }
            return None;
        } else if self.may_be_live(&next) {
            self.standing_of_assigned(&next, &message, step)
        } else {
            Standing::Current
        };
        match standing {
            Standing::Dropped(loss) => self.discard(&next, topic, loss, step),
            Standing::Early => self.park(next, topic, &standing, step),
            Standing::Current if self.follows_parked(&next, &message, step) => {
                self.park(next, topic, &standing, step);
            }
            Standing::Undecided => {
                self.await_barrier();
                return Some(next);
            }
            Standing::Current if self.follows_drop(topic, step) => {
                self.drop_expired(step);
                return Some(next);
            }
            Standing::Current => {
                if let Some(older) = self
                    .order
                    .as_mut()
                    .and_then(|it| it.release_before(&message))
                {
                    self.send_at_most_once(older, step);
                    return Some(next);
                }
                self.publish_assigned(next, message, step);
            }
        }
        None
    }

    /// Returns a denied message to its group, which keeps it for as long as it would be withheld.
    fn decline(&mut self, assigned: &Assigned, topic: &TopicName, step: &mut Step<'_>) {
        let terms = step.facts.withholding(topic).filter(|it| !it.is_assumed);
        let keep_s = terms.map_or(0, |it| it.until.since(step.now).as_secs());
        let decline = Acknowledgement::Decline {
            packet_id: assigned.packet_id,
            qos: assigned.delivery.qos,
            keep_s: keep_s.try_into().unwrap_or(u32::MAX),
        };
        self.in_flight.record(decline, step.out);
    }

    /// Drops the expired messages anywhere in the queue, so that one commit records them all.
    fn drop_expired(&mut self, step: &mut Step<'_>) {
        let (now, resumed) = (step.facts.session_time(), self.resumed);
        let is_expired = |it: &Assigned| it.position > resumed && it.delivery.body.is_expired(now);
        if !self.queue.iter().any(is_expired) {
            return;
        }
        for assigned in mem::take(&mut self.queue) {
            if !is_expired(&assigned) {
                self.queue.push_back(assigned);
            } else if let Some(it) = step.facts.message(&assigned.delivery.body) {
                self.discard(&assigned, &it.message.topic, Some(Loss::Expired), step);
            } else if step.facts.has_read_error() {
                self.queue.push_back(assigned);
            }
        }
    }

    fn transmission(&self, position: u64) -> Transmission {
        match position <= self.resumed {
            true => Transmission::Repeated,
            false => Transmission::First,
        }
    }

    /// Completes a delivery without sending it.
    pub(super) fn discard(
        &mut self,
        assigned: &Assigned,
        topic: &TopicName,
        loss: Option<Loss>,
        step: &mut Step<'_>,
    ) {
        step.out.extend(loss.map(Output::Dropped));
        let (qos, transmission) = (assigned.delivery.qos, self.transmission(assigned.position));
        self.in_flight
            .discard(assigned.packet_id, qos, transmission, step.out);
        if self.is_hosted {
            let proof = match self.in_flight.awaits_release(assigned.packet_id) {
                true => DropProof::Released(assigned.packet_id),
                false => DropProof::Gone(assigned.position),
            };
            self.dropped.push_back((proof, key(topic)));
        }
    }

    fn follows_drop(&mut self, topic: &TopicName, step: &Step<'_>) -> bool {
        if self.dropped.is_empty() {
            return false;
        }
        let key = key(topic);
        let is_on_topic = |sender: &Self| sender.dropped.iter().any(|(_, dropped)| *dropped == key);
        is_on_topic(self) && {
            self.forget_recorded_drops(step);
            is_on_topic(self)
        }
    }

    pub(super) fn forget_recorded_drops(&mut self, step: &Step<'_>) {
        let is_recorded = |(proof, _): &mut (DropProof, u64)| match *proof {
            DropProof::Gone(at) => is_gone(at, step),
            DropProof::Released(packet_id) => !self.in_flight.awaits_release(packet_id),
        };
        while self.dropped.pop_front_if(is_recorded).is_some() {}
        self.dropped.shrink_to(self.dropped.len().saturating_mul(4));
    }
}

/// Returns whether the session no longer has the delivery at a position.
fn is_gone(position: u64, step: &Step<'_>) -> bool {
    step.facts
        .extent(position.saturating_sub(1))
        .first_unassigned
        != position
}
