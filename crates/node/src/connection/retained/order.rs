//! Keeps the values of a retained topic in order on one connection. Performs no I/O.
//!
//! Values travel on several routes: QoS 1 and 2 through the session's queue, QoS 0 directly, and
//! stored copies from the replica. Two rules restore their order:
//! - A retained QoS 0 message is *held* until everything that was queued before it has been sent.
//! - A value that is older than one already sent is *superseded*, and is dropped if it may be.

use std::collections::{BTreeMap, HashMap, VecDeque};

use codec::TopicName;
use raft_store::ShardId;
use session::{Body, Delivery};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::thresholds::Threshold;
use crate::delivery::backlog::Backlog;
use crate::metrics::count;

/// Held messages of this size are compacted, however few they are.
const COMPACTED_BYTES_MIN: usize = 4 << 20;

/// The recent retained topics of one connection, and its held messages.
#[derive(Debug, Default)]
pub(crate) struct RetainedOrder {
    /// By hash, so that the size does not depend on the names. Has the most recently used topics and
    /// those with held messages.
    topics: HashMap<u64, Topic>,
    /// Number of topics that remained after the last eviction.
    kept: usize,
    /// Counts the uses of topics.
    clock: u64,
    /// The newest version of a stored copy whose topic was evicted, per shard.
    evicted: BTreeMap<ShardId, u64>,
    /// In the order of arrival.
    held: VecDeque<Held>,
    /// For the oldest held messages, the position that the session's deliveries must reach first.
    marks: VecDeque<u64>,
    held_bytes: usize,
    /// The held messages that remained after the last compaction.
    compacted: Backlog,
}

#[derive(Debug, Default)]
struct Topic {
    used: u64,
    /// The newest version that was sent.
    sent: u64,
    /// The stored copy that a read has found.
    copy: Option<StoredCopy>,
    /// Number of held messages, and their newest version.
    held: usize,
    newest_held: u64,
}

/// A retained message that was read for a subscription.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoredCopy {
    pub(super) shard: ShardId,
    pub(super) version: u64,
    /// The tag of the SUBSCRIBE, if that created the subscription.
    pub(super) created_by: Option<u64>,
}

#[derive(Debug)]
struct Held {
    key: u64,
    version: Option<u64>,
    delivery: Delivery,
}

/// How a version relates to what the connection has sent on its topic.
#[derive(Clone, Copy, Debug)]
pub(super) enum Age {
    Current,
    /// A newer version was sent. Has the stored copy, if that is newer too.
    Superseded(Option<StoredCopy>),
    /// The topic was evicted, and a newer stored copy may have been sent.
    Unknown,
}

fn key(topic: &TopicName) -> u64 {
    xxh3_64(topic.as_bytes())
}

fn size(delivery: &Delivery) -> usize {
    usize::try_from(delivery.body.size_bytes()).unwrap_or(usize::MAX)
}

impl RetainedOrder {
    pub(super) fn age(&self, topic: &TopicName, shard: ShardId, version: u64) -> Age {
        match self.topics.get(&key(topic)) {
            Some(known) if known.sent > version => {
                Age::Superseded(known.copy.filter(|copy| copy.version > version))
            }
            None if self.evicted.get(&shard) > Some(&version) => Age::Unknown,
            Some(_) | None => Age::Current,
        }
    }

    pub(super) fn record_sent(&mut self, topic: &TopicName, version: u64) {
        let topic = self.touch(key(topic));
        topic.sent = topic.sent.max(version);
    }

    pub(super) fn record_read(&mut self, topic: &TopicName, copy: StoredCopy) {
        self.touch(key(topic)).copy = Some(copy);
    }

    fn touch(&mut self, key: u64) -> &mut Topic {
        if self.topics.len()
            >= self
                .kept
                .max(Threshold::SentVersions.get())
                .saturating_mul(2)
        {
            self.evict();
        }
        self.clock = self.clock.saturating_add(1);
        let topic = self.topics.entry(key).or_default();
        topic.used = self.clock;
        topic
    }

    fn evict(&mut self) {
        count::reached(Threshold::SentVersions);
        let recent = u64::try_from(Threshold::SentVersions.get()).unwrap_or(u64::MAX);
        let oldest = self.clock.saturating_sub(recent);
        self.topics.retain(|_, topic| {
            let stays = topic.held > 0 || topic.used > oldest;
            if let Some(copy) = topic.copy.filter(|_| !stays) {
                let newest = self.evicted.entry(copy.shard).or_default();
                *newest = (*newest).max(copy.version);
            }
            stays
        });
        self.kept = self.topics.len();
        self.topics.shrink_to(self.kept.saturating_mul(2));
    }

    /// Returns whether a message on this topic is held, which later ones must follow (G4).
    pub(super) fn holds(&self, topic: &TopicName) -> bool {
        !self.held.is_empty() && (self.topics.get(&key(topic))).is_some_and(|topic| topic.held > 0)
    }

    /// Returns the number and size of the held messages.
    pub(super) fn backlog(&self) -> Backlog {
        Backlog {
            messages: self.held.len(),
            bytes: self.held_bytes,
        }
    }

    /// Holds a QoS 0 delivery. Returns how many superseded ones were dropped to make space.
    pub(super) fn hold(&mut self, delivery: Delivery) -> usize {
        let Body::Here(stored) = &delivery.body else {
            return 0;
        };
        let (key, version) = (key(&stored.message.topic), stored.retained_version);
        let topic = self.touch(key);
        topic.held = topic.held.saturating_add(1);
        topic.newest_held = topic.newest_held.max(version.unwrap_or(0));
        self.held_bytes = self.held_bytes.saturating_add(size(&delivery));
        self.held.push_back(Held {
            key,
            version,
            delivery,
        });
        let Backlog { messages, bytes } = self.compacted.plus(self.compacted);
        if self.held.len() < messages.max(Threshold::HeldMessages.get())
            && self.held_bytes < bytes.max(COMPACTED_BYTES_MIN)
        {
            return 0;
        }
        count::reached(Threshold::HeldMessages);
        self.compact()
    }

