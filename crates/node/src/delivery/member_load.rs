//! What a connection shows of its work as a member of shared subscriptions.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// What a member has done so far, and what its connection waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Activity {
    pub(crate) acknowledged: u64,
    /// Whether the client owes another acknowledgement.
    pub(crate) owes: bool,
    /// While its output is full, the bytes that were written to it.
    pub(crate) full_at: Option<NonZeroU64>,
}

/// The counters are approximate while the connection works.
#[derive(Debug, Default)]
pub(crate) struct MemberLoad {
    /// The fields of [`Activity`].
    acknowledged: AtomicU64,
    owes: AtomicBool,
    full_at: AtomicU64,
    is_stalled: AtomicBool,
}

impl MemberLoad {
    pub(crate) fn set_activity(&self, activity: Activity) {
        self.acknowledged.store(activity.acknowledged, Relaxed);
        self.owes.store(activity.owes, Relaxed);
        let full_at = activity.full_at.map_or(0, NonZeroU64::get);
        self.full_at.store(full_at, Relaxed);
    }

    pub(crate) fn activity(&self) -> Activity {
        Activity {
            acknowledged: self.acknowledged.load(Relaxed),
            owes: self.owes.load(Relaxed),
            full_at: NonZeroU64::new(self.full_at.load(Relaxed)),
        }
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Relaxed);
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Relaxed)
    }
}
