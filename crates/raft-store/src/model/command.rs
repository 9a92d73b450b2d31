//! The vocabulary of a shard: commands in, responses and effects out. It may only grow (DESIGN
//! section 7).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use codec::{ClientId, PacketId, ReasonCode, Timestamp, TopicFilter, Utf8};
use session::{Body, StoredMessage};

use crate::model::ids::{Epoch, Incarnation, NodeId, ReplicaId, ShardId};
use crate::model::member_table::Member;

mod effect;
mod messages;
mod sessions;

pub use effect::{CloseReason, Effect, RouteTarget};
pub use messages::{
    Publish, PublishShared, PublishWill, ReceiveExactlyOnce, SetRetained, TakeOutbox, Targets,
};
pub use sessions::{
    Connect, DeliverRetained, Disconnect, Ending, ImportSession, QueuedMessage, RetainedCopy,
    RetainedRest, Subscribe,
};

/// One deterministic state change of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// First in every shard for each incarnation of a node: its batch declares the earlier
    /// incarnations over, and once it is applied, so is everything committed before it (a read
    /// index).
    Hello,
    /// Shard 0: a new incarnation of a node begins; its incarnation is this entry's log index.
    NodeUp {
        /// Node that begins a new incarnation.
        node: NodeId,
        /// The log of the proposing process; earlier releases name none.
        replica: Option<ReplicaId>,
    },
    /// One incarnation of a node is over. Decided in shard 0, copied by the other shards' leaders.
    NodeDown {
        /// Node whose incarnation is over.
        node: NodeId,
        /// The incarnation that ended; later ones are not touched.
        incarnation: Incarnation,
    },
    /// A client connects: takes the session over, resumes or clears it.
    Connect(Box<Connect>),
    /// A connection is closed and all that it sent was answered.
    Disconnect(Disconnect),
    /// SUBSCRIBE of a session that this shard hosts.
    Subscribe(Subscribe),
    /// UNSUBSCRIBE of a session that this shard hosts.
    Unsubscribe {
        /// Client whose session loses the subscriptions.
        client_id: ClientId,
        /// Epoch of the connection that sent UNSUBSCRIBE.
        epoch: Epoch,
        /// Topic filters to unsubscribe from, in packet order.
        filters: Vec<TopicFilter>,
    },
    /// A QoS 1 or 2 message for every session of this shard that it matches.
    Publish(Publish),
    /// A QoS 1 or 2 message for one member, in this shard, of a shared subscription.
    PublishShared(PublishShared),
    /// A QoS 2 message from a session that this shard hosts: records the packet id, and puts the
    /// message into the outbox for its targets, in one step (exactly once, DESIGN section 6).
    ReceiveExactlyOnce(ReceiveExactlyOnce),
    /// Stores, replaces or (empty payload) clears the retained message of a topic of this shard.
    SetRetained(SetRetained),
    /// Retained messages that were read for a new subscription of a session that this shard hosts.
    DeliverRetained(DeliverRetained),
    /// Changes nothing: once a node's own replica has answered it, that replica has everything
    /// that was acknowledged before. The answer tells the newest version of a retained message.
    Barrier,
    /// Changes nothing: each replica notes what its tables are at this entry, to be compared.
    Compare,
    /// Another log of a node takes part in place of the one before it.
    Admit {
        /// The log that the node had.
        instead_of: ReplicaId,
        /// The log that it has now.
        replica: ReplicaId,
        /// When, in seconds since 1970.
        unix_s: u64,
    },
    /// Replaces the table of members, unless somebody else has changed it meanwhile.
    SetMembers(SetMembers),
    /// Sets and removes settings: all of these, or none if somebody else has changed one meanwhile.
    SetSettings(Vec<SettingChange>),
    /// Creates an offline session. Refused with `NotOwner` if its client has a session or a connection.
    ImportSession(Box<ImportSession>),
    /// The cluster goes on from the data of one node; only `holdfast recover` writes it.
    Recover(Recover),
    /// Every member of the cluster reads batches of this format: from here on the commands of this
    /// shard do what came with it, and no older binary reads its log. Never goes back.
    RaiseVersion {
        /// The cluster version, a batch format.
        version: u32,
    },
    /// A will is due: consumes it and hands its message on, in one step.
    PublishWill(PublishWill),
    /// Gives an item that has no place a new one.
    Place {
        /// Its number among the unplaced.
        number: u64,
        /// The place; `None`: no member is left anywhere, the item is dropped.
        to: Option<OutboxTarget>,
    },
    /// A node takes one shared item of its lane, before it hands it to a member.
    Claim {
        /// Node and incarnation that take the item.
        target: OutboxTarget,
        /// Number of the item in the outbox for the node.
        number: u64,
    },
    /// PUBREL from a client whose session this shard hosts.
    Release {
        /// Client that sent the PUBREL.
        client_id: ClientId,
        /// Epoch of the connection that sent PUBREL.
        epoch: Epoch,
        /// Packet id of the PUBREL.
        packet_id: PacketId,
    },
    /// What a client acknowledged, in the order received.
    Acknowledge {
        /// Client that sent the acknowledgements.
        client_id: ClientId,
        /// Epoch of the connection that sent the acknowledgements.
        epoch: Epoch,
        /// In the order received.
        acknowledgements: Vec<Acknowledgement>,
    },
    /// Refuse commands of older connections of this client from now on (its session lives
    /// elsewhere).
    Fence {
        /// Client whose older connections are refused.
        client_id: ClientId,
        /// The connection that fences.
        epoch: Epoch,
    },
    /// The older connections have nothing left: the fence of this epoch is lifted.
    FenceEnd {
        /// Client whose fence is lifted.
        client_id: ClientId,
        /// The connection that fenced.
        epoch: Epoch,
    },
    /// Items from another shard's outbox, numbered without gaps from `first`.
    TakeOutbox(TakeOutbox),
    /// A target of this shard's outbox has taken every item up to a number.
    Taken {
        /// Shard or node that took the items.
        target: OutboxTarget,
        /// Cumulative. A node's shared items stay until they are claimed or refused.
        upto: u64,
        /// Shared items that it did not take, for lack of a member: they need another place. Of a
        /// shard only those up to `upto` count.
        refused: Vec<u64>,
    },
    /// Timer: the session of this epoch may have passed its deadline.
    ExpireSession {
        /// Client whose session may have expired.
        client_id: ClientId,
        /// The session's last connection when the timer was set.
        epoch: Epoch,
    },
}

