//! Broadcasts that wait for a later round because their publisher cannot: QoS 2 messages, wills and
//! messages of the admin API.
//!
//! While a topic has a postponed message, all of its messages are postponed, which keeps their order
//! (G4). Publishers that can wait are paused until theirs are delivered, so that the topic recovers.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use codec::{ClientId, TopicName};
use parking_lot::Mutex;
use session::StoredMessage;
use tokio::sync::Notify;

use crate::delivery::registry::LiveMessage;

/// Maximum size of the postponed messages. Beyond it, their subscribers count as too slow.
const BYTES_MAX: usize = 32 << 20;
/// Size of the messages of publishers that can wait, at which they are paused. A pause also stops
/// other messages from their node, so a trickle causes none.
const PACED_BYTES_MAX: usize = 1 << 20;
/// Memory of a postponed message beyond its content.
const OVERHEAD_BYTES: usize = 384;

/// The postponed messages of a node, oldest first.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    queue: Mutex<Queue>,
    /// Size of the messages. Every message checks it, and it is almost always 0.
    bytes: AtomicUsize,
    is_pausing: AtomicBool,
    pushed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Waiting>,
    counts: HashMap<TopicName, usize>,
    next_number: u64,
    paced_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    number: u64,
    publisher: ClientId,
    stored: StoredMessage,
    pacing: Pacing,
}

/// Whether the publisher of a message waits if it is told to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pacing {
    Paced,
    Unpaced,
}

fn memory(stored: &StoredMessage) -> usize {
    stored.message.size().saturating_add(OVERHEAD_BYTES)
}

impl Postponed {
    /// Returns whether a message on this topic is postponed.
    pub(super) fn has(&self, topic: &TopicName) -> bool {
        self.bytes.load(Ordering::Acquire) > 0 && self.queue.lock().counts.contains_key(topic)
    }

    /// Returns the number that the next message gets; `None` if no message is postponed.
    pub(super) fn next_number(&self) -> Option<u64> {
        (self.bytes.load(Ordering::Acquire) > 0).then(|| self.queue.lock().next_number)
    }

    /// Returns whether publishers that were told to wait must continue to.
    pub(super) fn is_pausing(&self) -> bool {
        self.is_pausing.load(Ordering::Relaxed)
    }

    /// Postpones a message. Returns false if there is no space.
    pub(super) fn push(
        &self,
        publisher: &ClientId,
        message: &LiveMessage<'_>,
        pacing: Pacing,
    ) -> bool {
        if self.bytes.load(Ordering::Acquire) >= BYTES_MAX {
            return false;
        }
        let stored = StoredMessage {
            id: 0,
            message: message.message.detached(),
            expires_at: message.expires_at,
            retained_version: message.retained_version,
        };
        let mut queue = self.queue.lock();
        let count = queue.counts.entry(stored.message.topic.detached());
        let count = count.or_default();
        *count = count.saturating_add(1);
        self.bytes.fetch_add(memory(&stored), Ordering::Release);
        if pacing == Pacing::Paced {
            queue.paced_bytes = queue.paced_bytes.saturating_add(memory(&stored));
            let is_full = queue.paced_bytes >= PACED_BYTES_MAX;
            self.is_pausing.fetch_or(is_full, Ordering::Relaxed);
        }
        let number = queue.next_number;
        queue.next_number = number.saturating_add(1);
        queue.messages.push_back(Waiting {
            number,
            publisher: publisher.clone(),
            stored,
            pacing,
        });
        self.pushed.notify_one();
        true
    }

    /// Waits for a message, and passes it to `deliver` with its number. It counts as postponed until
    /// that returns. Only one task may call this.
    pub(super) async fn deliver_next(
        &self,
        deliver: impl FnOnce(&ClientId, &LiveMessage<'_>, u64),
    ) {
        let next = loop {
            let next = self.queue.lock().messages.pop_front();
            match next {
                Some(next) => break next,
                None => self.pushed.notified().await,
            }
        };
        let stored = &next.stored;
        let message = LiveMessage {
            message: &stored.message,
            expires_at: stored.expires_at,
            retained_version: stored.retained_version,
            since: None,
        };
        deliver(&next.publisher, &message, next.number);
        let (mut queue, topic) = (self.queue.lock(), &stored.message.topic);
        match queue.counts.get_mut(topic) {
            Some(count) if *count > 1 => *count = count.saturating_sub(1),
            Some(_) | None => drop(queue.counts.remove(topic)),
        }
        if next.pacing == Pacing::Paced {
            queue.paced_bytes = queue.paced_bytes.saturating_sub(memory(stored));
            self.is_pausing
                .fetch_and(queue.paced_bytes > 0, Ordering::Relaxed);
        }
        self.bytes.fetch_sub(memory(stored), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use codec::{Message, MessageProperties, Qos};

    use super::*;

    #[tokio::test]
    async fn publishers_that_can_wait_are_paused_until_their_messages_are_delivered() {
        let (postponed, publisher) = (Postponed::default(), ClientId::new("p").unwrap());
        let message = Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: vec![0; PACED_BYTES_MAX / 2].into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties::default(),
        };
        let message = LiveMessage {
            message: &message,
            expires_at: None,
            retained_version: None,
            since: None,
        };
        let mut pauses = Vec::new();
        for pacing in [
            Pacing::Unpaced,
            Pacing::Paced,
            Pacing::Paced,
            Pacing::Unpaced,
        ] {
            assert!(postponed.push(&publisher, &message, pacing));
            pauses.push(postponed.is_pausing());
        }
        assert_eq!(pauses, [false, false, true, true]);
        for (expected, is_pausing) in [(0, true), (1, true), (2, false), (3, false)] {
            let check = |_: &ClientId, _: &LiveMessage<'_>, number| assert_eq!(number, expected);
            postponed.deliver_next(check).await;
            assert_eq!(postponed.is_pausing(), is_pausing);
        }
        assert_eq!(postponed.next_number(), None);
    }
}
