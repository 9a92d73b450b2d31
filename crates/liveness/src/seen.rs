//! The changes of subscriptions that a node has applied.

use std::collections::BTreeMap;

use raft_store::{Incarnation, NodeId, ShardId};

/// Identifies one incarnation of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationId {
    /// The node that this is an incarnation of.
    pub node: NodeId,
    /// Which of the node's incarnations it is.
    pub incarnation: Incarnation,
}

/// A subscription change that other nodes must see.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// A change to a hosted session, identified by its log index.
    Shard(ShardId, u64),
    /// A change to a transient session, identified by its announcement number.
    Announcement(IncarnationId, u64),
}

/// The changes that a node must have applied before a heartbeat response counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Per shard: index of its newest subscription change.
    pub subscription_index: BTreeMap<ShardId, u64>,
    /// Per node: its incarnation and its newest announcement.
    pub announced: BTreeMap<NodeId, (Incarnation, u64)>,
}

impl Seen {
    /// Returns whether `self` includes everything in `needed`. A newer incarnation covers every
    /// announcement of an older one, whose transient sessions no longer exist.
    #[must_use]
    pub fn covers(&self, needed: &Self) -> bool {
        let shards = needed.subscription_index.iter().all(|(shard, index)| {
            self.subscription_index
                .get(shard)
                .is_some_and(|applied| applied >= index)
        });
        let nodes = needed.announced.iter().all(|(node, position)| {
            self.announced
                .get(node)
                .is_some_and(|seen| seen >= position)
        });
        shards && nodes
    }

    /// Extends the set to cover `change`.
    pub fn add(&mut self, change: Change) {
        match change {
            Change::Shard(shard, index) => {
                let known = self.subscription_index.entry(shard).or_default();
                *known = (*known).max(index);
            }
            Change::Announcement(id, number) => {
                let known = self.announced.entry(id.node).or_default();
                *known = (*known).max((id.incarnation, number));
            }
        }
    }
}
