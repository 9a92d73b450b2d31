//! Records that an operator has chosen a shard's leader, so that balancing does not undo the choice.
//! The choice lasts for the term that the transfer starts.

use std::sync::atomic::{AtomicU64, Ordering};

/// The terms of a shard that an operator's transfer concerns; 0 for none.
#[derive(Debug, Default)]
pub(crate) struct LeaderPin {
    /// The term in which this node was requested to transfer its leadership.
    requested: AtomicU64,
    /// The term for which this node was chosen.
    pinned: AtomicU64,
}

impl LeaderPin {
    pub(crate) fn request(&self, term: u64) {
        self.requested.store(term, Ordering::Relaxed);
    }

    pub(crate) fn is_requested(&self, term: u64) -> bool {
        self.requested.load(Ordering::Relaxed) == term
    }

    pub(crate) fn pin(&self, term: u64) {
        self.pinned.store(term, Ordering::Relaxed);
    }

    pub(crate) fn is_pinned(&self, term: u64) -> bool {
        self.pinned.load(Ordering::Relaxed) == term
    }
}
