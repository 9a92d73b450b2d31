//! What follows from applying commands, for those who carry it out.

use std::sync::Arc;

use codec::{ClientId, PacketId, ReasonCode, TopicFilter, TopicName, Utf8};
use session::{Delivery, DropCause, Resend, Subscription};

use super::{RetainedRest, WaitingItem};
use crate::model::ids::{Epoch, Holder, Incarnation, NodeId, ShardId};
use crate::model::member_table::MemberTable;
use crate::model::settings::Settings;

/// What follows from applying an entry. Every replica computes it; the node concerned carries it
/// out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A connection was opened: what it must send first, and what it is subscribed to.
    Resumed {
        /// The connection that was opened.
        holder: Holder,
        /// In-flight messages in original order.
        resend: Vec<Resend>,
        /// Everything that the session is subscribed to.
        subscriptions: Vec<(TopicFilter, Subscription)>,
        /// QoS 2 ids of the client that it has not released: what it sends under one is a repeat.
        awaiting_pubrel: Vec<PacketId>,
        /// Subscriptions whose retained messages earlier connections have not read to the end.
        unread: Vec<(TopicFilter, RetainedRest)>,
    },
    /// Write a PUBLISH with DUP=0.
    Send {
        /// The connection that must send the PUBLISH.
        holder: Holder,
        /// Position in the session's order; grows from copy to copy.
        position: u64,
        /// Packet id of the PUBLISH.
        packet_id: PacketId,
        /// What; its body by name if this replica does not have it in memory.
        delivery: Delivery,
    },
    /// Write a PUBREL: the PUBREC is committed.
    SendPubrel {
        /// The connection that must send the PUBREL.
        holder: Holder,
        /// Packet id of the PUBREL.
        packet_id: PacketId,
        /// Reason code of the PUBREL: 0x00, or 0x92 for an unknown packet id.
        reason_code: ReasonCode,
        /// Place in the order of PUBRECs; `None` for an id that is not in flight.
        pubrec_position: Option<u64>,
    },
    /// A snapshot was installed: the connection sends what it has not sent yet, with DUP=0.
    Resync {
        /// The connection that must send what it has not sent yet.
        holder: Holder,
        /// Everything in flight, in the order of `Resumed`.
        in_flight: Vec<Resend>,
    },
    /// Close a client's connection, for example because the client connected elsewhere.
    Close {
        /// The connection that must be closed.
        holder: Holder,
        /// Why the connection is closed.
        reason: CloseReason,
    },
    /// Every former connection of a client is recorded closed: the fences against them may go, some
    /// time later. They may be recorded closed because their node was declared down, which the
    /// other shards learn a moment after this one; until then only the fences keep them out.
    FencesOver {
        /// Client whose fences may be lifted.
        client_id: ClientId,
        /// Its newest connection: fences of this one and of older ones may go.
        epoch: Epoch,
    },
    /// A QoS 2 message for the transient sessions of one node.
    LiveOutbox {
        /// Node that holds the transient sessions.
        node: NodeId,
        /// Incarnation of the node that holds the transient sessions.
        incarnation: Incarnation,
        /// Number of the item for that target.
        number: u64,
        /// The message. A shared one must be claimed before it is handed to a member.
        item: WaitingItem,
    },
    /// Route table: one more reason to ask `target` about `filter`.
    RouteAdded {
        /// Topic filter that gained a subscriber at `target`.
        filter: TopicFilter,
        /// Shard or node where the filter gained a subscriber.
        target: RouteTarget,
    },
    /// Route table: one reason less.
    RouteRemoved {
        /// Topic filter that lost a subscriber at `target`.
        filter: TopicFilter,
        /// Shard or node where the filter lost a subscriber.
        target: RouteTarget,
    },
    /// An incarnation of a node began (shard 0).
    NodeUp {
        /// Node whose new incarnation began.
        node: NodeId,
        /// Number of the incarnation that began.
        incarnation: Incarnation,
    },
    /// An incarnation of a node ended.
    NodeDown {
        /// Node whose incarnation ended.
        node: NodeId,
        /// The incarnation that ended.
        incarnation: Incarnation,
    },
    /// Nodes were added or removed (shard 0).
    Members(Arc<MemberTable>),
    /// Operators have set something (shard 0): all settings as they are now.
    Settings(Arc<Settings>),
    /// A message was lost to a documented limit.
    Dropped {
        /// Why the message was dropped.
        cause: DropCause,
    },
    /// A session had no room for a message, whatever the policy makes of that: tells whose queue is
    /// full. The loss itself is `Dropped`, or the publisher's to count.
    QueueFull {
        /// Client whose queue is full.
        client_id: ClientId,
        /// The user name that the session belongs to.
        owner: Option<Utf8>,
        /// The topic of the newest message, if its content is in memory.
        topic: Option<TopicName>,
    },
}

/// Why a connection is closed from elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client connected elsewhere (0x8E).
    TakenOver,
    /// Its queue is full and the policy says so (0x97).
    QueueFull,
    /// Its node's incarnation was declared over.
    NodeDown,
    /// An administrator asked for it (0x98); no shard does.
    Kicked,
}

/// Who must be asked about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouteTarget {
    /// A shard with persistent sessions granted QoS 1 or 2.
    Shard(ShardId),
    /// A node with connected sessions that take this message at any QoS on the live plane.
    Node(NodeId),
    /// A node with connected persistent sessions that take it on the live plane when it is
    /// published at QoS 0.
    NodeAtMostOnce(NodeId),
    /// For shared subscriptions only: a shard with connected members granted QoS 1 or 2.
    ConnectedShard(ShardId),
}
