//! Tracks which subscription changes the nodes have seen, and the connections waiting for that.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raft_store::{Incarnation, NodeId, ShardId};

use crate::delivery::incarnation::IncarnationId;
use crate::delivery::mailbox::Mailbox;

/// A subscription change that other nodes must see.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// A change to a hosted session, identified by its log index.
    Shard(ShardId, u64),
    /// A change to a transient session, identified by its announcement number.
    Announcement(IncarnationId, u64),
}

/// The changes that a node must have applied before a heartbeat response counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// Per shard: index of its newest subscription change.
    pub(crate) subscription_index: BTreeMap<ShardId, u64>,
    /// Per node: its incarnation and its newest announcement.
    pub(crate) announced: BTreeMap<NodeId, (Incarnation, u64)>,
}

impl Seen {
    /// Returns whether `self` includes everything in `needed`. A newer incarnation covers every
    /// announcement of an older one, whose transient sessions no longer exist.
    pub(crate) fn covers(&self, needed: &Self) -> bool {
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
    pub(crate) fn add(&mut self, change: Change) {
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

/// The connections of one incarnation that are waiting for a change to become visible. The number
/// of concurrent query rounds is limited, and each round covers all changes accumulated so far
/// (G9).
#[derive(Debug, Default)]
pub(crate) struct AwaitingSeen {
    gathered: Mutex<Gathered>,
}

/// A connection's mailbox and the tag of its request.
pub(crate) type VisibleWaiter = (Arc<Mailbox>, u64);

#[derive(Debug, Default)]
pub(crate) struct Gathered {
    /// The newest change in each shard and the newest announcement, which imply all earlier ones.
    pub(crate) needed: Seen,
    pub(crate) waiters: Vec<VisibleWaiter>,
    pub(crate) rounds: usize,
}

impl AwaitingSeen {
    /// Takes the accumulated changes and waiters. If there are none, ends the round and returns
    /// `None`.
    pub(crate) fn take(&self) -> Option<(Seen, Vec<VisibleWaiter>)> {
        let mut gathered = self.lock();
        if gathered.waiters.is_empty() {
            gathered.rounds = gathered.rounds.saturating_sub(1);
            return None;
        }
        let needed = std::mem::take(&mut gathered.needed);
        Some((needed, std::mem::take(&mut gathered.waiters)))
    }

    /// Locks the changes and waiters accumulated for the next round.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Gathered> {
        self.gathered.lock()
    }
}
