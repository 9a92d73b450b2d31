//! Holds the packets that arrive while a bridge waits for a response. It performs no I/O.
//!
//! The bridge cannot stop reading, because the response is behind those packets. Above the memory
//! limit, the bridge therefore discards them without an acknowledgement, and reconnects afterward. The
//! broker then resends those at QoS 1 and 2, as it does after any lost connection.

use std::collections::VecDeque;

use codec::{Packet, Qos};

use super::queue::memory_bytes;

/// The packets that count toward the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Counted {
    /// A remote broker may exceed the bridge's Receive Maximum, so every packet counts.
    #[default]
    AllPackets,
    /// This node limits its QoS 1 and 2 messages in flight. Counting those messages could make every
    /// connection overflow, because each connection receives them again.
    Qos0Messages,
}

/// The postponed packets of one connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    packets: VecDeque<Packet>,
    bytes: u64,
    bytes_max: u64,
    counted: Counted,
    has_overflowed: bool,
}

impl Postponed {
    pub(super) fn set_limit(&mut self, bytes_max: u64, counted: Counted) {
        self.bytes_max = bytes_max;
        self.counted = counted;
    }

    /// Returns whether a packet has been discarded, so that the connection must not forward messages.
    pub(super) fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Appends a packet, unless the earlier ones have exceeded the limit.
    pub(super) fn push(&mut self, packet: Packet) {
        if self.bytes > self.bytes_max {
            self.has_overflowed = true;
        }
        if !self.has_overflowed {
            self.bytes = self.bytes.saturating_add(self.counted_bytes(&packet));
            self.packets.push_back(packet);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Packet> {
        let packet = self.packets.pop_front()?;
        self.bytes = self.bytes.saturating_sub(self.counted_bytes(&packet));
        if self.packets.is_empty() {
            self.packets.shrink_to_fit();
        }
        Some(packet)
    }

    fn counted_bytes(&self, packet: &Packet) -> u64 {
        let is_qos_0 = matches!(packet, Packet::Publish(publish) if publish.qos == Qos::AtMostOnce);
        if is_qos_0 || self.counted == Counted::AllPackets {
            cost(packet)
        } else {
            0
        }
    }
}

/// Returns the memory that a packet occupies.
fn cost(packet: &Packet) -> u64 {
    let mut bytes = size_of::<Packet>();
    if let Packet::Publish(publish) = packet {
        bytes = bytes.saturating_add(memory_bytes(publish));
    }
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bridge::forwarder::tests::publish;

    fn message(packet_id: u16) -> Packet {
        Packet::Publish(publish("t", Some(packet_id), Qos::AtLeastOnce))
    }

    #[test]
    fn no_packet_is_kept_behind_a_discarded_one() {
        let mut postponed = Postponed::default();
        postponed.set_limit(cost(&message(1)), Counted::AllPackets);
        postponed.push(message(1));
        postponed.push(message(2));
        assert!(!postponed.has_overflowed());
        postponed.push(message(3));
        assert!(postponed.has_overflowed());
        assert_eq!(postponed.pop(), Some(message(1)));
        assert_eq!(postponed.pop(), Some(message(2)));
        postponed.push(message(4));
        assert_eq!(postponed.pop(), None);
    }

    #[test]
    fn only_qos_0_messages_overflow_a_connection_to_this_node() {
        let mut postponed = Postponed::default();
        postponed.set_limit(1_000, Counted::Qos0Messages);
        for packet_id in 1..=1_000 {
            postponed.push(message(packet_id));
        }
        assert!(!postponed.has_overflowed());
        for _ in 0..1_000 {
            postponed.push(Packet::Publish(publish("t", None, Qos::AtMostOnce)));
        }
        assert!(postponed.has_overflowed());
    }

    #[test]
    fn packets_without_content_count_toward_the_limit() {
        let mut postponed = Postponed::default();
        postponed.set_limit(1_000, Counted::AllPackets);
        for _ in 0..1_000 {
            postponed.push(Packet::Pingresp);
        }
        assert!(postponed.has_overflowed());
    }
}
