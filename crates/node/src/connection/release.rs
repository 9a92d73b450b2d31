//! Handles the PUBREL of a publisher.

use codec::{Ack, Packet, PacketId, Publish, Qos, ReasonCode};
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
                let tag = self.propose_release(packet_id);
                self.publishes.releases.insert(tag, packet_id);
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

    /// Releases the packet ID of a bridge's QoS 2 message that has no DUP flag, and so is new. The remote
    /// broker reports the loss of its session only once, and the bridge may have missed that CONNACK.
    pub(super) fn release_stale_id(&mut self, publish: &Publish) {
        if !self.client.origin.is_bridge || publish.dup || publish.qos != Qos::ExactlyOnce {
            return;
        }
        if let SessionStore::Hosted(hosted) = &mut self.session_store
            && let Some(packet_id) = publish.packet_id
            && hosted.awaiting_pubrel.remove(&packet_id)
        {
            self.propose_release(packet_id);
        }
    }

    /// Releases a packet ID in the shard of a hosted session, and returns the tag of the command.
    fn propose_release(&mut self, packet_id: PacketId) -> u64 {
        let tag = self.tag();
        let command = Command::Release {
            client_id: self.client.client_id.clone(),
            epoch: self.client.epoch,
            packet_id,
        };
        self.command(self.client.shard, tag, &command);
        tag
    }

    pub(super) fn send_pubcomp(&mut self, packet_id: PacketId, reason_code: ReasonCode) {
        let ack = Ack::new(packet_id, self.for_version(reason_code));
        self.wire.send(&Packet::Pubcomp(ack), self.client.version);
    }
}
