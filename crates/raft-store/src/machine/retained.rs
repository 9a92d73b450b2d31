//! PURE. The retained messages of this shard, and their delivery to new subscriptions.
//!
//! Each `SetRetained`, including one that clears a topic, gets a version from a per-shard counter.
//! This orders all values of a topic, even across clearing and expiry. Live copies of a retained
//! message carry its version. During a read of retained messages, the session records the versions
//! that it receives live and drops any retained copy that is not newer. The last value that a new
//! subscriber sees is therefore never stale (see `retained_read`).

use std::collections::BTreeSet;
use std::sync::Arc;

use codec::{ClientId, Message, Timestamp, TopicFilter, TopicName};
use router::RetainedTree;
use session::{Body, Delivery, DropCause, StoredMessage};

use super::Machine;
use super::publish::Offered;
use super::retained_read::TRACKED_TOPICS_MAX;
use crate::model::command::{
    DeliverRetained, Effect, Refusal, Response, RetainedCopy, RetainedLimits, SetRetained,
};
use crate::model::state::{StateKey, StateRecord};

/// Maximum number of expired messages that one entry removes, to bound its work.
const PURGED_MAX: usize = 16;

/// The retained messages of a shard.
#[derive(Debug, Default)]
pub(super) struct RetainedMessages {
    topics: RetainedTree<Arc<StoredMessage>>,
    /// Retained messages that expire, by time. Derived from `topics`.
    expiring: BTreeSet<(Timestamp, TopicName)>,
    bytes: u64,
}

/// One page of the retained messages that match a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedPage {
    /// The messages, each with its version and expiry time, and with id 0.
    pub messages: Vec<Arc<StoredMessage>>,
    /// The topic after which the next page starts; `None` on the last page. An empty page is not
    /// necessarily the last.
    pub continue_after: Option<TopicName>,
}

fn size_bytes(message: &Message) -> u64 {
    u64::try_from(message.size()).unwrap_or(u64::MAX)
}

impl RetainedMessages {
    fn insert(&mut self, stored: Arc<StoredMessage>) {
        let topic = stored.message.topic.clone();
        self.bytes = self.bytes.saturating_add(size_bytes(&stored.message));
        if let Some(expires_at) = stored.expires_at {
            self.expiring.insert((expires_at, topic.clone()));
        }
        if let Some(replaced) = self.topics.insert(&topic, stored) {
            self.forget(&replaced);
        }
    }

    fn remove(&mut self, topic: &TopicName) -> bool {
        let removed = self.topics.remove(topic);
        if let Some(removed) = &removed {
            self.forget(removed);
        }
        removed.is_some()
    }

    /// Removes a replaced or deleted message from the byte count and the expiry index.
    fn forget(&mut self, gone: &StoredMessage) {
        self.bytes = self.bytes.saturating_sub(size_bytes(&gone.message));
        let Some(expires_at) = gone.expires_at else {
            return;
        };
        let topic = &gone.message.topic;
        let present = self.topics.get(topic);
        if present.is_none_or(|present| present.expires_at != gone.expires_at) {
            self.expiring.remove(&(expires_at, topic.clone()));
        }
    }

    /// Returns whether a message is within the limits. A smaller replacement is always accepted.
    fn has_room(&self, message: &Message, limits: RetainedLimits) -> bool {
        let replaced = self.topics.get(&message.topic);
        let before = replaced.map_or(0, |stored| size_bytes(&stored.message));
        let count = u64::try_from(self.topics.len()).unwrap_or(u64::MAX);
        let has_place = replaced.is_some() || count < limits.messages_max;
        let size = size_bytes(message);
        let bytes = self.bytes.saturating_sub(before).saturating_add(size);
        has_place && (bytes <= limits.bytes_max || size < before)
    }

    /// Returns the topic of the message that expired first.
    fn expired(&self, now: Timestamp) -> Option<TopicName> {
        let (expires_at, topic) = self.expiring.first()?;
        (*expires_at <= now).then(|| topic.clone())
    }

    /// Returns whether any retained message has an expiry time.
    pub(super) fn has_expiring(&self) -> bool {
        !self.expiring.is_empty()
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.iter().map(|(topic, _)| topic)
    }

    pub(super) fn size_of(&self, topic: &TopicName) -> Option<u64> {
        Some(size_bytes(&self.topics.get(topic)?.message))
    }

    pub(super) fn record(&self, topic: &TopicName) -> Option<StateRecord> {
        self.topics.get(topic).map(|stored| StateRecord::Retained {
            message: stored.message.clone(),
            version: stored.retained_version.unwrap_or_default(),
            expires_at: stored.expires_at,
        })
    }

    pub(super) fn restore(
        &mut self,
        message: Message,
        version: u64,
        expires_at: Option<Timestamp>,
    ) {
        self.insert(Arc::new(StoredMessage {
            id: 0,
            message,
            expires_at,
            retained_version: Some(version),
        }));
    }
}

impl Machine {
    /// Stores, replaces or clears a topic's retained message [MQTT-3.3.1-5] [MQTT-3.3.1-6].
    pub(super) fn set_retained(&mut self, set: &SetRetained) -> Response {
        let SetRetained {
            client_id,
            epoch,
            message,
            limits,
        } = set;
        if epoch.is_some_and(|epoch| self.is_stale_publisher(client_id, epoch)) {
            return Response::Refused(Refusal::StaleEpoch);
        }
        let clears = message.payload.is_empty();
        if !clears && !self.retained.has_room(message, *limits) {
            return Response::RetainedFull;
        }
        let version = self.next_version;
        self.next_version = version.saturating_add(1);
        let topic = message.topic.detached();
        if clears {
            self.retained.remove(&topic);
        } else {
            self.retained.insert(Arc::new(StoredMessage {
                id: 0,
                message: message.detached(),
                expires_at: self.expiry_of(message),
                retained_version: Some(version),
            }));
        }
        self.changes.insert(StateKey::Retained(topic));
        Response::RetainedSet { version }
    }

