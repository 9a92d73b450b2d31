//! The memory that the queue of a transient session takes beyond the sizes of its messages.
//!
//! A session counts only `Message::size`, which leaves out empty User Properties and Subscription
//! Identifiers. The connection adds them, so that its limits and the buffer budget see the real cost.

use std::collections::VecDeque;

/// The queued deliveries that have an overhead. Most have none.
#[derive(Debug, Default)]
pub(super) struct QueueOverhead {
    /// The position and the overhead in bytes of each delivery, oldest first.
    deliveries: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl QueueOverhead {
    /// Records the overhead of the delivery that was just queued at `position`.
    pub(super) fn add(&mut self, position: u64, bytes: usize) {
        if bytes > 0 {
            self.deliveries.push_back((position, bytes));
            self.bytes = self.bytes.saturating_add(bytes);
        }
    }

    /// Forgets the deliveries before `first_queued`, which have left the queue, and returns the
    /// overhead of the others.
    pub(super) fn bytes_from(&mut self, first_queued: u64) -> usize {
        let has_left = |(position, _): &mut (u64, usize)| *position < first_queued;
        while let Some((_, bytes)) = self.deliveries.pop_front_if(has_left) {
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        if self.deliveries.is_empty() {
            self.deliveries = VecDeque::new();
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_counts_until_the_queue_has_passed_its_position() {
        let mut overhead = QueueOverhead::default();
        for (position, bytes) in [(3, 100), (4, 0), (5, 20)] {
            overhead.add(position, bytes);
        }
        let left = [3, 4, 5, 6].map(|first_queued| overhead.bytes_from(first_queued));
        assert_eq!(left, [120, 20, 20, 0]);
    }
}
