//! PURE. The retained messages of this shard, and their delivery to new subscriptions.
//!
//! Each value, including one that clears a topic, gets a version from a per-shard counter.
//! This orders all values of a topic, even across clearing and expiry. Live copies of a retained
//! message carry its version. During a read of retained messages, the session records the versions
//! that it receives live and drops any retained copy that is not newer. The last value that a new
//! subscriber sees is therefore never stale (see `retained_read`).

use codec::{ClientId, Message, Timestamp, TopicFilter, TopicName};
use session::{Body, Delivery, DropCause};

use super::Machine;
use super::bodies::Referrers;
use super::publish::Offered;
use super::retained_read::TRACKED_TOPICS_MAX;
use super::retained_store::RetainedLookup;
use crate::model::command::{
    DeliverRetained, Effect, Refusal, Response, RetainedCopy, RetainedLimits, SetRetained,
};
use crate::model::feature::Feature;
use crate::model::state::StateKey;

/// Maximum number of expired messages that one entry removes, to bound its work.
const PURGED_MAX: usize = 16;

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
        if !self.can_retain(message, *limits) {
            return Response::RetainedFull;
        }
        let version = self.take_version();
        self.store_value(message, version, self.expiry_of(message));
        Response::RetainedSet { version }
    }

    pub(super) fn can_retain(&self, value: &Message, limits: RetainedLimits) -> bool {
        value.payload.is_empty() || self.retained.has_room(value, limits, self.measure())
    }

    pub(super) fn take_version(&mut self) -> u64 {
        let version = self.next_version;
        self.next_version = version.saturating_add(1);
        version
    }

    /// Stores a value, or clears its topic if the payload is empty.
    pub(super) fn store_value(
        &mut self,
        value: &Message,
        version: u64,
        expires_at: Option<Timestamp>,
    ) {
        let topic = value.topic.detached();
        if value.payload.is_empty() {
            self.retained.remove(&topic);
        } else {
            self.retained.insert(value, version, expires_at);
        }
        self.changes.insert(StateKey::Retained(topic));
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

    /// Finds one page of the unexpired retained messages that match a filter, in topic order: at
    /// most `max_items`, and about `max_bytes`. Reads nothing from disk.
    #[must_use]
    pub fn retained(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        max_items: usize,
        max_bytes: u64,
    ) -> RetainedLookup {
        let limits = (max_items, max_bytes);
        self.retained.lookup(filter, after, limits, self.time)
    }

    /// Returns the version of a topic's retained message, if it has one.
    #[must_use]
    pub fn retained_version(&self, topic: &TopicName) -> Option<u64> {
        self.retained.version_of(topic)
    }

    /// Passes a few thousand of the retained topics that match a filter to `visit`. Returns the topic
    /// after which the next call continues, or `None` at the end.
    pub fn visit_retained_topics(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        visit: &mut dyn FnMut(&TopicName),
    ) -> Option<TopicName> {
        self.retained.visit_topics(filter, after, visit)
    }

    /// Returns whether a retained message may match a filter. Examines a bounded number of topics.
    #[must_use]
    pub fn may_retain(&self, filter: &TopicFilter) -> bool {
        let mut has_found = false;
        let rest = self.visit_retained_topics(filter, None, &mut |_| has_found = true);
        has_found || rest.is_some()
    }

    /// Returns the number of topics with a retained message.
    #[must_use]
    pub fn retained_count(&self) -> usize {
        self.retained.len()
    }

    /// Returns the bytes that the retained messages count toward their limit.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.retained.bytes(self.measure())
    }

    /// Returns whether a live copy of a retained message can be tracked, or needs no tracking.
    pub(super) fn can_track(&self, client_id: &ClientId, topic: &TopicName) -> bool {
        let read = self.reads.get(client_id);
        self.has(Feature::TrackedTopicEviction) || read.is_none_or(|read| read.can_track(topic))
    }

    /// Records that the session received a live copy, so that only newer versions of the topic may
    /// follow.
    pub(super) fn track_live_copy(
        &mut self,
        client_id: &ClientId,
        topic: &TopicName,
        version: u64,
    ) {
        if !self.reads.contains_key(client_id) {
            return;
        }
        let topic = &self.tracked_name(topic);
        let evicts = self.has(Feature::TrackedTopicEviction);
        if let Some(read) = self.reads.get_mut(client_id) {
            if evicts && !read.can_track(topic) {
                read.evict_older_half();
            }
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
        let client_id = &self.stored_client_id(&client_id);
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
        let wanted_from = self.wanted_from(client_id, topic);
        // A live copy raises that bound to one above its own version.
        let rank = copy
            .version
            .saturating_add(u64::from(copy.is_owed && self.has(Feature::LoggedMessages)));
        if wanted_from.is_some_and(|from| rank < from)
            || self.fan_outs.will_reach(client_id, topic, copy.version)
        {
            return true;
        }
        let expires_at = self.expiry_in(copy.expires_in_ms);
        let body = self.begin_body(
            &copy.message,
            expires_at,
            Some(copy.version),
            Referrers::One,
        );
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
        let topic = &self.tracked_name(topic);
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