    /// Removes the oldest expired messages. Runs on every entry, so it needs no command.
    pub(super) fn purge_retained(&mut self) {
        for _ in 0..PURGED_MAX {
            let Some(topic) = self.retained.expired(self.time) else {
                return;
            };
            self.retained.remove(&topic);
            self.changes.insert(StateKey::Retained(topic));
        }
    }

    /// Returns one page of the unexpired retained messages that match a filter, in topic order: at
    /// most `max_items`, and about `max_bytes`.
    #[must_use]
    pub fn retained(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        max_items: usize,
        max_bytes: u64,
    ) -> RetainedPage {
        let page = self.retained.topics.matching(filter, after, max_items);
        let mut messages = Vec::new();
        let mut bytes = 0_u64;
        for (topic, stored) in page.found {
            messages.extend(self.visible(stored).cloned());
            bytes = bytes.saturating_add(size_bytes(&stored.message));
            if bytes >= max_bytes {
                return RetainedPage {
                    messages,
                    continue_after: Some(topic.clone()),
                };
            }
        }
        RetainedPage {
            messages,
            continue_after: page.continue_after.cloned(),
        }
    }

    fn visible<'a>(&self, stored: &'a Arc<StoredMessage>) -> Option<&'a Arc<StoredMessage>> {
        let expired = stored.expires_at.is_some_and(|at| at <= self.time);
        (!expired).then_some(stored)
    }

    /// Returns the number of topics with a retained message.
    #[must_use]
    pub fn retained_count(&self) -> usize {
        self.retained.topics.len()
    }

    /// Returns the total size (`Message::size`) of the retained messages.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.retained.bytes
    }

    /// Returns whether a live copy of a retained message can be tracked, or needs no tracking.
    pub(super) fn can_track(&self, client_id: &ClientId, topic: &TopicName) -> bool {
        let read = self.reads.get(client_id);
        read.is_none_or(|read| read.can_track(topic))
    }

    /// Records that the session received a live copy, so that only newer versions of the topic may
    /// follow.
    pub(super) fn track_live_copy(
        &mut self,
        client_id: &ClientId,
        topic: &TopicName,
        version: u64,
    ) {
        if let Some(read) = self.reads.get_mut(client_id) {
            read.track(topic, version.saturating_add(1));
            self.changes
                .insert(StateKey::RetainedRead(client_id.clone()));
        }
    }

    /// Delivers retained messages to a new subscription [MQTT-3.3.1-9]. Each is sent once with
    /// RETAIN 1, unless the session has since received a newer message on the topic.
    pub(super) fn deliver_retained(
        &mut self,
        deliver: DeliverRetained,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let DeliverRetained {
            client_id,
            epoch,
            copies,
            last,
            rests,
        } = deliver;
        let client_id = &client_id;
        if self.current_session(client_id, epoch).is_none() {
            return Response::Refused(Refusal::StaleEpoch);
        }
        let mut dropped = 0_u32;
        for copy in copies {
            if !self.deliver_retained_copy(client_id, copy, effects) {
                dropped = dropped.saturating_add(1);
            }
        }
        for (filter, rest) in rests {
            self.set_retained_rest(client_id, &filter, rest);
        }
        if last && let Some(read) = self.reads.get_mut(client_id) {
            read.open = read.open.saturating_sub(1);
            self.changes
                .insert(StateKey::RetainedRead(client_id.clone()));
            if read.open == 0 {
                self.end_retained_reads(client_id);
            }
        }
        Response::RetainedDelivered { dropped }
    }

    /// Delivers one retained copy. Returns false if the queue was full.
    fn deliver_retained_copy(
        &mut self,
        client_id: &ClientId,
        copy: RetainedCopy,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let topic = &copy.message.topic;
        let read = self.reads.get(client_id);
        let wanted_from = read.and_then(|read| read.wanted_from.get(topic));
        if wanted_from.is_some_and(|from| copy.version < *from) {
            return true;
        }
        let expires_at = self.expiry_in(copy.expires_in_ms);
        let body = self.begin_body(&copy.message, expires_at, Some(copy.version));
        let delivery = Delivery {
            body: Body::Stored(body.reference),
            qos: copy.qos,
            retain: true,
            identifiers: copy.identifier.into_iter().collect(),
            share: None,
        };
        let offered = self.offer(client_id, delivery, true, effects);
        self.finish_body(&body);
        match offered {
            Offered::Taken => {
                self.track_retained_copy(client_id, topic, copy.version);
                true
            }
            Offered::Dropped | Offered::NoSession => true,
            Offered::Full => {
                let cause = DropCause::QueueFullNewest;
                effects.push(Effect::Dropped { cause });
                effects.push(self.queue_full(client_id, Some(topic.clone())));
                false
            }
        }
    }

    /// Records a delivered version during concurrent reads, because the later read may deliver a
    /// newer version first. An equal version is still delivered: each subscription gets its own
    /// copy.
    fn track_retained_copy(&mut self, client_id: &ClientId, topic: &TopicName, version: u64) {
        if let Some(read) = self.reads.get_mut(client_id)
            && read.open > 1
            && read.wanted_from.len() < TRACKED_TOPICS_MAX
        {
            read.track(topic, version);
            self.changes
                .insert(StateKey::RetainedRead(client_id.clone()));
        }
    }
}
