//! Client → broker: the QoS 2 receiver's packet IDs that wait for PUBREL (method B of figure 4.3:
//! the message is forwarded at PUBLISH, and the ID is kept).
//!
//! QoS 1 needs no state: after PUBACK, the ID denotes a new message [MQTT-4.3.2-5].
//!
//! Invariant: the number of IDs is at most those present at the last `Connect` plus the broker's
//! Receive Maximum, and at most 65,535. IDs from earlier connections do not count against the
//! client, whose quota resets with each connection (section 4.9): it may publish before it resends
//! its PUBRELs.

use std::collections::BTreeSet;

use codec::{PacketId, ReasonCode};

use crate::event::Output;
use crate::limits::SessionLimits;

/// The IDs of received QoS 2 messages that are not yet released.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inbound {
    awaiting_pubrel: BTreeSet<PacketId>,
}

impl Inbound {
    /// Restores the stored IDs; `None` if there are more than `ids_max`.
    pub(crate) fn restore(awaiting_pubrel: BTreeSet<PacketId>, ids_max: u16) -> Option<Self> {
        let inbound = Self { awaiting_pubrel };
        (inbound.len() <= ids_max).then_some(inbound)
    }

    pub(crate) fn ids(&self) -> &BTreeSet<PacketId> {
        &self.awaiting_pubrel
    }

    /// Returns the most IDs for a new connection: the Receive Maximum is in addition to the open IDs.
    pub(crate) fn ids_max(&self, limits: &SessionLimits) -> u16 {
        self.len().saturating_add(limits.receive_maximum)
    }

    /// Frees the memory that an empty set retains.
    pub(crate) fn shrink(&mut self) {
        if self.awaiting_pubrel.is_empty() {
            self.awaiting_pubrel = BTreeSet::new();
        }
    }

    /// Handles a QoS 2 PUBLISH: stores its ID until PUBREL [MQTT-4.3.3-10].
    pub(crate) fn on_publish(&mut self, packet_id: PacketId, ids_max: u16) -> Output {
        if self.awaiting_pubrel.contains(&packet_id) {
            return Output::Received { first: false };
        }
        if self.len() >= ids_max {
            return Output::ReceiveMaximumExceeded;
        }
        self.awaiting_pubrel.insert(packet_id);
        Output::Received { first: true }
    }

    /// Handles PUBREL, after which the ID denotes a new message [MQTT-4.3.3-12]. An unknown ID is
    /// normal after a lost PUBCOMP [MQTT-4.3.3-11].
    pub(crate) fn on_pubrel(&mut self, packet_id: PacketId) -> Output {
        let reason_code = if self.awaiting_pubrel.remove(&packet_id) {
            ReasonCode::Success
        } else {
            ReasonCode::PacketIdentifierNotFound
        };
        Output::PubrelAnswered { reason_code }
    }

    fn len(&self) -> u16 {
        u16::try_from(self.awaiting_pubrel.len()).unwrap_or(u16::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: SessionLimits = SessionLimits {
        inflight_max: 1,
        receive_maximum: 2,
        queue_messages_max: 0,
        queue_bytes_max: 0,
        queue_overflow: crate::limits::QueueOverflow::Reject,
    };

    fn id(value: u16) -> PacketId {
        PacketId::new(value).unwrap()
    }

    /// [MQTT-4.3.3-10] [MQTT-4.3.3-11] [MQTT-4.3.3-12]
    #[test]
    fn an_id_is_a_repeat_until_pubrel_and_new_after_it() {
        let mut inbound = Inbound::default();
        let ids_max = inbound.ids_max(&LIMITS);
        assert_eq!(
            inbound.on_publish(id(7), ids_max),
            Output::Received { first: true }
        );
        assert_eq!(
            inbound.on_publish(id(7), ids_max),
            Output::Received { first: false }
        );
        let released = Output::PubrelAnswered {
            reason_code: ReasonCode::Success,
        };
        assert_eq!(inbound.on_pubrel(id(7)), released);
        let unknown = Output::PubrelAnswered {
            reason_code: ReasonCode::PacketIdentifierNotFound,
        };
        assert_eq!(inbound.on_pubrel(id(7)), unknown);
        assert_eq!(
            inbound.on_publish(id(7), ids_max),
            Output::Received { first: true }
        );
    }

    /// [MQTT-3.3.4-7]
    #[test]
    fn ids_beyond_the_receive_maximum_are_refused_and_not_remembered() {
        let mut inbound = Inbound::default();
        let ids_max = inbound.ids_max(&LIMITS);
        inbound.on_publish(id(1), ids_max);
        inbound.on_publish(id(2), ids_max);
        assert_eq!(
            inbound.on_publish(id(3), ids_max),
            Output::ReceiveMaximumExceeded
        );
        assert_eq!(
            inbound.on_publish(id(2), ids_max),
            Output::Received { first: false }
        );
        inbound.on_pubrel(id(1));
        assert_eq!(
            inbound.on_publish(id(3), ids_max),
            Output::Received { first: true }
        );
    }

    /// [MQTT-4.9.0-1]
    #[test]
    fn ids_of_an_earlier_connection_are_not_held_against_the_client() {
        let mut inbound = Inbound::default();
        let ids_max = inbound.ids_max(&LIMITS);
        inbound.on_publish(id(1), ids_max);
        inbound.on_publish(id(2), ids_max);
        let ids_max = inbound.ids_max(&LIMITS);
        assert_eq!(
            inbound.on_publish(id(3), ids_max),
            Output::Received { first: true }
        );
        assert_eq!(
            inbound.on_publish(id(4), ids_max),
            Output::Received { first: true }
        );
        assert_eq!(
            inbound.on_publish(id(5), ids_max),
            Output::ReceiveMaximumExceeded
        );
    }
}
