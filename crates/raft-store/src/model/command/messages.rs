//! What the commands carry that publish a message, or hand one on.

use codec::{ClientId, Message, PacketId, TopicFilter};

use super::{OutboxItem, OutboxTarget, RetainedLimits};
use crate::model::ids::{Epoch, Incarnation, NodeId, ShardId};

/// A QoS 1 or 2 message for every session of this shard that it matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// Client that published the message.
    pub client_id: ClientId,
    /// Epoch of the connection that published the message.
    pub epoch: Epoch,
    /// The message as it was published.
    pub message: Message,
    /// Under which version it was stored, if it is retained.
    pub retained_version: Option<u64>,
}

/// A QoS 1 or 2 message for one member, in this shard, of a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishShared {
    /// Client that published the message.
    pub client_id: ClientId,
    /// Its connection; `None`: a node passes on what it was handed and could not deliver.
    pub epoch: Option<Epoch>,
    /// The shared subscription, with `$share/`.
    pub filter: TopicFilter,
    /// The message as it was published.
    pub message: Message,
    /// What is left of its lifetime; `None`: as the message itself says.
    pub expires_in_ms: Option<u64>,
}

/// A QoS 2 message from a session that this shard hosts: records the packet id, and puts the
/// message into the outbox for its targets, in one step (exactly once, DESIGN section 6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiveExactlyOnce {
    /// Client that published the message.
    pub client_id: ClientId,
    /// Epoch of the connection that published the message.
    pub epoch: Epoch,
    /// Packet id of the PUBLISH.
    pub packet_id: PacketId,
    /// The message as it was published.
    pub message: Message,
    /// Under which version it was stored, if it is retained.
    pub retained_version: Option<u64>,
    /// Where the message goes.
    pub targets: Targets,
}

/// Stores, replaces or (empty payload) clears the retained message of a topic of this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetRetained {
    /// Client that published the message.
    pub client_id: ClientId,
    /// Its connection; `None`: a will.
    pub epoch: Option<Epoch>,
    /// The message to retain; an empty payload clears the topic.
    pub message: Message,
    /// Bounds of this shard's retained messages.
    pub limits: RetainedLimits,
}

/// A will is due: consumes it and hands its message on, in one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishWill {
    /// The connection that set it.
    pub epoch: Epoch,
    /// Under which version it was stored, if it is retained.
    pub retained_version: Option<u64>,
    /// Where the message goes.
    pub targets: Targets,
}

/// Items from another shard's outbox, numbered without gaps from `first`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeOutbox {
    /// Shard whose outbox the items come from.
    pub source: ShardId,
    /// The source has recorded what became of every item up to this number.
    pub settled: u64,
    /// Number of the first item.
    pub first: u64,
    /// Messages from the outbox, in the order of their numbers.
    pub items: Vec<OutboxItem>,
}

/// Where a message goes, as the node that proposes its command found it in its route table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    /// Shards with matching sessions; may name the shard that the command is for.
    pub shards: Vec<ShardId>,
    /// Nodes that deliver it to their connections.
    pub nodes: Vec<(NodeId, Incarnation)>,
    /// Per matching shared subscription the place that was picked; may name the shard that the
    /// command is for.
    pub shared: Vec<(TopicFilter, OutboxTarget)>,
}
