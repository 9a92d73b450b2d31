//! Tells the deliveries that follow a SUBSCRIBE from the backlog that precedes it.

use super::Assigned;

/// The place of a delivery in a hosted session, or that of the next delivery at some moment.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct Place {
    /// The position in the session's order.
    pub position: u64,
    /// The ID of the message in the session's shard.
    pub body_id: u64,
}

impl Place {
    /// Returns whether a delivery at this place was queued at `start` or later.
    ///
    /// Loans raise the positions of a backlog, but the IDs of its messages stay. An ID alone cannot
    /// decide, because a fan-out may queue an older message later.
    pub(super) fn follows(self, start: Self, has_loans: bool) -> bool {
        self.position >= start.position && (!has_loans || self.body_id >= start.body_id)
    }
}

impl Assigned {
    pub(super) fn place(&self) -> Place {
        Place {
            position: self.position,
            body_id: self.delivery.body.id(),
        }
    }
}
