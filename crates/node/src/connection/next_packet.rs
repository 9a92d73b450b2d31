//! Peeks at the next packet to decide, before decoding it, whether it has to wait.

use codec::{PacketType, Qos};

use crate::connection::Connection;

impl Connection {
    /// Returns whether the next packet is known to need a free in-flight slot: a QoS 1 or 2
    /// PUBLISH, or a PUBREL. Other acknowledgements never wait, because this client's own publishes
    /// may depend on them.
    pub(super) fn next_must_wait(&self) -> bool {
        let next = self.wire.peek();
        match next.packet_type() {
            Some(PacketType::Publish) => next.publish_qos() != Some(Qos::AtMostOnce),
            packet_type => packet_type == Some(PacketType::Pubrel),
        }
    }

    /// Returns whether the next packet must wait for earlier retained PUBLISHes.
    ///
    /// Only another retained PUBLISH at the same QoS is stored concurrently. QoS 2 is excluded,
    /// because a duplicate can be detected only after the earlier packets have been processed.
    /// Each QoS takes its own route, so a change of QoS also waits for the acknowledgements.
    pub(super) fn next_must_follow_retained(&self) -> bool {
        let Some(newest) = self.parked.newest else {
            return false;
        };
        let next = self.wire.peek();
        let is_retained = next.is_retained_publish();
        if is_retained && next.publish_qos() != Some(newest.qos) {
            return !self.parked.is_empty() || self.publishes.has_upto(newest.tag);
        }
        let may_join = is_retained
            && newest.qos != Qos::ExactlyOnce
            && !self.parked.is_full(&self.broker.config);
        !self.parked.is_empty() && !may_join
    }

    /// Returns whether the next packet is PINGREQ or DISCONNECT, which are processed immediately
    /// regardless of the cluster's state [MQTT-3.12.4-1].
    pub(super) fn next_needs_no_lease(&self) -> bool {
        let next = self.wire.peek().packet_type();
        matches!(next, Some(PacketType::Pingreq | PacketType::Disconnect))
    }

    /// Returns whether the next packet is a QoS 2 PUBLISH.
    pub(super) fn next_is_qos2_publish(&self) -> bool {
        self.wire.peek().publish_qos() == Some(Qos::ExactlyOnce)
    }
}
