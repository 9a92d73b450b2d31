//! Finds the incoming QoS 2 handshakes that the remote broker has forgotten. It performs no I/O.
//!
//! Mosquitto sends no PUBREL for an unfinished message that expires during an outage. The local session
//! would keep the packet ID, and take the next message with that ID for a duplicate.
//!
//! A broker is expected to resend its unfinished messages before it sends new ones. The DUP flag alone
//! does not show where the new ones begin, because some brokers resend without the flag.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use codec::{Packet, PacketId, Qos};

/// How long a broker may take to resend its unfinished messages.
pub(super) const RESEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The handshakes that earlier connections left open, and that the remote broker has not resumed.
#[derive(Debug)]
pub(super) struct OpenHandshakes {
    packet_ids: BTreeSet<PacketId>,
    connected_at: Instant,
    /// The ID of the last packet, if that was a QoS 2 message without DUP, and the ID was free.
    candidate: Option<PacketId>,
    /// Whether the forwarder has queued such a message.
    has_new_message: bool,
}

impl OpenHandshakes {
    pub(super) fn new(packet_ids: Vec<PacketId>, connected_at: Instant) -> Self {
        Self {
            packet_ids: BTreeSet::from_iter(packet_ids),
            connected_at,
            candidate: None,
            has_new_message: false,
        }
    }

    /// Returns the packet IDs to release before this packet of the remote broker is forwarded.
    pub(super) fn on_packet(&mut self, packet: &Packet, now: Instant) -> Vec<PacketId> {
        if let Packet::Pubrel(ack) = packet {
            self.packet_ids.remove(&ack.packet_id);
        }
        let Packet::Publish(publish) = packet else {
            return Vec::new();
        };
        // A QoS 0 message can overtake the resent ones, and an invalid message has lost its DUP flag.
        let (Some(packet_id), Some(_)) = (publish.packet_id, &publish.topic) else {
            return Vec::new();
        };
        let is_open = self.packet_ids.contains(&packet_id);
        let is_late = now.saturating_duration_since(self.connected_at) >= RESEND_TIMEOUT;
        let is_reused = is_open && self.has_new_message;
        if !publish.dup && (is_late || is_reused) {
            return Vec::from_iter(std::mem::take(&mut self.packet_ids));
        }
        if publish.qos == Qos::ExactlyOnce {
            self.packet_ids.remove(&packet_id);
            if !publish.dup && !is_open && !self.has_new_message {
                self.candidate = Some(packet_id);
            }
        }
        Vec::new()
    }

    /// Records what the forwarder did with the last packet. A message that is not forwarded, such as an
    /// echo, has a free ID even if the message is resent.
    pub(super) fn on_handled(&mut self, is_queued: impl FnOnce(PacketId) -> bool) {
        if self.candidate.take().is_some_and(is_queued) {
            self.has_new_message = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::{Ack, Publish};

    use super::*;
    use crate::bridge::forwarder::tests::publish;

    const ECHO_ID: u16 = 100;

    fn message(packet_id: u16, dup: bool) -> Packet {
        Packet::Publish(Publish {
            dup,
            ..publish("t", Some(packet_id), Qos::ExactlyOnce)
        })
    }

    /// Returns which of the open IDs 1 to 3 are released, given each packet and its time in seconds.
    fn released(packets: &[(u64, Packet)]) -> Vec<u16> {
        let start = Instant::now();
        let mut open = OpenHandshakes::new((1..=3).filter_map(PacketId::new).collect(), start);
        let mut released = Vec::new();
        for (seconds, packet) in packets {
            released.extend(open.on_packet(packet, start + Duration::from_secs(*seconds)));
            open.on_handled(|it| it.get() != ECHO_ID);
        }
        released.iter().map(|it| it.get()).collect()
    }

    #[test]
    fn a_late_new_message_releases_the_ids_that_were_not_resumed() {
        let packets = [
            (0, Packet::Pubrel(Ack::success(PacketId::MIN))),
            (9, message(4, false)),
            (9, message(2, true)),
            (10, message(5, false)),
            (11, message(6, false)),
        ];
        assert!(released(&packets[..3]).is_empty());
        assert_eq!(released(&packets[..4]), [3]);
        assert_eq!(released(&packets), [3]);
    }

    #[test]
    fn an_open_id_behind_a_new_message_is_reused() {
        assert_eq!(
            released(&[(0, message(9, false)), (0, message(1, false))]),
            [1, 2, 3]
        );
    }

    #[test]
    fn resent_messages_release_nothing() {
        let at_most_once = Packet::Publish(publish("t", None, Qos::AtMostOnce));
        let at_least_once = Packet::Publish(publish("t", Some(9), Qos::AtLeastOnce));
        let slow = [(60, at_most_once), (60, message(1, true))];
        assert!(released(&slow).is_empty());
        let without_dup = [
            (0, at_least_once),
            (0, message(ECHO_ID, false)),
            (0, message(1, false)),
            (0, message(2, false)),
        ];
        assert!(released(&without_dup).is_empty());
    }
}