/// Bounds of the retained messages of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedLimits {
    /// Topics with a retained message.
    pub messages_max: u64,
    /// Bytes (`Message::size`) of them all.
    pub bytes_max: u64,
}

/// One acknowledgement from a receiver of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// PUBACK: the client has a QoS 1 message.
    Puback(PacketId),
    /// PUBREC with its reason code.
    Pubrec(PacketId, ReasonCode),
    /// PUBCOMP: the client has completed a QoS 2 delivery.
    Pubcomp(PacketId),
}

/// One message of an outbox, as it travels to its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxItem {
    /// The publisher, for No Local.
    pub publisher: ClientId,
    /// The message. Its `expires_at` means nothing on the way: shards have different times.
    pub body: Arc<StoredMessage>,
    /// What is left of its lifetime.
    pub expires_in_ms: Option<u64>,
    /// The shared subscription of which one member must get it; `None`: everyone who matches.
    pub share: Option<TopicFilter>,
}

/// One message that waits in an outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingItem {
    /// The publisher, for No Local.
    pub publisher: ClientId,
    /// The message, or its name in this shard.
    pub body: Body,
    /// The shared subscription of which one member must get it; `None`: everyone who matches.
    pub share: Option<TopicFilter>,
}

impl WaitingItem {
    /// The item as it leaves the shard at `now`; `content`: the message that its body names.
    #[must_use]
    pub fn into_item(self, content: Arc<StoredMessage>, now: Timestamp) -> OutboxItem {
        let left = |expires_at: Timestamp| expires_at.as_millis().saturating_sub(now.as_millis());
        OutboxItem {
            publisher: self.publisher,
            expires_in_ms: content.expires_at.map(left),
            body: content,
            share: self.share,
        }
    }
}

/// Where outbox items go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OutboxTarget {
    /// The sessions of another shard.
    Shard(ShardId),
    /// The transient sessions of one incarnation of a node.
    Node(NodeId, Incarnation),
    /// Nowhere yet: shared items whose place had no member any more.
    Unplaced,
}

