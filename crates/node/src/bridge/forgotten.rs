//! Finishes the incoming QoS 2 handshakes that the remote broker does not resume. It performs no I/O.
//!
//! The broker may have forgotten such a handshake: Mosquitto sends no PUBREL for a message that expires
//! during an outage, and the CONNACK that reports a lost session can itself be lost. The local session
//! would keep the packet ID, and take the next message with that ID for a duplicate. But the broker may
//! also resend the message much later, as Holdfast does if an ACL rule withholds the message.
//!
//! Time cannot tell these cases apart, so the bridge repeats its PUBREC. In both cases, the broker must
//! respond with PUBREL [MQTT-4.3.3-4], which frees the ID, and after which the message is never resent.
//!
//! Without a PUBREL, the IDs are freed only if the broker uses one of them for a new message. The DUP flag
//! alone does not show that, because some brokers resend without the flag.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use codec::{Packet, PacketId, Qos};

/// How long the bridge waits for the broker to resume the handshakes, and then for its PUBREL packets.
pub(super) const RESEND_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many connections without a response, the bridge stops repeating its PUBREC packets. With
/// MQTT 3.1.1, VerneMQ closes the connection if it does not know the packet ID.
const FAILURES_MAX: u32 = 3;

/// What to do with a packet of the remote broker.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Forward,
    /// Release these IDs in the local session, and then forward the packet.
    Release(Vec<PacketId>),
    /// Send PUBREC for these IDs to the remote broker, and forward the packet.
    RepeatPubrec(Vec<PacketId>),
    /// Only acknowledge the resent message. Its PUBREL may be on the way already, and could overtake the
    /// message in the bridge's queue.
    Skip,
}

/// The handshakes that earlier connections left open, and that the remote broker has not resumed.
#[derive(Debug)]
pub(super) struct OpenHandshakes {
    packet_ids: BTreeSet<PacketId>,
    connected_at: Instant,
    /// The ID of the last packet, if that was a QoS 2 message without DUP, and the ID was free.
    candidate: Option<PacketId>,
    /// Whether the forwarder has queued such a message.
    has_new_message: bool,
    /// When the bridge stopped waiting for the broker to resume the handshakes.
    overdue_since: Option<Instant>,
    /// The earlier connections on which a repeated PUBREC got no response.
    failures: u32,
}

impl OpenHandshakes {
    pub(super) fn new(packet_ids: Vec<PacketId>, failures: u32, connected_at: Instant) -> Self {
        Self {
            packet_ids: BTreeSet::from_iter(packet_ids),
            connected_at,
            candidate: None,
            has_new_message: false,
            overdue_since: None,
            failures,
        }
    }

    /// Returns the number of failures to pass on to the next connection.
    pub(super) fn failures(&self) -> u32 {
        if self.packet_ids.is_empty() {
            return 0;
        }
        self.failures
            .saturating_add(self.overdue_since.is_some().into())
    }

    /// Stops waiting for the broker to resume the handshakes, and returns the IDs that need a PUBREC.
    pub(super) fn on_overdue(&mut self, now: Instant) -> Vec<PacketId> {
        self.overdue_since = Some(now);
        if self.failures >= FAILURES_MAX {
            return Vec::new();
        }
        self.packet_ids.iter().copied().collect()
    }

    /// Returns whether a postponed SUBSCRIBE may be sent, after which a new remote session starts to reuse
    /// the IDs. `is_idle` tells whether the local session has responded to every forwarded packet.
    pub(super) fn may_subscribe(&self, is_idle: bool, now: Instant) -> bool {
        let Some(since) = self.overdue_since else {
            return true;
        };
        let is_finished = self.packet_ids.is_empty() && is_idle;
        is_finished || now.saturating_duration_since(since) >= RESEND_TIMEOUT
    }

