//! How far the nodes have seen the changes of subscriptions, and which connections wait for that.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raft_store::{Incarnation, NodeId, ShardId};

use crate::delivery::incarnation::IncarnationId;
use crate::delivery::mailbox::Mailbox;

/// A change of subscriptions that other nodes must see.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// Of a session in a shard: the entry's log index.
    Shard(ShardId, u64),
    /// Of a transient session: the announcement of this incarnation.
    Announcement(IncarnationId, u64),
}

/// What a node must have applied before an answered heartbeat counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// Per shard: index of its newest subscription change.
    pub(crate) subscription_index: BTreeMap<ShardId, u64>,
    /// Per node: its incarnation and its newest announcement.
    pub(crate) announced: BTreeMap<NodeId, (Incarnation, u64)>,
}

impl Seen {
    /// Everything that `needed` lists is in `self`. A newer incarnation covers every announcement
    /// of an older one: its transient sessions are gone.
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

    /// A change that is to be covered as well.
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

/// The connections of one incarnation that wait until a change of theirs is visible. However many
/// there are, only so many questions are under way, each for everything that had gathered (G9).
#[derive(Debug, Default)]
pub(crate) struct AwaitingSeen {
    gathered: Mutex<Gathered>,
}

/// A connection's mailbox, and its own name for what it waits for.
pub(crate) type VisibleWaiter = (Arc<Mailbox>, u64);

#[derive(Debug, Default)]
pub(crate) struct Gathered {
    /// The newest change in each shard, and the newest announcement: who has seen it has seen all.
    pub(crate) needed: Seen,
    pub(crate) waiters: Vec<VisibleWaiter>,
    pub(crate) rounds: usize,
}

impl AwaitingSeen {
    /// Everything that has gathered; `None`: nothing, and this round ends.
    pub(crate) fn take(&self) -> Option<(Seen, Vec<VisibleWaiter>)> {
        let mut gathered = self.lock();
        if gathered.waiters.is_empty() {
            gathered.rounds = gathered.rounds.saturating_sub(1);
            return None;
        }
        let needed = std::mem::take(&mut gathered.needed);
        Some((needed, std::mem::take(&mut gathered.waiters)))
    }

    /// Locks what gathers for the next round of questions.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Gathered> {
        self.gathered.lock()
    }
}
