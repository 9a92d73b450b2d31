//! What a connection has published and not acknowledged.

use std::collections::{BTreeMap, VecDeque};

use codec::{Ack, Message, Packet, PacketId, ProtocolVersion, Qos, ReasonCode};
use raft_store::Refusal;
use session::Input;
use tokio::time::Instant;

use crate::base::clock;
use crate::config::Config;
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::session_store::SessionPlace;
use crate::delivery::shared::ShareResult;
use crate::metrics::causes::LossCause;
use crate::metrics::{count, sums};
use crate::trace;

/// Bytes of PUBLISHes that one connection may have under way, before it is not read. What a slow
/// subscriber gets on top of its mark is bounded by it.
const UNDER_WAY_BYTES_MAX: usize = 1024 * 1024;

/// PUBLISHes and PUBRELs of one connection that are not acknowledged yet.
#[derive(Debug, Default)]
pub(super) struct PendingPublishes {
    /// In the order received: acknowledgements leave in this order [MQTT-4.6.0-2, -3].
    publishes: VecDeque<PendingPublish>,
    /// Bytes of their messages.
    bytes: usize,
    /// PUBRELs under way to the shard, by tag.
    pub(super) releases: BTreeMap<u64, PacketId>,
}

/// A PUBLISH at QoS 1 or 2 that is not acknowledged yet.
#[derive(Debug)]
pub(super) struct PendingPublish {
    /// The connection's own name for it.
    pub(super) tag: u64,
    /// Packet Identifier of the PUBLISH.
    pub(super) packet_id: PacketId,
    /// QoS of the PUBLISH, 1 or 2.
    pub(super) qos: Qos,
    /// Bytes of its message, where somebody gets it.
    pub(super) bytes: usize,
    /// Shards, nodes and groups that have not answered, and slow subscribers that it waits for.
    pub(super) awaited: u32,
    /// Somebody gets the message.
    pub(super) matched: bool,
    /// The publisher is told that its message was not accepted: a queue was full and that is the
    /// policy, there was no room to store it, or it is not what it says.
    pub(super) refused: Option<LossCause>,
    /// When the PUBLISH came.
    pub(super) since: Instant,
}

/// Retained PUBLISHes whose messages are being stored, in the order received: other packets behind
/// them wait (G4).
#[derive(Debug, Default)]
pub(super) struct ParkedPublishes {
    publishes: VecDeque<ParkedPublish>,
    bytes: usize,
}

/// A retained PUBLISH whose message is being stored.
#[derive(Debug)]
pub(super) struct ParkedPublish {
    /// The connection's own name for it.
    pub(super) tag: u64,
    /// `None` at QoS 0.
    pub(super) packet_id: Option<PacketId>,
    /// The message that is being stored.
    pub(super) message: Message,
    /// When the PUBLISH came.
    pub(super) since: Instant,
    /// What its shard answered: the version, or that there is no room.
    pub(super) stored: Option<Option<u64>>,
}

impl ParkedPublishes {
    /// None is being stored.
    pub(super) fn is_empty(&self) -> bool {
        self.publishes.is_empty()
    }

    /// As many are being stored as we allow a client.
    pub(super) fn is_full(&self, config: &Config) -> bool {
        self.publishes.len() >= usize::from(config.mqtt.receive_maximum)
            || self.bytes >= UNDER_WAY_BYTES_MAX
    }

    /// One more is being stored.
    pub(super) fn begin(&mut self, publish: ParkedPublish) {
        self.bytes = self.bytes.saturating_add(publish.message.size());
        self.publishes.push_back(publish);
    }

    /// The shard of its topic answered the one with this tag.
    pub(super) fn answered(&mut self, tag: u64, version: Option<u64>) {
        let mut publishes = self.publishes.iter_mut();
        if let Some(publish) = publishes.find(|publish| publish.tag == tag) {
            publish.stored = Some(version);
        }
    }

    /// Takes the oldest one if its shard has answered.
    pub(super) fn next_answered(&mut self) -> Option<(ParkedPublish, Option<u64>)> {
        let version = self.publishes.front()?.stored?;
        let publish = self.publishes.pop_front()?;
        self.bytes = self.bytes.saturating_sub(publish.message.size());
        Some((publish, version))
    }
}

impl PendingPublish {
    /// Nobody has been asked yet.
    pub(super) fn new(tag: u64, packet_id: PacketId, qos: Qos) -> Self {
        Self {
            tag,
            packet_id,
            qos,
            bytes: 0,
            awaited: 0,
            matched: false,
            refused: None,
            since: Instant::now(),
        }
    }

    /// A session, or every member of a shared subscription, had no room for it. `tells`: its
    /// publisher is to know. Not at QoS 2: a refused message would come again, also to those who
    /// have it.
    pub(super) fn found_full_queue(&mut self, tells: bool) {
        count::dropped(LossCause::QueueFull);
        if tells && self.qos == Qos::AtLeastOnce {
            self.refused = Some(LossCause::QueueFull);
        }
    }

    /// One answer less to wait for.
    pub(super) fn answered(&mut self) {
        self.awaited = self.awaited.saturating_sub(1);
    }
}

impl Drop for PendingPublishes {
    fn drop(&mut self) {
        sums::publishes_over(self.publishes.len());
    }
}

