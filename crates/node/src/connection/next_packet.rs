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

    /// Returns whether the next packet is another retained PUBLISH and can be parked. QoS 2 is
    /// excluded, because a duplicate can be detected only after the earlier packets have been
    /// processed.
    pub(super) fn next_may_join_parked(&self) -> bool {
        let next = self.wire.peek();
        next.is_retained_publish()
            && matches!(next.publish_qos(), Some(Qos::AtMostOnce | Qos::AtLeastOnce))
            && !self.parked.is_full(&self.broker.config)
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
