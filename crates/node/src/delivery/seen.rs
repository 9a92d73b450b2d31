//! Tracks which subscription changes the nodes have seen, and the connections waiting for that.

use std::sync::Arc;

use liveness::Seen;
use parking_lot::{Mutex, MutexGuard};

use crate::delivery::mailbox::Mailbox;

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
