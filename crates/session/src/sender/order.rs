//! Keeps the values of a retained topic in order on one connection (G13).
//!
//! Values travel on several routes: QoS 1 and 2 through the session's queue, QoS 0 directly, and
//! stored copies from the replica. Two rules restore their order:
//! - A retained QoS 0 message is *held* until everything that was queued before it has been sent.
//! - A QoS 0 value that is older than one already sent is *superseded*, and is dropped.
//!
//! The *mark* of a held message is a position in the session's queue. The message is released when
//! all deliveries below its mark have been sent.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use codec::{Timestamp, TopicName};

use super::{Bound, Bounds, Context, Event, Loss, Output, bytes_of};
use crate::delivery::{Body, Delivery, StoredMessage};

/// Held messages of this size are compacted, however few they are.
const COMPACTED_BYTES_MIN: usize = 4 << 20;
/// How often a message without a mark is checked, because the end of a fan-out causes no input.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The recent retained topics of one connection, and its held messages.
#[derive(Debug, Default)]
pub(super) struct RetainedOrder {
    /// By hash, so that the size does not depend on the names. Has the most recently used topics
    /// and those with held messages.
    topics: BTreeMap<u64, Topic>,
    /// Number of topics that remained after the last eviction.
    kept: usize,
    /// Counts the uses of topics.
    clock: usize,
    /// The newest version that was sent or found on an evicted topic, per shard.
    evicted: BTreeMap<u16, u64>,
    /// In the order of arrival.
    held: VecDeque<Held>,
    /// For the oldest held messages, the position that the session's deliveries must reach first.
    marks: VecDeque<u64>,
    held_bytes: usize,
    /// Number of held messages that remained after the last compaction.
    compacted_messages: usize,
    /// Size of the held messages that remained after the last compaction.
    compacted_bytes: usize,
}

#[derive(Debug, Default)]
struct Topic {
    /// The value of [`RetainedOrder::clock`] at the topic's last use.
    used: usize,
    /// The newest version that was sent.
    sent: u64,
    shard: u16,
    /// The newest version that may have been sent before the topic was last evicted.
    forgotten: u64,
    /// The version of the stored copy that a read has found.
    found: Option<u64>,
    /// Number of held messages, and their newest version.
    held: usize,
    newest_held: u64,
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
    Superseded,
    /// The topic was evicted, and a newer value may have been sent.
    Unknown,
}

pub(super) fn key(topic: &TopicName) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(topic.as_bytes());
    hasher.finish()
}

impl RetainedOrder {
    pub(super) fn age(&self, topic: &TopicName, version: u64, context: &Context<'_>) -> Age {
        match self.topics.get(&key(topic)) {
            Some(known) if known.sent > version => Age::Superseded,
            Some(known) if known.sent == 0 && known.forgotten > version => Age::Unknown,
            None if self.evicted.get(&context.facts.shard_of(topic)) > Some(&version) => {
                Age::Unknown
            }
            Some(_) | None => Age::Current,
        }
    }

    /// Returns whether a read is known to have found this message.
    pub(super) fn was_found(&self, message: &StoredMessage) -> bool {
        let found = self
            .topics
            .get(&key(&message.message.topic))
            .and_then(|it| it.found);
        found.is_some() && found == message.retained_version
    }

    pub(super) fn record_sent(
        &mut self,
        topic: &TopicName,
        version: u64,
        context: &mut Context<'_>,
    ) {
        let topic = self.touch(topic, context);
        topic.sent = topic.sent.max(version);
    }

    pub(super) fn record_found(
        &mut self,
        topic: &TopicName,
        version: u64,
        context: &mut Context<'_>,
    ) {
        self.touch(topic, context).found = Some(version);
    }

    fn touch(&mut self, name: &TopicName, context: &mut Context<'_>) -> &mut Topic {
        let recent = context.facts.bounds().sent_versions;
        if self.topics.len() >= self.kept.max(recent).saturating_mul(2) {
            context
                .out
                .push(Output::Noted(Event::Reached(Bound::SentVersions)));
            self.evict(self.clock.saturating_sub(recent));
        }
        self.clock = self.clock.saturating_add(1);
        let topic = self.topics.entry(key(name)).or_insert_with(|| {
            let shard = context.facts.shard_of(name);
            Topic {
                shard,
                forgotten: self.evicted.get(&shard).copied().unwrap_or(0),
                ..Topic::default()
            }
        });
        topic.used = self.clock;
        topic
    }

    fn evict(&mut self, used_until: usize) {
        self.topics.retain(|_, topic| {
            let stays = topic.held > 0 || topic.used > used_until;
            if !stays {
                let newest = self.evicted.entry(topic.shard).or_default();
                *newest = topic.sent.max(topic.found.unwrap_or(0)).max(*newest);
            }
            stays
        });
        self.kept = self.topics.len();
    }

    /// Returns whether a message on this topic is held, which later ones must follow (G4).
    pub(super) fn holds(&self, topic: &TopicName) -> bool {
        !self.held.is_empty() && (self.topics.get(&key(topic))).is_some_and(|topic| topic.held > 0)
    }

