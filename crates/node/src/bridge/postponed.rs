//! Holds the packets that arrive while a bridge waits for a response. It performs no I/O.
//!
//! The bridge cannot stop reading, because the response is behind those packets. Above the memory
//! limit, the bridge therefore discards them without an acknowledgement, and reconnects afterward. The
//! broker then resends them, as it does after any lost connection.

use std::collections::VecDeque;

use codec::Packet;

use super::queue::memory_bytes;

/// The postponed packets of one connection, oldest first.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    packets: VecDeque<Packet>,
    bytes: u64,
    /// `None` on a connection to this node, which sends at most `limits.inflight_max` queued messages.
    bytes_max: Option<u64>,
    has_overflowed: bool,
}

impl Postponed {
    pub(super) fn set_limit(&mut self, bytes_max: u64) {
        self.bytes_max = Some(bytes_max);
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
        if self.bytes_max.is_some_and(|max| self.bytes > max) {
            self.has_overflowed = true;
        }
        if !self.has_overflowed {
            self.bytes = self.bytes.saturating_add(cost(&packet));
            self.packets.push_back(packet);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Packet> {
        let packet = self.packets.pop_front()?;
        self.bytes = self.bytes.saturating_sub(cost(&packet));
        if self.packets.is_empty() {
            self.packets.shrink_to_fit();
        }
        Some(packet)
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
    use codec::Qos;

    use super::*;
    use crate::bridge::forwarder::tests::publish;

    fn message(packet_id: u16) -> Packet {
        Packet::Publish(publish("t", Some(packet_id), Qos::AtLeastOnce))
    }

    #[test]
    fn no_packet_is_kept_behind_a_discarded_one() {
        let mut postponed = Postponed::default();
        postponed.set_limit(cost(&message(1)));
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
    fn packets_without_content_count_toward_the_limit() {
        let mut postponed = Postponed::default();
        postponed.set_limit(1_000);
        for _ in 0..1_000 {
            postponed.push(Packet::Pingresp);
        }
        assert!(postponed.has_overflowed());
    }
}
