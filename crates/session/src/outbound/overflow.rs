//! The `drop_oldest` policy for a full queue.

use super::{Outbound, Terms, give_up};
use crate::{DropCause, Output, QueueOverflow, queue};

impl Outbound {
    /// Drops the oldest queued messages until one of this size fits, or the backlog pauses. A
    /// message that would not even fit an empty queue drops nothing.
    pub(super) fn make_room(
        &mut self,
        size_bytes: u64,
        terms: &mut Terms<'_>,
        out: &mut Vec<Output>,
    ) -> bool {
        if !queue::could_fit(size_bytes, &terms.limits) {
            return false;
        }
        while !queue::has_room(self.queued(terms), size_bytes, &terms.limits)
            && let Some((position, delivery)) = self.pop_queued(terms)
        {
            give_up(position, &delivery, DropCause::QueueFullOldest, out);
        }
        true
    }

    /// Drops the oldest queued messages until the queue is within its limits, if that is the
    /// policy. Returns false if the backlog pauses first.
    pub(crate) fn drop_excess(&mut self, terms: &mut Terms<'_>, out: &mut Vec<Output>) -> bool {
        while terms.limits.queue_overflow == QueueOverflow::DropOldest
            && queue::is_overfull(self.queued(terms), &terms.limits)
        {
            let Some((position, delivery)) = self.pop_queued(terms) else {
                return false;
            };
            give_up(position, &delivery, DropCause::QueueFullOldest, out);
        }
        true
    }
}
