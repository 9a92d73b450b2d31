//! The messages that are waiting to be sent, oldest first. Bounded in count and in bytes.
//!
//! Invariants: `bytes` is the total size of the queued messages; positions have no gaps, so a
//! position is an index. In-flight messages do not count, because the window limits them.

use std::collections::VecDeque;

use crate::backlog::BacklogExtent;
use crate::delivery::Delivery;
use crate::limits::SessionLimits;

/// Capacity that an emptied queue may keep; a larger allocation is freed.
const CAPACITY_KEPT: usize = 32;

/// A FIFO queue of deliveries that have no packet ID yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    waiting: VecDeque<Delivery>,
    bytes: u64,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the delivery at `index`, counted from the oldest.
    pub(crate) fn get(&self, index: usize) -> Option<&Delivery> {
        self.waiting.get(index)
    }

    /// Returns the queued deliveries, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Delivery> {
        self.waiting.iter()
    }

    /// Returns the deliveries, oldest first. The caller must not change their sizes.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Delivery> {
        self.waiting.iter_mut()
    }

    /// Returns the extent of this queue followed by `backlog`.
    pub(crate) fn extent_with(&self, backlog: BacklogExtent) -> BacklogExtent {
        // Counted as u64, so that neither a 32-bit `usize` nor the sum can wrap.
        let len = u64::try_from(self.len()).unwrap_or(u64::MAX);
        let oldest = self.waiting.front();
        BacklogExtent {
            len: len.saturating_add(backlog.len),
            bytes: self.bytes.saturating_add(backlog.bytes),
            oldest_expires_at: oldest.map_or(backlog.oldest_expires_at, |delivery| {
                delivery.body.expires_at()
            }),
        }
    }

    /// Appends a delivery. The caller has checked `has_room`.
    pub(crate) fn push(&mut self, delivery: Delivery) {
        self.bytes = self.bytes.saturating_add(size_bytes(&delivery));
        self.waiting.push_back(delivery);
    }

    /// Removes and returns the oldest delivery.
    pub(crate) fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.waiting.pop_front()?;
        self.removed(&delivery);
        Some(delivery)
    }

    /// Removes and returns the newest delivery.
    pub(crate) fn pop_newest(&mut self) -> Option<Delivery> {
        let delivery = self.waiting.pop_back()?;
        self.removed(&delivery);
        Some(delivery)
    }

    fn removed(&mut self, delivery: &Delivery) {
        self.bytes = self.bytes.saturating_sub(size_bytes(delivery));
        if self.waiting.is_empty() && self.waiting.capacity() > CAPACITY_KEPT {
            self.waiting = VecDeque::new();
        }
    }
}

impl IntoIterator for Queue {
    type Item = Delivery;
    type IntoIter = std::collections::vec_deque::IntoIter<Delivery>;

    fn into_iter(self) -> Self::IntoIter {
        self.waiting.into_iter()
    }
}

/// Returns whether another message of this size keeps a queue of this extent within the limits.
pub(crate) fn has_room(queued: BacklogExtent, size_bytes: u64, limits: &SessionLimits) -> bool {
    queued.len < u64::from(limits.queue_messages_max)
        && queued.bytes.saturating_add(size_bytes) <= limits.queue_bytes_max
}

/// Returns whether a queue exceeds a limit.
pub(crate) fn is_overfull(queued: BacklogExtent, limits: &SessionLimits) -> bool {
    queued.len > u64::from(limits.queue_messages_max) || queued.bytes > limits.queue_bytes_max
}

/// Returns whether a message of this size fits in an empty queue.
pub(crate) fn could_fit(size_bytes: u64, limits: &SessionLimits) -> bool {
    has_room(BacklogExtent::default(), size_bytes, limits)
}

/// Returns the bytes that a delivery counts toward `queue_bytes_max`.
pub(crate) fn size_bytes(delivery: &Delivery) -> u64 {
    u64::from(delivery.body.size_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use codec::{Message, MessageProperties, Qos, Timestamp, TopicName};

    use super::*;
    use crate::delivery::{Body, StoredMessage};

    /// Creates a delivery of `size` bytes that expires after `id` milliseconds, or never if `id` is
    /// 0.
    fn delivery(id: u64, size: usize) -> Delivery {
        let message = Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: vec![0; size - 1].into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties::default(),
        };
        let stored = StoredMessage {
            id,
            message,
            expires_at: (id > 0).then(|| Timestamp::from_millis(id)),
            retained_version: None,
        };
        Delivery {
            body: Body::from(Arc::new(stored)),
            qos: Qos::AtLeastOnce,
            retain: false,
            identifiers: Vec::new(),
            share: None,
        }
    }

    fn limits(queue_messages_max: u32, queue_bytes_max: u64) -> SessionLimits {
        SessionLimits {
            queue_messages_max,
            queue_bytes_max,
            ..SessionLimits::default()
        }
    }

    #[test]
    fn both_limits_bound_what_waits() {
        let mut queue = Queue::default();
        queue.push(delivery(1, 4));
        queue.push(delivery(2, 6));
        assert_eq!((queue.len(), queue.bytes()), (2, 10));
        let queued = queue.extent_with(BacklogExtent::default());
        for (messages, bytes, size, fits) in [
            (3, 11, 1, true),
            (2, 11, 1, false),
            (3, 10, 1, false),
            (3, 10, 0, true),
            (0, 99, 0, false),
            (3, u64::MAX, u64::MAX, true),
        ] {
            assert_eq!(
                has_room(queued, size, &limits(messages, bytes)),
                fits,
                "{messages}"
            );
        }
        assert!(could_fit(10, &limits(1, 10)));
        assert!(!could_fit(11, &limits(1, 10)));
        assert!(!could_fit(0, &limits(0, 10)));
    }

    #[test]
    fn the_oldest_leaves_first_and_an_emptied_queue_keeps_little_memory() {
        let mut queue = Queue::default();
        for id in 0..1000 {
            queue.push(delivery(id, 2));
        }
        for id in 0..1000 {
            assert_eq!(queue.pop().map(|delivery| delivery.body.id()), Some(id));
        }
        assert_eq!((queue.pop(), queue.bytes()), (None, 0));
        assert!(queue.waiting.capacity() <= CAPACITY_KEPT);
    }

    #[test]
    fn the_backlog_counts_as_the_newer_part() {
        let backlog = BacklogExtent {
            len: 7,
            bytes: 70,
            oldest_expires_at: Some(Timestamp::from_millis(9)),
        };
        let mut queue = Queue::default();
        assert_eq!(queue.extent_with(backlog), backlog);
        queue.push(delivery(0, 5));
        let whole = BacklogExtent {
            len: 8,
            bytes: 75,
            oldest_expires_at: None,
        };
        assert_eq!(queue.extent_with(backlog), whole);
    }
}
