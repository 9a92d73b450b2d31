//! PURE. Sends QoS 1 and 2 messages to the connected sessions that have subscribed at QoS 0.
//!
//! Such a delivery needs no storage, so a node could make it. But the node and the shard learn of a new QoS
//! at different times, and each would leave some messages to the other [MQTT-3.8.4-4]. The QoS of the
//! PUBLISH therefore decides alone which of them serves a persistent session.

use std::sync::Arc;

use codec::{ClientId, Qos};
use router::Match;
use session::{Body, Delivery, StoredMessage};

use super::Machine;
use super::publish::Original;
use crate::model::command::Effect;
use crate::model::ids::{Epoch, Holder};

impl Machine {
    /// Returns whether this shard serves the QoS 0 subscriptions of a connection. A connection from before
    /// cluster version 9 stays with its node, so that no message is lost when the version changes.
    pub(super) fn serves_at_most_once(&self, connection: Epoch) -> bool {
        self.first_served_epoch
            .is_some_and(|first| connection >= first)
    }

    /// Returns the connection of a client, if this shard serves its QoS 0 subscriptions.
    pub(super) fn served_connection(&self, client_id: &ClientId) -> Option<Holder> {
        let record = self.sessions.get(client_id)?;
        record
            .holder
            .filter(|_| self.serves_at_most_once(record.epoch))
    }

    /// Sends a message to a session at QoS 0. Returns whether the session has a connection for that.
    pub(super) fn send_at_most_once(
        &mut self,
        matched: &Match<ClientId>,
        message: &Original<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(holder) = self.served_connection(&matched.subscriber) else {
            return false;
        };
        let Some(body) = self.content_to_send(message) else {
            return false;
        };
        let delivery = Delivery {
            body,
            qos: Qos::AtMostOnce,
            retain: matched.retain_as_published && message.retain,
            identifiers: matched.identifiers.clone(),
            share: None,
        };
        effects.push(Effect::SendAtMostOnce { holder, delivery });
        true
    }

    /// Returns the content of a message. A reference would not do, because no session keeps the body.
    fn content_to_send(&mut self, message: &Original<'_>) -> Option<Body> {
        let id = message.body.id;
        if let Some(body) = self.sent_contents.get(&id) {
            return Some(body.clone());
        }
        if message.retained_version.is_some() {
            // A replica that skips this entry must notice that.
            self.take_version();
        }
        let body = Body::Here(Arc::new(StoredMessage {
            id,
            message: self.bodies.message(id)?,
            expires_at: message.body.expires_at,
            retained_version: message.retained_version,
        }));
        self.sent_contents.insert(id, body.clone());
        Some(body)
    }
}
