//! The part of a queue that the session's owner stores, so that it need not be in memory.
//!
//! A session's queue consists of the deliveries that the session holds, followed by the backlog.
//! The backlog's positions start at [`SessionMeta::next_position`](crate::SessionMeta), which
//! advances as deliveries leave the backlog. Queue limits apply to both parts together.

use codec::Timestamp;

use crate::delivery::Delivery;
use crate::limits::{Lookahead, SessionLimits};

/// What a session needs to know about a backlog without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BacklogExtent {
    /// Number of deliveries.
    pub len: u64,
    /// Total size of their messages (`Message::size`).
    pub bytes: u64,
    /// When the oldest delivery expires; `None` if it never does, or the backlog is empty.
    pub oldest_expires_at: Option<Timestamp>,
}

/// A FIFO store for the queued deliveries of one session.
pub trait Backlog {
    /// Returns the size of the backlog.
    fn extent(&self) -> BacklogExtent;

    /// Appends a delivery. Positions are consecutive while the backlog is not empty.
    fn push(&mut self, position: u64, delivery: Delivery);

    /// Removes and returns the oldest delivery.
    ///
    /// To bound its work, the owner may return `None` although the backlog is not empty. It must
    /// then call [`Session::fill_window`](crate::Session::fill_window) later. Until then, the
    /// window may have capacity, and the queue may exceed its limits by deliveries that are about
    /// to be dropped.
    fn pop(&mut self) -> Option<Delivery>;

    /// Like [`Self::pop`], if `is_wanted` selects the oldest delivery. Needed only for a lookahead.
    fn pop_if(&mut self, _is_wanted: &dyn Fn(&Delivery) -> bool) -> Option<Delivery> {
        None
    }

    /// Returns what the session may put in flight beyond its window. The default is nothing.
    fn lookahead(&self) -> Lookahead {
        Lookahead::default()
    }

    /// Returns the most messages that may be in flight, whatever the window and the lookahead allow.
    /// Further deliveries stay in the backlog, so the owner must call
    /// [`Session::fill_window`](crate::Session::fill_window) when this number has grown. It is ignored
    /// while the session itself holds queued deliveries. The default is unlimited.
    fn in_flight_max(&self) -> usize {
        usize::MAX
    }

    /// Returns how many of the deliveries do not count toward the limit on messages, because they have
    /// expired and keep only their positions. The default is none.
    fn exempt_len(&self) -> u64 {
        0
    }

    /// Returns whether the queue exceeds its limits by at most one message while `pop` pauses before
    /// an expired one. By default, it accepts every message until the expired ones are dropped.
    fn is_strict(&self) -> bool {
        false
    }

    /// Returns the limits of the queue, given those that the session connected with. The default
    /// keeps them.
    fn limits(&self, connected_with: SessionLimits) -> SessionLimits {
        connected_with
    }
}
