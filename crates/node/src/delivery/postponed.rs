//! Broadcasts that wait for a later round because their publisher cannot: QoS 2 messages, wills and
//! messages of the admin API.
//!
//! While a topic has a postponed message, all of its messages are postponed, which keeps their order
//! (G4).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use codec::{ClientId, TopicName};
use parking_lot::Mutex;
use session::StoredMessage;
use tokio::sync::Notify;

use crate::delivery::registry::LiveMessage;

/// Maximum size of the postponed messages. Beyond it, their subscribers count as too slow.
const BYTES_MAX: usize = 32 << 20;
/// Memory of a postponed message beyond its content.
const OVERHEAD_BYTES: usize = 384;

/// The postponed messages of a node, oldest first.
#[derive(Debug, Default)]
pub(super) struct Postponed {
    queue: Mutex<Queue>,
    /// Size of the messages. Every message checks it, and it is almost always 0.
    bytes: AtomicUsize,
    pushed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Arc<(ClientId, StoredMessage)>>,
    counts: HashMap<TopicName, usize>,
}

fn memory(stored: &StoredMessage) -> usize {
    stored.message.size().saturating_add(OVERHEAD_BYTES)
}

impl Postponed {
    /// Returns whether a message on this topic is postponed.
    pub(super) fn has(&self, topic: &TopicName) -> bool {
        self.bytes.load(Ordering::Acquire) > 0 && self.queue.lock().counts.contains_key(topic)
    }

    /// Postpones a message. Returns false if there is no space.
    pub(super) fn push(&self, publisher: &ClientId, message: &LiveMessage<'_>) -> bool {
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
        (queue.messages).push_back(Arc::new((publisher.clone(), stored)));
        self.pushed.notify_one();
        true
    }

    /// Waits for a message, and passes it to `deliver`. It counts as postponed until that returns.
    /// Only one task may call this.
    pub(super) async fn deliver_next(&self, deliver: impl FnOnce(&ClientId, &LiveMessage<'_>)) {
        let next = loop {
            let next = self.queue.lock().messages.pop_front();
            match next {
                Some(next) => break next,
                None => self.pushed.notified().await,
            }
        };
        let (publisher, stored) = &*next;
        let message = LiveMessage {
            message: &stored.message,
            expires_at: stored.expires_at,
            retained_version: stored.retained_version,
            since: None,
        };
        deliver(publisher, &message);
        let (mut queue, topic) = (self.queue.lock(), &stored.message.topic);
        match queue.counts.get_mut(topic) {
            Some(count) if *count > 1 => *count = count.saturating_sub(1),
            Some(_) | None => drop(queue.counts.remove(topic)),
        }
        self.bytes.fetch_sub(memory(stored), Ordering::Release);
    }
}
