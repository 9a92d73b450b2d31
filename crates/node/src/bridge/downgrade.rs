//! Finishes the open QoS 2 handshakes of a bridge whose maximum QoS has been lowered.
//!
//! Below QoS 2, the forwarder sends no PUBREL. A broker such as Mosquitto delivers a QoS 2 message only
//! on its PUBREL, and keeps the packet ID occupied until then.

use codec::{PacketId, Qos};
use session::DeliveryPhase;

use super::error::BridgeError;
use super::record::{Qos2Use, Record};
use super::remote::Remote;
use super::{Attempts, BridgeTask};

impl BridgeTask {
    /// Records whether this connection forwards below QoS 2, after releasing what earlier connections
    /// may have sent at QoS 2. The local session must be open, so that its replica is current.
    pub(super) async fn settle_max_qos(
        &self,
        remote: &mut Remote,
        is_new: bool,
        attempts: &mut Attempts,
    ) -> Result<(), BridgeError> {
        let earlier = if attempts.is_below_qos_2 {
            Qos2Use::Off
        } else {
            Record::read(&self.broker.cluster, &self.bridge).qos_2
        };
        let may_have_handshakes =
            earlier != Qos2Use::Off && !is_new && remote.link.connack.session_present;
        let current = if remote.limits(&self.bridge).max_qos < Qos::ExactlyOnce {
            Qos2Use::Off
        } else if may_have_handshakes {
            earlier
        } else {
            Qos2Use::Possible
        };
        if may_have_handshakes && current == Qos2Use::Off {
            let packet_ids = self.qos_2_in_flight();
            if earlier == Qos2Use::Confirmed {
                self.release(remote, &packet_ids, attempts).await?;
            } else {
                self.release_if_supported(remote, &packet_ids, attempts)
                    .await?;
            }
        }
        attempts.is_below_qos_2 = current == Qos2Use::Off;
        Record::set_qos_2(&self.broker, &self.bridge, current).await
    }

    /// Returns the packet IDs of the outgoing session's unfinished QoS 2 messages, oldest first.
    fn qos_2_in_flight(&self) -> Vec<PacketId> {
        let cluster = &self.broker.cluster;
        let Some(shard) = cluster.shards.shard(cluster.shard_of(&self.client_id)) else {
            return Vec::new();
        };
        let deliveries = shard.with_machine(|machine| {
            let session = machine.session_view(&self.client_id)?.stored?;
            machine.deliveries_from(&self.client_id, 0, session.in_flight)
        });
        let mut packet_ids = Vec::new();
        for (_, delivery) in deliveries.unwrap_or_default() {
            match delivery.phase {
                DeliveryPhase::AwaitPubrec { packet_id }
                | DeliveryPhase::AwaitPubcomp { packet_id, .. } => packet_ids.push(packet_id),
                DeliveryPhase::Queued | DeliveryPhase::AwaitPuback { .. } => {}
            }
        }
        packet_ids
    }
}