    /// Decides what to do with a packet of the remote broker.
    pub(super) fn on_packet(&mut self, packet: &Packet, now: Instant) -> Action {
        if let Packet::Pubrel(ack) = packet {
            self.packet_ids.remove(&ack.packet_id);
        }
        let Packet::Publish(publish) = packet else {
            return Action::Forward;
        };
        // A QoS 0 message can overtake the resent ones, and an invalid message has lost its DUP flag.
        let (Some(packet_id), Some(_)) = (publish.packet_id, &publish.topic) else {
            return Action::Forward;
        };
        let is_open = self.packet_ids.contains(&packet_id);
        let is_overdue = self.overdue_since.is_some();
        let is_late = now.saturating_duration_since(self.connected_at) >= RESEND_TIMEOUT;
        if is_open && !publish.dup && (is_late || is_overdue || self.has_new_message) {
            return Action::Release(Vec::from_iter(std::mem::take(&mut self.packet_ids)));
        }
        if !publish.dup && is_late && !is_overdue && !self.packet_ids.is_empty() {
            return Action::RepeatPubrec(self.on_overdue(now));
        }
        if publish.qos != Qos::ExactlyOnce {
            return Action::Forward;
        }
        if is_open && is_overdue {
            return Action::Skip;
        }
        self.packet_ids.remove(&packet_id);
        if !publish.dup && !is_open && !self.has_new_message {
            self.candidate = Some(packet_id);
        }
        Action::Forward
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
mod model;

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

    fn ids(numbers: &[u16]) -> Vec<PacketId> {
        numbers.iter().copied().filter_map(PacketId::new).collect()
    }

    /// Returns the actions other than `Forward` for the open IDs 1 to 3, given each packet and its time in
    /// seconds.
    fn actions(packets: &[(u64, Packet)]) -> Vec<Action> {
        let start = Instant::now();
        let mut open = OpenHandshakes::new(ids(&[1, 2, 3]), 0, start);
        let mut actions = Vec::new();
        for (seconds, packet) in packets {
            actions.push(open.on_packet(packet, start + Duration::from_secs(*seconds)));
            open.on_handled(|it| it.get() != ECHO_ID);
        }
        actions.retain(|it| *it != Action::Forward);
        actions
    }

    #[test]
    fn a_late_new_message_repeats_the_pubrec_of_the_ids_that_were_not_resumed() {
        let packets = [
            (0, Packet::Pubrel(Ack::success(PacketId::MIN))),
            (9, message(4, false)),
            (9, message(2, true)),
            (10, message(5, false)),
            (11, message(6, false)),
            (11, message(3, true)),
        ];
        let expected = [Action::RepeatPubrec(ids(&[3])), Action::Skip];
        assert!(actions(&packets[..3]).is_empty());
        assert_eq!(actions(&packets[..4]), expected[..1]);
        assert_eq!(actions(&packets), expected);
    }

    #[test]
    fn an_open_id_is_reused_if_it_is_late_or_behind_a_new_message() {
        let expected = [Action::Release(ids(&[1, 2, 3]))];
        let behind = [(0, message(9, false)), (0, message(1, false))];
        assert_eq!(actions(&behind), expected);
        assert_eq!(actions(&[(10, message(1, false))]), expected);
    }

    #[test]
    fn a_broker_that_never_responds_to_a_repeated_pubrec_does_not_stop_the_bridge() {
        let now = Instant::now();
        let mut failures = 0;
        for is_repeated in [true, true, true, false] {
            let mut open = OpenHandshakes::new(ids(&[1]), failures, now);
            assert_eq!(open.on_overdue(now) == ids(&[1]), is_repeated);
            assert!(!open.may_subscribe(true, now + Duration::from_secs(9)));
            assert!(open.may_subscribe(true, now + Duration::from_secs(10)));
            failures = open.failures();
            let action = open.on_packet(&message(1, false), now);
            assert_eq!((action, open.failures()), (Action::Release(ids(&[1])), 0));
        }
    }

    #[test]
    fn resent_messages_release_nothing() {
        let at_most_once = Packet::Publish(publish("t", None, Qos::AtMostOnce));
        let at_least_once = Packet::Publish(publish("t", Some(9), Qos::AtLeastOnce));
        let slow = [(60, at_most_once), (60, message(1, true))];
        assert!(actions(&slow).is_empty());
        let without_dup = [
            (0, at_least_once),
            (0, message(ECHO_ID, false)),
            (0, message(1, false)),
            (0, message(2, false)),
        ];
        assert!(actions(&without_dup).is_empty());
    }
}