impl PendingPublishes {
    /// As many are under way as we allow a client.
    pub(super) fn is_full(&self, config: &Config) -> bool {
        let under_way = self.publishes.len().saturating_add(self.releases.len());
        under_way >= usize::from(config.mqtt.receive_maximum) || self.bytes >= UNDER_WAY_BYTES_MAX
    }

    /// Nothing is under way.
    pub(super) fn is_empty(&self) -> bool {
        self.publishes.is_empty() && self.releases.is_empty()
    }

    /// One more is under way.
    pub(super) fn begin(&mut self, publish: PendingPublish) {
        sums::publish_begun();
        self.bytes = self.bytes.saturating_add(publish.bytes);
        self.publishes.push_back(publish);
    }

    /// Somebody may have got the newest one.
    pub(super) fn last_matched(&mut self) {
        if let Some(publish) = self.publishes.back_mut() {
            publish.matched = true;
        }
    }

    /// The next one to acknowledge, if everybody asked has answered.
    pub(super) fn next_answered(&mut self) -> Option<PendingPublish> {
        let answered = self
            .publishes
            .pop_front_if(|publish| publish.awaited == 0)?;
        self.bytes = self.bytes.saturating_sub(answered.bytes);
        sums::publishes_over(1);
        count::acknowledged(answered.qos, answered.since.elapsed());
        Some(answered)
    }

    /// Somebody on a peer gets a message; what it waits for is still to come.
    pub(super) fn held(&mut self, tag: u64) {
        if let Some(publish) = self.find(tag) {
            publish.matched = true;
        }
    }

    /// A node has received a message and holds nothing up, or its incarnation is over.
    pub(super) fn received(&mut self, tag: u64) {
        if let Some(publish) = self.find(tag) {
            publish.answered();
            publish.matched = true;
        }
    }

    /// What became of a message for a shared subscription. `tells`: see
    /// `PendingPublish::found_full_queue`.
    pub(super) fn shared(
        &mut self,
        tag: u64,
        outcome: ShareResult,
        tells: bool,
    ) -> Result<(), Refusal> {
        if let Some(publish) = self.find(tag) {
            publish.answered();
            publish.matched |= outcome == ShareResult::Placed;
            if outcome == ShareResult::Full {
                publish.found_full_queue(tells);
            }
        }
        match outcome {
            ShareResult::Refused(refusal) => Err(refusal),
            ShareResult::Placed | ShareResult::NoMember | ShareResult::Full => Ok(()),
        }
    }

    /// PUBREL for an id that waits for none. Harmless where nothing is under way under that id; a
    /// QoS 1 message is, and has no PUBREL. O(PUBLISHes under way).
    ///
    /// # Errors
    /// There is such a message.
    pub(super) fn check_pubrel(&self, packet_id: PacketId) -> Result<(), End> {
        let is_meant = |publish: &PendingPublish| {
            publish.packet_id == packet_id && publish.qos == Qos::AtLeastOnce
        };
        if !self.publishes.iter().any(is_meant) {
            return Ok(());
        }
        Err(End::violation(
            ReasonCode::ProtocolError,
            "PUBREL for a QoS 1 message, whose PUBACK is due [MQTT-4.3.2-4]",
        ))
    }

    /// By the connection's own name.
    pub(super) fn find(&mut self, tag: u64) -> Option<&mut PendingPublish> {
        let index = self
            .publishes
            .binary_search_by_key(&tag, |publish| publish.tag)
            .ok()?;
        self.publishes.get_mut(index)
    }
}

impl Connection {
    /// A message that goes to nobody. 5.0 publishers at QoS 1 and 2 learn it.
    pub(super) fn refuse_publish(&mut self, packet_id: PacketId, qos: Qos, cause: LossCause) {
        if self.client.version == ProtocolVersion::V5
            && let SessionPlace::Transient(session) = &mut self.place
        {
            // No PUBREL follows a PUBREC that refuses [MQTT-4.3.3-4].
            let now = clock::timestamp();
            session.apply(now, Input::Pubrel { packet_id }, &mut Vec::new());
        }
        let tag = self.tag();
        self.publishes.begin(PendingPublish {
            refused: Some(cause),
            ..PendingPublish::new(tag, packet_id, qos)
        });
    }

    /// Sends the PUBACKs and PUBRECs that are due, in the order of the PUBLISHes.
    pub(super) fn acknowledge_publishes(&mut self) {
        while let Some(publish) = self.publishes.next_answered() {
            let reason_code = match (publish.refused, publish.matched) {
                (Some(cause), _) => cause.row().reason_code,
                (None, true) => ReasonCode::Success,
                (None, false) => ReasonCode::NoMatchingSubscribers,
            };
            let told = || format!("{reason_code:?}");
            trace::answered(self.client.client_id.as_str(), publish.packet_id, told);
            let ack = Ack::new(publish.packet_id, self.for_version(reason_code));
            let packet = match publish.qos {
                Qos::ExactlyOnce => Packet::Pubrec(ack),
                Qos::AtMostOnce | Qos::AtLeastOnce => Packet::Puback(ack),
            };
            if let Some(cause) = publish.refused {
                let text = cause.row().text;
                self.client.audience().tell(&mut self.wire, packet, text);
            } else {
                self.wire.send(&packet, self.client.version);
            }
        }
    }
}
