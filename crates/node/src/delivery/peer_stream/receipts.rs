//! Which of the items in a stream the peer has received.

use super::{Link, Queue, Sent};
use crate::delivery::newest::Key;

impl Queue {
    fn contains(&self, sequence: u64) -> bool {
        self.items
            .front()
            .is_some_and(|first| first.item.sequence <= sequence)
    }
}

impl Link {
    /// Returns the newest item's position, or `None` if the peer has no incarnation.
    pub(crate) fn newest(&self) -> Option<Sent> {
        let queue = self.lock();
        let sequence = queue.last_sequence;
        queue.to.map(|to| Sent { to, sequence })
    }

    /// Records the publisher and the topic of an item.
    pub(crate) fn record_topic(&self, sent: Sent, key: Key) {
        let queue = self.lock();
        if queue.to == Some(sent.to) {
            queue.newest_on_topic.record(key, sent.sequence);
        }
    }

    /// Returns the last item that the peer must receive to have all messages of a publisher on a topic.
    pub(crate) fn unreceived_on_topic(&self, key: Key) -> Option<Sent> {
        let queue = self.lock();
        let (to, sequence) = (queue.to?, queue.newest_on_topic.get(key));
        queue.contains(sequence).then_some(Sent { to, sequence })
    }

    /// Returns whether the peer has received an item, or that incarnation has ended.
    pub(crate) fn has_received(&self, sent: Sent) -> bool {
        let queue = self.lock();
        queue.to != Some(sent.to) || !queue.contains(sent.sequence)
    }

    /// Waits until [`Self::has_received`] holds. Cancel-safe.
    pub(crate) async fn received(&self, sent: Sent) {
        loop {
            let notified = self.drained.notified();
            if self.has_received(sent) {
                return;
            }
            notified.await;
        }
    }

    /// Counts the peer as overdue until it has received everything that is queued now.
    pub(crate) fn set_overdue(&self) {
        let mut queue = self.lock();
        queue.overdue_sequence = queue.last_sequence;
    }

    pub(crate) fn is_overdue(&self) -> bool {
        let queue = self.lock();
        queue.contains(queue.overdue_sequence)
    }
}
