//! The content of one Raft entry: a batch of commands from one proposer.

use bytes::Bytes;
use codec::Timestamp;

use crate::model::feature::Feature;
use crate::model::ids::{Incarnation, NodeId, ShardId};

/// The numbered FIFO stream of batches that an entry belongs to (DESIGN section 5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProposerId {
    /// One incarnation of a node, proposing for its connections.
    Node {
        /// Node that proposes for its connections.
        node: NodeId,
        /// Incarnation (process run) of the proposing node.
        incarnation: Incarnation,
    },
    /// The outbox of another shard, drained by that shard's leader. Its commands carry their own
    /// item numbers, so `sequence` is not checked.
    Outbox {
        /// The shard that owns the outbox.
        source: ShardId,
    },
    /// Commands that are safe to repeat: timers, `NodeUp`, `NodeDown`. Not numbered.
    Idempotent,
}

/// The content of one Raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The stream that the batch belongs to.
    pub proposer: ProposerId,
    /// Position in the stream, from 1 without gaps; 0 if the stream is not numbered.
    pub sequence: u64,
    /// The leader's shard time when it accepted the batch. `apply` clamps it so that time never
    /// goes backward.
    pub leader_time: Timestamp,
    /// Encoded commands, opaque until apply.
    pub commands: Vec<Bytes>,
}

/// Returns the weight of a batch for adaptive batching: one per command plus one per 512 bytes,
/// because one command may carry many messages.
pub(crate) fn weight(commands: usize, bytes: usize) -> usize {
    commands.saturating_add(bytes / 512)
}

/// Returns the most batches that a numbered stream may have in flight at a cluster version. A shard
/// keeps the responses to that many.
pub(crate) const fn batches_in_flight_max(cluster_version: u32) -> usize {
    if Feature::Pipelining.is_in(cluster_version) {
        8
    } else {
        1
    }
}
