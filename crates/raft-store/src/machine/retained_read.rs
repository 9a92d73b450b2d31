//! PURE. The state of a session's reads of retained messages: the versions received live, and the
//! read positions.
//!
//! If a connection ends during a read, the session keeps the position. The next connection resumes
//! after the last copies that the session accepted, so each message is delivered once across
//! reconnects.
//!
//! A read starts with barriers. Versions newer than the barriers are delivered live and are not
//! read. The next connection issues its own barriers, which follow everything delivered live so
//! far, so it never reads an older copy. A paused read therefore tracks only the versions that may
//! still be read, which would otherwise be delivered twice.

use std::collections::BTreeMap;
use std::mem;

use codec::{ClientId, TopicFilter, TopicName};
use xxhash_rust::xxh3::xxh3_128;

use super::Machine;
use crate::model::command::RetainedRest;
use crate::model::feature::Feature;
use crate::model::ids::ShardId;
use crate::model::state::{StateKey, StateRecord};

/// Maximum number of topics that a session tracks during a read. Beyond it, the older half is
/// evicted, and their stored copies may repeat a live message. Below cluster version 7, live copies
/// on other topics are treated as if the queue were full instead.
pub(super) const TRACKED_TOPICS_MAX: usize = 65_536;
/// Maximum number of topics that a session tracks while its read is paused. Beyond it, a message
/// may be delivered both live and as retained.
const TRACKED_TOPICS_PAUSED_MAX: usize = 1024;
/// A longer topic is tracked by its hash, because each session stores its own copy.
const TRACKED_TOPIC_BYTES_MAX: usize = 255;

/// The versions that a session received during a read of retained messages, and the read positions.
#[derive(Debug, Default)]
pub(super) struct RetainedRead {
    /// Number of reads in progress; 0 if the remainder waits for the session's next connection.
    pub(super) open: u32,
    /// The lowest version that may still be delivered, per topic.
    pub(super) wanted_from: BTreeMap<TopicName, u64>,
    /// Read positions, at most one per subscription.
    rests: BTreeMap<TopicFilter, RetainedRest>,
    /// The union of the versions that `rests` read. Computed lazily while `open` is 0.
    together: Option<RetainedRest>,
}

impl RetainedRest {
    /// Returns whether this version of a topic may still be read. Newer versions are delivered
    /// live.
    fn reads(&self, topic: &TopicName, version: u64) -> bool {
        let shards = u16::try_from(self.newest.len()).unwrap_or(u16::MAX);
        let shard = ShardId::of_topic(topic.as_str(), shards);
        let newest = self.newest.get(usize::from(shard.0));
        newest.is_none_or(|newest| version <= *newest)
    }
}

