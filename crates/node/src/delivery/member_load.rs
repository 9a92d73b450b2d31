//! What a connection shows of its work as a member of shared subscriptions.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

/// A member may be this many messages, or about this many bytes, behind another and keep its share.
const LEAD_MAX: u64 = 16;
const LEAD_BYTES_MAX: usize = 2 << 20;

/// Returns how many unsettled messages a member may be behind and still get one of this size. A busy
/// member keeps what it gets, so a few large messages must not fill what its group may hold.
pub(super) fn lead_max(message_bytes: usize) -> u64 {
    let lead = LEAD_BYTES_MAX / message_bytes.max(1);
    u64::try_from(lead).map_or(LEAD_MAX, |lead| lead.min(LEAD_MAX))
}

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
    /// Messages that a transient member was given and has not settled.
    unsettled: AtomicU64,
    /// The fields of [`Activity`].
    acknowledged: AtomicU64,
    owes: AtomicBool,
    full_at: AtomicU64,
    is_stalled: AtomicBool,
    /// Whether the connection has yet to report its subscriptions, as the node has asked.
    must_review: AtomicBool,
    /// Whether the connection should return the messages that it has not sent.
    must_return: AtomicBool,
    /// Whether a stall justifies returning messages that only another node's memory would then hold.
    is_remote_return_due: AtomicBool,
}

impl MemberLoad {
    pub(crate) fn add_unsettled(&self) {
        self.unsettled.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove_unsettled(&self) {
        self.unsettled
            .fetch_update(Relaxed, Relaxed, |it| it.checked_sub(1))
            .ok();
    }

    pub(crate) fn unsettled(&self) -> u64 {
        self.unsettled.load(Relaxed)
    }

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

    pub(crate) fn set_remote_return_due(&self, is_due: bool) {
        self.is_remote_return_due.store(is_due, Relaxed);
    }

    pub(crate) fn is_remote_return_due(&self) -> bool {
        self.is_remote_return_due.load(Relaxed)
    }

    pub(crate) fn request_review(&self) {
        self.must_review.store(true, Release);
    }

    pub(crate) fn must_review(&self) -> bool {
        self.must_review.load(Acquire)
    }

    pub(crate) fn clear_review(&self) {
        self.must_review.store(false, Release);
    }

    pub(super) fn request_return(&self) {
        self.must_return.store(true, Relaxed);
    }

    pub(crate) fn must_return(&self) -> bool {
        self.must_return.load(Relaxed)
    }

    pub(crate) fn clear_return(&self) {
        self.must_return.store(false, Relaxed);
    }
}