    /// Returns the number and size of the held messages.
    pub(super) fn backlog(&self) -> (usize, usize) {
        (self.held.len(), self.held_bytes)
    }

    /// Holds a QoS 0 delivery. It gets `mark` if all earlier ones have theirs.
    pub(super) fn hold(
        &mut self,
        delivery: Delivery,
        mark: Option<u64>,
        context: &mut Context<'_>,
    ) {
        let Body::Here(stored) = &delivery.body else {
            return;
        };
        let key = key(&stored.message.topic);
        let version = stored.retained_version;
        let topic = self.touch(&stored.message.topic, context);
        topic.held += 1;
        topic.newest_held = topic.newest_held.max(version.unwrap_or(0));
        self.held_bytes = self.held_bytes.saturating_add(bytes_of(&delivery));
        if let Some(mark) = mark
            && self.marks.len() == self.held.len()
        {
            self.marks.push_back(mark);
        }
        self.held.push_back(Held {
            key,
            version,
            delivery,
        });
        let messages_max =
            (2 * self.compacted_messages).max(context.facts.bounds().compacted_messages);
        let bytes_max = self
            .compacted_bytes
            .saturating_mul(2)
            .max(COMPACTED_BYTES_MIN);
        if self.held.len() >= messages_max || self.held_bytes >= bytes_max {
            context
                .out
                .push(Output::Noted(Event::Reached(Bound::CompactedMessages)));
            self.compact(context.out);
        }
    }

    /// Keeps only the newest retained message of each topic, and those that are not retained.
    fn compact(&mut self, out: &mut Vec<Output>) {
        let mut marks = std::mem::take(&mut self.marks).into_iter();
        for held in std::mem::take(&mut self.held) {
            let mark = marks.next();
            if self.is_outdated(&held) {
                self.forget(&held);
                out.push(Output::Dropped(Loss::Superseded));
            } else {
                self.marks.extend(mark);
                self.held.push_back(held);
            }
        }
        self.compacted_messages = self.held.len();
        self.compacted_bytes = self.held_bytes;
    }

    /// Gives each held message without a mark the one that `mark` returns, until that is `None`.
    pub(super) fn mark(&mut self, mut mark: impl FnMut(&StoredMessage) -> Option<u64>) {
        let unmarked = self.held.range(self.marks.len()..);
        self.marks
            .extend(unmarked.map_while(|held| match &held.delivery.body {
                Body::Here(stored) => mark(stored),
                Body::Stored(_) => Some(0),
            }));
    }

    pub(super) fn marks_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        self.marks.iter_mut()
    }

    pub(super) fn poll_at(&self, now: Timestamp) -> Option<Timestamp> {
        if self.marks.len() < self.held.len() {
            Some(now.plus(POLL_INTERVAL))
        } else {
            None
        }
    }

    /// Returns the [`key`] of the oldest held message's topic.
    pub(super) fn oldest_held_topic(&self) -> Option<u64> {
        Some(self.held.front()?.key)
    }

    /// Returns the oldest held message if all deliveries below its mark have been sent.
    pub(super) fn release(&mut self, first_unsent: u64) -> Option<Delivery> {
        self.marks.pop_front_if(|mark| *mark <= first_unsent)?;
        Some(self.pop_oldest()?.delivery)
    }

    /// Returns the oldest held message on the topic of `queued`, if a value older than `queued` is
    /// held. This happens when `queued` entered the queue before the older value got its mark.
    pub(super) fn release_before(&mut self, queued: &StoredMessage) -> Option<Delivery> {
        let version = queued.retained_version?;
        if !self.holds(&queued.message.topic) {
            return None;
        }
        let key = key(&queued.message.topic);
        let mut of_topic = self.held.iter().filter(|it| it.key == key);
        if of_topic.find_map(|it| it.version)? >= version {
            return None;
        }
        let position = self.held.iter().position(|it| it.key == key)?;
        self.marks.remove(position);
        let held = self.held.remove(position)?;
        self.forget(&held);
        Some(held.delivery)
    }

    /// Removes the oldest held message before it is due, if they exceed the bound. Also returns
    /// whether a newer value of its topic is held.
    pub(super) fn release_excess(&mut self, bounds: &Bounds) -> Option<(Delivery, bool)> {
        let (messages, bytes) = bounds.held;
        if self.held.len() <= messages && self.held_bytes <= bytes {
            return None;
        }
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
        self.compacted_messages = self.compacted_messages.min(self.held.len());
        self.compacted_bytes = self.compacted_bytes.min(self.held_bytes);
        if self.held.is_empty() {
            // The connection may go idle.
            self.held.shrink_to(4);
            self.marks.shrink_to(4);
        }
        Some(held)
    }

    fn forget(&mut self, held: &Held) {
        self.held_bytes = self.held_bytes.saturating_sub(bytes_of(&held.delivery));
        if let Some(topic) = self.topics.get_mut(&held.key) {
            topic.held -= 1;
        }
    }
}
