//! Tracks which acknowledgement is expected for each message sent on this connection.
//!
//! Sessions ignore an acknowledgement of the wrong type, and that cannot change because released
//! commands keep their meaning. The message would occupy the window until the connection ends, so
//! the connection checks the type first. It checks only messages that it has sent itself: the
//! standard treats an unknown packet id as harmless [MQTT-4.3.3-4].

use std::collections::BTreeMap;

use codec::{Ack, PacketId, PacketType, Qos, ReasonCode};

use crate::connection::end::End;

/// The next acknowledgement expected for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owed {
    Puback,
    Pubrec,
    /// PUBREC was received; a duplicate PUBREC is allowed.
    Pubcomp,
}

/// Expected acknowledgements by packet id, one per message in flight.
#[derive(Debug, Default)]
pub(super) struct OwedAcks(BTreeMap<PacketId, Owed>);

impl OwedAcks {
    /// Records a sent PUBLISH. If `is_repeated`, the client may already have acknowledged it on the
    /// previous connection.
    pub(super) fn sent(&mut self, packet_id: PacketId, qos: Qos, is_repeated: bool) {
        let owed = match qos {
            Qos::ExactlyOnce => Owed::Pubrec,
            Qos::AtMostOnce | Qos::AtLeastOnce => Owed::Puback,
        };
        if is_repeated {
            self.0.entry(packet_id).or_insert(owed);
        } else {
            self.0.insert(packet_id, owed);
        }
    }

    /// Returns the number of unacknowledged messages.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Records a sent PUBREL.
    pub(super) fn pubrel_sent(&mut self, packet_id: PacketId, reason_code: ReasonCode) {
        if reason_code == ReasonCode::Success {
            self.0.insert(packet_id, Owed::Pubcomp);
        }
    }

    /// Records a received PUBACK, PUBREC or PUBCOMP.
    ///
    /// # Errors
    /// A different packet type was expected for this packet id.
    pub(super) fn received(&mut self, packet: PacketType, ack: &Ack) -> Result<(), End> {
        let Some(owed) = self.0.get_mut(&ack.packet_id) else {
            return Ok(());
        };
        match (packet, *owed) {
            (PacketType::Pubrec, Owed::Pubrec | Owed::Pubcomp) if !ack.reason_code.is_error() => {
                *owed = Owed::Pubcomp;
            }
            (PacketType::Puback, Owed::Puback)
            | (PacketType::Pubrec, Owed::Pubrec | Owed::Pubcomp)
            | (PacketType::Pubcomp, Owed::Pubcomp) => {
                self.0.remove(&ack.packet_id);
            }
            (_, owed) => {
                let (due, rule) = match owed {
                    Owed::Puback => ("PUBACK", "MQTT-4.3.2-4"),
                    Owed::Pubrec => ("PUBREC", "MQTT-4.3.3-8"),
                    Owed::Pubcomp => ("PUBCOMP", "MQTT-4.3.3-11"),
                };
                let id = ack.packet_id.get();
                return Err(End::violation(
                    ReasonCode::ProtocolError,
                    format!("{packet} for message {id}, whose {due} is due [{rule}]"),
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: PacketId = PacketId::MIN;

    fn is_refused(owed: &mut OwedAcks, packet: PacketType, reason_code: ReasonCode) -> bool {
        owed.received(packet, &Ack::new(ID, reason_code)).is_err()
    }

    /// [MQTT-4.3.2-4] [MQTT-4.3.3-8] [MQTT-4.3.3-11]
    #[test]
    fn only_what_is_due_is_taken() {
        use PacketType::{Puback, Pubcomp, Pubrec};
        let ok = ReasonCode::Success;
        let at_least_once = [(Puback, [Pubrec, Pubcomp])];
        let exactly_once = [(Pubrec, [Puback, Pubcomp]), (Pubcomp, [Puback, Puback])];
        for (qos, steps) in [
            (Qos::AtLeastOnce, at_least_once.as_slice()),
            (Qos::ExactlyOnce, exactly_once.as_slice()),
        ] {
            let mut owed = OwedAcks::default();
            owed.sent(ID, qos, false);
            for (due, wrong) in steps {
                for packet in wrong {
                    assert!(is_refused(&mut owed, *packet, ok), "{qos:?} {packet}");
                }
                assert!(!is_refused(&mut owed, *due, ok), "{qos:?} {due}");
            }
            // Once the message is complete, its packet id is no longer checked.
            for packet in [Puback, Pubrec, Pubcomp] {
                assert!(!is_refused(&mut owed, packet, ok), "{qos:?} {packet}");
            }
        }
    }

    /// [MQTT-4.3.3-4]
    #[test]
    fn a_pubrec_may_come_again_and_may_refuse() {
        let mut owed = OwedAcks::default();
        owed.sent(ID, Qos::ExactlyOnce, false);
        for reason_code in [
            ReasonCode::Success,
            ReasonCode::Success,
            ReasonCode::UnspecifiedError,
        ] {
            assert!(!is_refused(&mut owed, PacketType::Pubrec, reason_code));
        }
        assert!(owed.0.is_empty());
    }

    /// The client may have acknowledged the message on its previous connection, or before the
    /// resend.
    #[test]
    fn what_is_sent_again_does_not_undo_a_pubrec() {
        let mut owed = OwedAcks::default();
        owed.pubrel_sent(ID, ReasonCode::Success);
        owed.sent(ID, Qos::ExactlyOnce, true);
        assert!(!is_refused(
            &mut owed,
            PacketType::Pubcomp,
            ReasonCode::Success
        ));
        // A PUBREL for an unknown packet id needs no response.
        owed.pubrel_sent(ID, ReasonCode::PacketIdentifierNotFound);
        assert!(owed.0.is_empty());
    }
}