    /// Keeps only the newest retained message of each topic, and those that are not retained.
    fn compact(&mut self) -> usize {
        let before = self.held.len();
        let mut marks = std::mem::take(&mut self.marks).into_iter();
        for held in std::mem::take(&mut self.held) {
            let mark = marks.next();
            if self.is_outdated(&held) {
                self.forget(&held);
            } else {
                self.marks.extend(mark);
                self.held.push_back(held);
            }
        }
        self.compacted = self.backlog();
        before.saturating_sub(self.held.len())
    }

    /// Gives each held message without a mark the one that `mark` returns, until that is `None`.
    pub(super) fn mark(&mut self, mut mark: impl FnMut(&Delivery) -> Option<u64>) {
        let unmarked = self.held.range(self.marks.len()..);
        (self.marks).extend(unmarked.map_while(|held| mark(&held.delivery)));
    }

    pub(super) fn has_unmarked(&self) -> bool {
        self.marks.len() < self.held.len()
    }

    /// Returns the oldest held message if all positions below `first_unsent` suffice for its mark.
    pub(super) fn release(&mut self, first_unsent: u64) -> Option<Delivery> {
        self.marks.pop_front_if(|mark| *mark <= first_unsent)?;
        Some(self.pop_oldest()?.delivery)
    }

    /// Removes the oldest held message before it is due. Also returns whether a newer value of its
    /// topic is held.
    pub(super) fn release_early(&mut self) -> Option<(Delivery, bool)> {
        self.marks.pop_front();
        let held = self.pop_oldest()?;
        let is_outdated = self.is_outdated(&held);
        Some((held.delivery, is_outdated))
    }

    fn is_outdated(&self, held: &Held) -> bool {
        let newest = self.topics.get(&held.key).map(|topic| topic.newest_held);
        held.version.is_some() && held.version < newest
    }

    fn pop_oldest(&mut self) -> Option<Held> {
        let held = self.held.pop_front()?;
        self.forget(&held);
        self.compacted.messages = self.compacted.messages.min(self.held.len());
        self.compacted.bytes = self.compacted.bytes.min(self.held_bytes);
        if self.held.is_empty() {
            // The connection may go idle.
            self.held.shrink_to(4);
            self.marks.shrink_to(4);
        }
        Some(held)
    }

    fn forget(&mut self, held: &Held) {
        self.held_bytes = self.held_bytes.saturating_sub(size(&held.delivery));
        if let Some(topic) = self.topics.get_mut(&held.key) {
            topic.held = topic.held.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use codec::{Message, MessageProperties, Qos};
    use session::StoredMessage;

    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn topic(name: &str) -> TopicName {
        TopicName::try_from(name).unwrap()
    }

    fn delivery(name: &str, retained_version: Option<u64>) -> Delivery {
        let message = Message {
            topic: topic(name),
            payload: "x".into(),
            qos: Qos::AtMostOnce,
            retain: retained_version.is_some(),
            properties: MessageProperties::default(),
        };
        Delivery {
            body: Body::Here(Arc::new(StoredMessage {
                id: 0,
                message,
                expires_at: None,
                retained_version,
            })),
            qos: Qos::AtMostOnce,
            retain: false,
            identifiers: Vec::new(),
            share: None,
        }
    }

    #[test]
    fn topics_are_bounded_and_an_evicted_stored_copy_makes_older_versions_unknown() {
        let mut order = RetainedOrder::default();
        let (first, version) = (topic("first"), 7);
        let copy = StoredCopy {
            shard: SHARD,
            version,
            created_by: None,
        };
        order.record_read(&first, copy);
        order.record_sent(&first, version);
        assert!(matches!(
            order.age(&first, SHARD, 6),
            Age::Superseded(Some(_))
        ));
        assert!(matches!(order.age(&first, SHARD, 7), Age::Current));
        for number in 0..10_000 {
            order.record_sent(&topic(&format!("t/{number}")), 100 + number);
            assert!(order.topics.len() <= 2 * Threshold::SentVersions.get());
        }
        assert!(matches!(order.age(&first, SHARD, 6), Age::Unknown));
        assert!(matches!(order.age(&first, SHARD, 8), Age::Current));
        assert!(matches!(order.age(&first, ShardId(1), 6), Age::Current));
    }

    #[test]
    fn too_many_held_messages_leave_the_newest_retained_one_of_each_topic() {
        let mut order = RetainedOrder::default();
        let held_max = Threshold::HeldMessages.get();
        let mut dropped = order.hold(delivery("other", Some(1))) + order.hold(delivery("t", None));
        order.mark(|_| Some(5));
        let versions = (2..).take(held_max - 2);
        for version in versions.clone() {
            dropped += order.hold(delivery("t", Some(version)));
        }
        assert_eq!(dropped, held_max - 3);
        order.mark(|_| Some(9));
        assert_eq!(order.release(4), None);
        assert_eq!(order.release(5), Some(delivery("other", Some(1))));
        assert_eq!(order.release(5), Some(delivery("t", None)));
        assert_eq!(order.release(8), None);
        assert!(order.holds(&topic("t")) && !order.holds(&topic("other")));
        assert_eq!(order.release(9), Some(delivery("t", versions.last())));
        assert_eq!(order.backlog(), Backlog::default());
    }
}