impl RetainedRead {
    pub(super) fn restore(open: u32, wanted_from: Vec<(TopicName, u64)>) -> Self {
        Self {
            open,
            wanted_from: wanted_from.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Restores a read position. Positions are separate rows that sort after the read's row.
    pub(super) fn restore_rest(&mut self, filter: TopicFilter, rest: RetainedRest) {
        self.rests.insert(filter, rest);
    }

    /// Returns the subscriptions with an unfinished read.
    pub(super) fn unread(&self) -> impl Iterator<Item = (&TopicFilter, &RetainedRest)> {
        self.rests.iter()
    }

    /// Returns whether a live copy can be tracked, or needs no tracking.
    pub(super) fn can_track(&self, topic: &TopicName) -> bool {
        let has_room = self.open == 0 || self.wanted_from.len() < TRACKED_TOPICS_MAX;
        has_room || self.wanted_from.contains_key(topic)
    }

    /// Evicts the half of the topics with the lowest versions. A page that was read before those were
    /// stored has long been delivered, so only a repeated copy can result.
    pub(super) fn evict_older_half(&mut self) {
        let mut versions: Vec<u64> = self.wanted_from.values().copied().collect();
        let half = versions.len() / 2;
        if half < versions.len() {
            let (_, median, _) = versions.select_nth_unstable(half);
            self.wanted_from.retain(|_, version| version > median);
        }
    }

    /// Pauses the read when its connection ends. Keeps only the tracked versions that the next
    /// connection's barriers do not cover.
    fn pause(&mut self) {
        self.open = 0;
        self.together = None;
        for (topic, wanted_from) in mem::take(&mut self.wanted_from) {
            self.track(&topic, wanted_from);
        }
    }

    /// Returns whether a version is needed and can be tracked while the read is paused.
    fn outlasts_barriers(&mut self, topic: &TopicName, wanted_from: u64) -> bool {
        let rests = &self.rests;
        let together = self.together.get_or_insert_with(|| union_of(rests));
        let has_room = self.wanted_from.len() < TRACKED_TOPICS_PAUSED_MAX;
        together.reads(topic, wanted_from.saturating_sub(1))
            && (has_room || self.wanted_from.contains_key(topic))
    }

    pub(super) fn record(&self) -> StateRecord {
        StateRecord::RetainedRead {
            open: self.open,
            wanted_from: self
                .wanted_from
                .iter()
                .map(|(topic, version)| (topic.clone(), *version))
                .collect(),
        }
    }

    pub(super) fn track(&mut self, topic: &TopicName, wanted_from: u64) {
        if self.open == 0 && !self.outlasts_barriers(topic, wanted_from) {
            return;
        }
        if let Some(tracked) = self.wanted_from.get_mut(topic) {
            *tracked = wanted_from.max(*tracked);
        } else {
            self.wanted_from.insert(topic.detached(), wanted_from);
        }
    }
}

/// Returns, for each shard, the newest version that any of these reads covers.
fn union_of(rests: &BTreeMap<TopicFilter, RetainedRest>) -> RetainedRest {
    let mut rests = rests.values();
    let mut together = rests.next().cloned().unwrap_or_default();
    for rest in rests {
        if rest.newest.len() != together.newest.len() {
            // One of them has no barrier yet.
            return RetainedRest::default();
        }
        for (newest, other) in together.newest.iter_mut().zip(&rest.newest) {
            *newest = (*newest).max(*other);
        }
    }
    together
}

impl Machine {
    /// Returns the name under which a read tracks a topic. A hash is padded, so that it differs from
    /// every topic that is tracked as it is.
    pub(super) fn tracked_name(&self, topic: &TopicName) -> TopicName {
        let bytes = topic.as_bytes();
        if bytes.len() <= TRACKED_TOPIC_BYTES_MAX || !self.has(Feature::HashedTrackedTopics) {
            return topic.clone();
        }
        let name = format!("{:01$x}", xxh3_128(bytes), TRACKED_TOPIC_BYTES_MAX + 1);
        TopicName::try_from(name.as_str()).unwrap_or_else(|_| topic.clone())
    }

    /// Returns the lowest version of a topic that a session's reads may still deliver.
    pub(super) fn wanted_from(&self, client_id: &ClientId, topic: &TopicName) -> Option<u64> {
        let tracked = &self.reads.get(client_id)?.wanted_from;
        // A read that began below cluster version 9 has long topics as they are.
        let found = tracked
            .get(&self.tracked_name(topic))
            .max(tracked.get(topic));
        found.copied()
    }

    /// Starts a read for new subscriptions. The session keeps a read position for each filter in
    /// `unread`.
    pub(super) fn begin_retained_read(&mut self, client_id: &ClientId, unread: Vec<TopicFilter>) {
        let read = self.reads.entry(client_id.clone()).or_default();
        read.open = read.open.saturating_add(1);
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
        for filter in unread {
            read.rests.insert(filter.clone(), RetainedRest::default());
            self.changes
                .insert(StateKey::RetainedRest(client_id.clone(), filter));
        }
    }

    /// Pauses a session's reads until its next connection.
    pub(super) fn pause_retained_reads(&mut self, client_id: &ClientId) {
        let Some(read) = self.reads.get_mut(client_id) else {
            return;
        };
        if read.rests.is_empty() {
            self.end_retained_reads(client_id);
            return;
        }
        read.pause();
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
    }

    /// Resumes a session's paused reads as a single read on its new connection.
    pub(super) fn resume_retained_reads(&mut self, client_id: &ClientId) {
        if let Some(read) = self.reads.get_mut(client_id) {
            read.open = 1;
            self.changes
                .insert(StateKey::RetainedRead(client_id.clone()));
        }
    }

    /// Returns the record of a subscription's read position, if its read is unfinished.
    pub(super) fn retained_rest(
        &self,
        client_id: &ClientId,
        filter: &TopicFilter,
    ) -> Option<StateRecord> {
        let rest = self.reads.get(client_id)?.rests.get(filter)?;
        Some(StateRecord::RetainedRest(rest.clone()))
    }

    /// Removes a session's read state when all reads are complete or the session ends.
    pub(super) fn end_retained_reads(&mut self, client_id: &ClientId) {
        let Some(read) = self.reads.remove(client_id) else {
            return;
        };
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
        for filter in read.rests.into_keys() {
            self.changes
                .insert(StateKey::RetainedRest(client_id.clone(), filter));
        }
    }

    /// Updates a subscription's read position; `None` marks the read as complete. Does nothing if
    /// the subscription has no position.
    pub(super) fn set_retained_rest(
        &mut self,
        client_id: &ClientId,
        filter: &TopicFilter,
        rest: Option<RetainedRest>,
    ) {
        let read = self.reads.get_mut(client_id);
        let Some(read) = read.filter(|read| read.rests.contains_key(filter)) else {
            return;
        };
        match rest {
            Some(rest) => read.rests.insert(filter.clone(), rest),
            None => read.rests.remove(filter),
        };
        self.changes
            .insert(StateKey::RetainedRest(client_id.clone(), filter.clone()));
    }
}
