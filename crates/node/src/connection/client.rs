//! Who a connection belongs to, what it asked for, and the fences it has put up.

use std::sync::Arc;
use std::time::SystemTime;

use codec::{ClientId, ProtocolVersion, TopicName};
use raft_store::{Command, Epoch, Holder, ShardId, model::command};

use crate::access::AccessPolicy;
use crate::access::Principal;
use crate::access::acl::Rights;
use crate::cluster::broker::Broker;
use crate::connection::end::End;
use crate::connection::enhanced_auth::Identity;
use crate::delivery::connection_status::ConnectionFacts;
use crate::delivery::incarnation::{LocalIncarnation, fence};
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::LossCause;
use crate::metrics::count;
use crate::metrics::count::losses::{self, Direction, Loss};
use crate::transport::Origin;

/// One client on one connection.
#[derive(Debug)]
pub(super) struct Client {
    /// Client Identifier, from CONNECT or chosen by the broker.
    pub(super) client_id: ClientId,
    /// Protocol version that the client speaks.
    pub(super) version: ProtocolVersion,
    /// Where it comes from.
    pub(super) origin: Origin,
    /// Keep Alive in seconds; 0: none.
    pub(super) keep_alive_s: u16,
    /// Effective interval in seconds.
    pub(super) session_expiry_interval_s: u32,
    /// The client's Receive Maximum.
    pub(super) receive_maximum: u16,
    /// The client's Maximum Packet Size in bytes.
    pub(super) packet_bytes_max: usize,
    /// The client's Topic Alias Maximum.
    pub(super) topic_alias_maximum: u16,
    /// Who it has shown to be.
    pub(super) principal: Principal,
    /// What that was decided by, and its rights.
    pub(super) policy: Arc<AccessPolicy>,
    /// What the rules let it publish and receive.
    pub(super) rights: Rights,
    /// Where its will is published.
    pub(super) will_topic: Option<TopicName>,
    /// How it has shown who it is, if by enhanced authentication.
    pub(super) identity: Option<Arc<Identity>>,
    /// The client takes Reason Strings.
    pub(super) wants_reasons: bool,
    /// The shard of its session.
    pub(super) shard: ShardId,
    /// This connection, as the shard of its session records it.
    pub(super) holder: Holder,
    /// This connection's epoch: newer connections of the client have a higher one.
    pub(super) epoch: Epoch,
}

impl Client {
    /// Former connections are not recorded closed: what they still have under way is refused from
    /// now on in every other shard and on every node. This connection's own commands and messages
    /// follow in the same streams, so none of them can be overtaken by an older one.
    pub(super) fn put_up_fences(&self, local: &LocalIncarnation) {
        let command = Command::Fence {
            client_id: self.client_id.clone(),
            epoch: self.epoch,
        };
        local.registry.fence(self.client_id.clone(), self.epoch);
        // The own shard knows the epoch itself.
        for shard in local.shards().filter(|shard| *shard != self.shard) {
            local.propose(shard, &command, CommandWaiter::None);
        }
        // A peer that has no incarnation now learns of the fence when it has one.
        for link in local.links.all().values() {
            let fence = fence(self.client_id.clone(), self.epoch);
            link.send(fence, FENCE_BYTES, None);
        }
    }

    /// Records the connection closed. Everything that it sent must have been answered.
    pub(super) fn record_closed(&self, broker: &Broker, local: &LocalIncarnation, end: &End) {
        debug_assert_eq!(self.shard, broker.shard_of(&self.client_id));
        let (session_expiry_interval_s, ending) = end.of_session();
        let command = Command::Disconnect(command::Disconnect {
            client_id: self.client_id.clone(),
            epoch: self.epoch,
            session_expiry_interval_s,
            ending,
        });
        local.propose(self.shard, &command, CommandWaiter::None);
    }

    /// What an operator may ask about this connection, whose session has just been opened.
    pub(super) fn facts(&self) -> ConnectionFacts {
        ConnectionFacts {
            client_id: self.client_id.clone(),
            address: self.origin.address.to_string(),
            listener: self.origin.listener.as_ref().to_owned(),
            since: SystemTime::now(),
            accepted: self.origin.since,
            version: self.version,
            keep_alive_s: self.keep_alive_s,
            user: self.principal.user().map(str::to_owned),
        }
    }

    /// A message that this client published goes to nobody.
    pub(super) fn message_refused(&self, topic: &TopicName, reason: LossCause) {
        self.note_loss(topic, reason, Direction::FromClient);
    }

    /// This client does not get a message.
    pub(super) fn message_dropped(&self, topic: &TopicName, reason: LossCause) {
        self.note_loss(topic, reason, Direction::ToClient);
    }

    fn note_loss(&self, topic: &TopicName, reason: LossCause, direction: Direction) {
        count::dropped(reason);
        let loss = Loss {
            client_id: self.client_id.as_str(),
            user: self.principal.user(),
            topic: topic.as_str(),
            reason,
            direction,
        };
        losses::note(&loss, true);
    }
}

/// What a fence counts for in a peer's queue.
const FENCE_BYTES: usize = 64;