/// The answer to one command, the same on every replica, remembered per proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Done, nothing to tell.
    Done,
    /// The command changed nothing, for the reason given.
    Refused(Refusal),
    /// To `NodeUp`: the new incarnation has begun.
    NodeUp {
        /// The new incarnation's number.
        incarnation: Incarnation,
    },
    /// To `Connect`. `Effect::Resumed` follows.
    Connected {
        /// The new connection's epoch.
        epoch: Epoch,
        /// The Session Present flag of CONNACK.
        session_present: bool,
        /// The session lives in this shard; otherwise on the accepting node.
        hosted: bool,
        /// Former connections that are not yet recorded closed.
        formers: bool,
    },
    /// To `Subscribe`: per filter, whether it replaced an existing subscription.
    Subscribed {
        /// One value for each filter, in command order.
        existed: Vec<bool>,
    },
    /// To `Unsubscribe`: per filter, whether there was one.
    Unsubscribed {
        /// One value for each filter, in command order.
        existed: Vec<bool>,
    },
    /// To `Publish` and `PublishShared`; for the latter `matched` 0 means that no such member is
    /// here.
    Published {
        /// Number of sessions that matched.
        matched: u32,
        /// A queue was full and the policy is to refuse (v5 0x97).
        rejected: bool,
    },
    /// To `ReceiveExactlyOnce`: the packet id is on record.
    Received {
        /// False if the client has sent this PUBLISH before.
        first: bool,
    },
    /// To `ReceiveExactlyOnce`: the client broke our Receive Maximum (0x93).
    ReceiveMaximumExceeded,
    /// To `Release`: what the PUBCOMP must say.
    Released {
        /// 0x00, or 0x92 for an unknown id.
        reason_code: ReasonCode,
    },
    /// To `SetRetained`: done. To `Barrier`.
    RetainedSet {
        /// What live copies of the message must carry; to `Barrier`, the newest one so far, 0
        /// before the first. Grows within a shard.
        version: u64,
    },
    /// To `SetRetained`: a bound of the retained messages is reached, nothing was changed.
    RetainedFull,
    /// To `DeliverRetained`: the copies were queued as far as there was room.
    RetainedDelivered {
        /// Copies for which the queue had no room.
        dropped: u32,
    },
    /// To `Claim`, `Place` and `PublishWill`.
    Claimed {
        /// What the command names was there, and this command took it.
        claimed: bool,
    },
    /// To `TakeOutbox`: every item was taken but these.
    TookOutbox {
        /// Shared items, of this batch and of earlier ones that are not settled, for which there
        /// was no member here. `Taken` must name them all.
        refused: Vec<u64>,
    },
}

/// How a shard goes on from the data of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recover {
    /// The outboxes between this shard and each other one, by the same node's data.
    pub lanes: BTreeMap<ShardId, Lane>,
    /// In shard 0 the members from now on; empty in the others.
    pub members: BTreeMap<NodeId, Member>,
    /// When, in seconds since 1970.
    pub unix_s: u64,
}

/// The outboxes between a shard and another one, as that one has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lane {
    /// Up to which item it has taken this shard's outbox.
    pub taken: u64,
    /// Items up to there that it refused, and that may still wait here.
    pub refused: Vec<u64>,
    /// Up to which item nothing is left in its own outbox for this shard.
    pub settled: u64,
}

/// New members of the cluster. One change adds or takes one counted node at most, so that majorities
/// before and after it have a node in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetMembers {
    /// The change that this one comes after, [`MemberTable::change`](crate::MemberTable::change).
    pub after: u64,
    /// Every member from now on.
    pub members: BTreeMap<NodeId, Member>,
    /// When, in seconds since 1970.
    pub unix_s: u64,
}

/// A new value for a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// What the setting is called.
    pub name: Utf8,
    /// The version of the value that it replaces, [`Setting::version`](crate::Setting::version);
    /// 0: there is none.
    pub replaces: u64,
    /// `None`: the setting is removed.
    pub value: Option<Bytes>,
}

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It came from an older connection of the client, or the session is gone.
    StaleEpoch,
    /// It came from an incarnation of a node that is over: the node begins a new one.
    StaleIncarnation,
    /// Its bytes or its place in the stream make no sense; a bug or a corrupt peer.
    Malformed,
    /// To `Connect`: the session belongs to another user. To `ImportSession`: there is one already.
    NotOwner,
    /// The members are others than the command says, or it makes no sense for them.
    OtherMembers,
    /// A setting is another one than the command says.
    OtherSettings,
}

/// The answers to a batch, in command order.
pub type Answers = Arc<[Response]>;
