//! Handles the PUBREL of a publisher.

use codec::{Ack, Packet, PacketId, ReasonCode};
use raft_store::Command;
use session::{Input, Output};

use crate::base::clock;
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;

impl Connection {
    /// Handles PUBREL. PUBCOMP is sent once the packet ID has been released [MQTT-4.3.3-11].
    pub(super) fn on_pubrel(&mut self, ack: &Ack) -> Result<(), End> {
        let packet_id = ack.packet_id;
        let reason_code = match &mut self.session_store {
            SessionStore::Hosted(hosted) => {
                if !hosted.awaiting_pubrel.remove(&packet_id) {
                    self.publishes.check_pubrel(packet_id)?;
                }
                let tag = self.tag();
                self.publishes.releases.insert(tag, packet_id);
                let command = Command::Release {
                    client_id: self.client.client_id.clone(),
                    epoch: self.client.epoch,
                    packet_id,
                };
                self.command(self.client.shard, tag, &command);
                return Ok(());
            }
            SessionStore::Transient(session) => {
                let mut outputs = Vec::new();
                session.apply(
                    clock::timestamp(),
                    Input::Pubrel { packet_id },
                    &mut outputs,
                );
                match outputs.first() {
                    Some(Output::PubrelAnswered { reason_code }) => *reason_code,
                    _ => ReasonCode::PacketIdentifierNotFound,
                }
            }
        };
        if reason_code != ReasonCode::Success {
            self.publishes.check_pubrel(packet_id)?;
        }
        self.send_pubcomp(packet_id, reason_code);
        Ok(())
    }

    pub(super) fn send_pubcomp(&mut self, packet_id: PacketId, reason_code: ReasonCode) {
        let ack = Ack::new(packet_id, self.for_version(reason_code));
        self.wire.send(&Packet::Pubcomp(ack), self.client.version);
    }
}
