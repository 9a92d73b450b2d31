//! From the first packet to the last: a connection serves, its client is told why it ends, and the
//! end is recorded in the client's shard.
//!
//! A connection is recorded closed when everything that it sent has been answered, and its messages
//! of QoS 0, which nobody answers, have been received. Then its will is due; and a new connection
//! of the client puts up no fence any more, so what it publishes must not be followed by an older
//! message.

use std::collections::BTreeMap;

use codec::{Disconnect, Packet, ProtocolVersion, ReasonCode};
use raft_store::{Ending, NodeId};

use super::Connection;
use crate::connection::end::End;
use crate::connection::retained::leave_unread;
use crate::delivery::incarnation::{Destination, LocalIncarnation};
use crate::delivery::mail::Mail;
use crate::delivery::mailbox::{Mailbox, drain};
use crate::delivery::peer_stream::Sent;
use crate::delivery::recent_disconnects;
use crate::metrics::causes::CloseCause;
use crate::metrics::count;

/// How often more is read from a client that was taken over, in search of its DISCONNECT: 64 KiB
/// each.
const LOOKS_MAX: usize = 16;

/// Per peer the last thing that it was sent and acknowledges to nobody.
pub(super) type Unanswered = BTreeMap<NodeId, Sent>;

impl Connection {
    /// Serves the client until the connection ends, then records its end.
    pub(crate) async fn serve(mut self: Box<Self>) {
        let end = self.run().await;
        // In a box of its own: the room for it would be there as long as the connection is.
        Box::pin(self.part(end)).await;
    }

    /// Tells the client why the connection ends, and records that.
    async fn part(mut self: Box<Self>, end: End) {
        if end != End::IncarnationOver {
            // What came together with the end counts; the epoch guards it.
            self.propose_acknowledgements();
            // Wherever the client goes next, what it acknowledged should not come again.
            if let Some(proposer) = self.local.proposer(self.client.shard) {
                proposer.hurry();
            }
        }
        self.acknowledge_the_rest(&end).await;
        end.log(&self.client);
        count::connection_closed(&self.client.origin.listener, end.cause());
        recent_disconnects::note(self.client.client_id.as_str(), end.cause());
        // From here on nobody hands it anything.
        self.local.registry.close(self.client.holder.connection);
        self.turn = None;
        self.return_shared();
        self.mailbox.abandon();
        let recorded_end = self.recorded_end(&end);
        let Self {
            broker,
            local,
            mut wire,
            client,
            mailbox,
            place,
            outstanding,
            mut retained,
            unanswered,
            ..
        } = *self;
        if let Some(reason_code) = end.reason_code()
            && client.version == ProtocolVersion::V5
        {
            let disconnect = Packet::Disconnect(Disconnect::new(reason_code));
            client
                .audience()
                .tell(&mut wire, disconnect, end.explanation());
        }
        place.leave(&local);
        // Not after the farewell: the client's next connection may wait for the will of this one.
        let recorded = async {
            if end == End::IncarnationOver || local.ended.is_cancelled() {
                return;
            }
            let heard = |mail: &Mail| retained.heard_late(mail);
            let settled = settled(&local, &mailbox, outstanding, unanswered, heard);
            local.ended.run_until_cancelled(settled).await;
            leave_unread(&client, &local, &mut retained);
            client.record_closed(&broker, &local, &recorded_end);
        };
        let parted = async {
            wire.farewell().await;
            wire.close().await;
        };
        tokio::join!(parted, recorded);
    }

    /// A message went to a peer, which acknowledges it to nobody.
    pub(super) fn sent_unanswered(&mut self, peer: NodeId, sent: Option<Sent>) {
        if let Some(sent) = sent {
            self.unanswered.insert(peer, sent);
        }
    }

    /// A message for a member of a shared subscription went to a node.
    pub(super) fn shared_with(&mut self, node: NodeId) {
        let newest = self.local.links.get(&node).and_then(|link| link.newest());
        self.sent_unanswered(node, newest);
        self.wait_if_full(Destination::Peer(node));
    }

    /// The end that is recorded. A client may take leave and connect elsewhere at once: then the
    /// take-over is known here before its DISCONNECT is read. That still counts for its will
    /// [MQTT-3.14.4-3], and nothing else does that is read now.
    fn recorded_end(&mut self, end: &End) -> End {
        if matches!(
            end,
            End::Closed {
                cause: CloseCause::Takeover,
                ..
            }
        ) {
            for _ in 0..LOOKS_MAX {
                let had = self.wire.input.len();
                self.wire.look();
                let has_more = self.wire.input.len() > had;
                let wire = &mut self.wire;
                while let Ok(Some(packet)) = wire.decoder.decode(&mut wire.input) {
                    if let Packet::Disconnect(disconnect) = packet
                        && disconnect.reason_code == ReasonCode::Success
                    {
                        return End::Disconnected {
                            session_expiry_interval_s: None,
                            ending: Ending::Normal,
                        };
                    }
                }
                if !has_more {
                    break;
                }
            }
        }
        end.clone()
    }
}

/// Waits until nothing that a connection sent is under way any more. `heard` sees what comes.
async fn settled(
    local: &LocalIncarnation,
    mailbox: &Mailbox,
    outstanding: u64,
    unanswered: Unanswered,
    heard: impl FnMut(&Mail),
) {
    drain(mailbox, outstanding, heard).await;
    for (peer, sent) in unanswered {
        if let Some(link) = local.links.get(&peer) {
            link.received(sent).await;
        }
    }
}
