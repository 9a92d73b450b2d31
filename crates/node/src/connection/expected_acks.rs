//! Which acknowledgement the client owes for each message that this connection has sent it.
//!
//! Sessions pass by an acknowledgement that does not fit its message, for what an old command does
//! never changes. The message would then take its place in the window until the connection ends, so
//! the connection looks first. What it has not sent itself it does not judge: an unknown packet id
//! is harmless, as the standard has it [MQTT-4.3.3-4].

use std::collections::BTreeMap;

use codec::{Ack, PacketId, PacketType, Qos, ReasonCode};

use crate::connection::end::End;

/// The next acknowledgement of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owed {
    Puback,
    Pubrec,
    /// PUBREC has come; it may come again.
    Pubcomp,
}

/// By packet id; at most as many as are in flight.
#[derive(Debug, Default)]
pub(super) struct OwedAcks(BTreeMap<PacketId, Owed>);

impl OwedAcks {
    /// A message goes out. One that `is_repeated` may have been acknowledged already, on the
    /// connection before.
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

    /// How many messages it has not acknowledged.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// A PUBREL goes out.
    pub(super) fn pubrel_sent(&mut self, packet_id: PacketId, reason_code: ReasonCode) {
        if reason_code == ReasonCode::Success {
            self.0.insert(packet_id, Owed::Pubcomp);
        }
    }

    /// PUBACK, PUBREC or PUBCOMP came.
    ///
    /// # Errors
    /// It is not what is due for this message.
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
            // Nothing is due any more, so nothing is wrong.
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

    /// The client may have acknowledged it on its former connection, or before it is sent again.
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
        // Nobody has to answer a PUBREL for what is not there.
        owed.pubrel_sent(ID, ReasonCode::PacketIdentifierNotFound);
        assert!(owed.0.is_empty());
    }
}
