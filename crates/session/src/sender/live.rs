//! Sends the messages that do not come through the session, by the rules of `order.rs`.

use std::sync::Arc;

use codec::{Qos, TopicName};

use super::order::Age;
use super::{Live, Loss, Output, Sender, Standing, Step, Transmission};
use crate::delivery::{Body, Delivery, StoredMessage};

impl Sender {
    pub(super) fn on_live(&mut self, live: Live, step: &mut Step<'_>) {
        let Body::Here(message) = &live.delivery.body else {
            return;
        };
        if live.delivery.share.is_some() {
            return self.send_at_most_once(live.delivery, step);
        }
        match self.standing_of_live(live.after, message, step) {
            Standing::Current => {}
            Standing::Early | Standing::Undecided => return self.stage(live, step),
            Standing::Dropped(loss) => return step.out.extend(loss.map(Output::Dropped)),
        }
        let is_retained = message.retained_version.is_some();
        if is_retained {
            step.out.push(Output::Admitted {
                message: Arc::clone(message),
                after: Some(live.after),
            });
        }
        if live.delivery.qos != Qos::AtMostOnce {
            step.out.push(Output::Enqueue(live.delivery));
        } else if (is_retained && live.granted != Qos::AtMostOnce)
            || self
                .order
                .as_ref()
                .is_some_and(|it| it.holds(&message.message.topic))
        {
            self.hold(live.delivery, None, step);
        } else {
            self.send_at_most_once(live.delivery, step);
        }
    }

    pub(super) fn on_found(&mut self, topic: &TopicName, version: u64, step: &mut Step<'_>) {
        self.order
            .get_or_insert_default()
            .record_found(topic, version, step);
    }

    /// Holds a QoS 0 delivery until the session's positions below `mark` are sent; by default,
    /// everything that it has now.
    pub(super) fn hold(&mut self, delivery: Delivery, mark: Option<u64>, step: &mut Step<'_>) {
        self.order
            .get_or_insert_default()
            .hold(delivery, mark, step);
        // Overtaking an older value is better than closing a client that reads.
        let bound = step.facts.bounds().held;
        while let Some((held, is_outdated)) =
            self.order.as_mut().and_then(|it| it.release_excess(bound))
        {
            match is_outdated {
                true => step.out.push(Output::Dropped(Loss::Superseded)),
                false => self.send_at_most_once(held, step),
            }
        }
    }

    /// Marks the held messages whose older values all have their positions.
    pub(super) fn mark_held(&mut self, step: &Step<'_>) {
        let mut end = None;
        if let Some(order) = &mut self.order {
            order.mark(|message| {
                let end = || *end.get_or_insert_with(|| step.facts.extent(self.assigned).end);
                (!step.facts.has_unplaced_values(message)).then(end)
            });
        }
    }

    /// Sends a QoS 0 delivery, unless it has expired, is denied or is superseded.
    pub(super) fn send_at_most_once(&mut self, delivery: Delivery, step: &mut Step<'_>) {
        let Body::Here(message) = &delivery.body else {
            return;
        };
        let (message, topic) = (Arc::clone(message), &message.message.topic);
        let output = if delivery.body.is_expired(step.now) {
            Output::Dropped(Loss::Expired)
        } else if !step.facts.may_receive(topic) {
            Output::Dropped(Loss::Denied(topic.clone()))
        } else if delivery.share.is_none() && self.is_superseded(&message, step) {
            Output::Dropped(Loss::Superseded)
        } else {
            self.record_sent(None, &delivery, &message, step);
            Output::Publish {
                packet_id: None,
                delivery,
                message,
                transmission: Transmission::First,
            }
        };
        step.out.push(output);
    }

    /// Returns whether the client has a newer value of the message's retained topic.
    pub(super) fn is_superseded(&self, message: &StoredMessage, step: &Step<'_>) -> bool {
        let (Some(order), Some(version)) = (&self.order, message.retained_version) else {
            return false;
        };
        let topic = &message.message.topic;
        match order.age(topic, version, step) {
            Age::Current => false,
            Age::Superseded => true,
            Age::Unknown => match step.facts.stored_version(topic) {
                Some(stored) => stored > version,
                // A newer message has cleared the topic, unless this one did.
                None => !message.message.payload.is_empty(),
            },
        }
    }

    /// Records that a message is sent, at a position if it comes from a shard.
    pub(super) fn record_sent(
        &mut self,
        position: Option<u64>,
        delivery: &Delivery,
        message: &StoredMessage,
        step: &mut Step<'_>,
    ) {
        if let Some(replay) = &mut self.replay {
            replay.record_sent(position, delivery, message, step);
        }
        if let (None, Some(version)) = (&delivery.share, message.retained_version) {
            let order = self.order.get_or_insert_default();
            order.record_sent(&message.message.topic, version, step);
        }
    }
}
