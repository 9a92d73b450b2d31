//! PURE. The index of a shard's retained messages, and a cache of their contents.
//!
//! Apply needs only the index. Invariant: a message is cached until it has been written, so the row
//! of a message that is not cached is at least as new as its index entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use codec::{Message, Timestamp, TopicFilter, TopicName};
use router::RetainedTree;
use session::StoredMessage;

use super::bodies::overhead_bytes;
use super::tables::{ReadError, Reader, Tables};
use crate::machine::version::Measure;
use crate::model::command::RetainedLimits;
use crate::model::encoding::{decode_key, decode_record, encode_record, retained_key};
use crate::model::state::{StateKey, StateRecord};

/// Memory overhead of a cached message beyond `Message::memory_bytes`: structs and allocations.
const OVERHEAD_BYTES: u64 = 288;

/// The retained messages of a shard.
#[derive(Debug, Default)]
pub(super) struct RetainedMessages {
    pub(super) reader: Reader,
    topics: RetainedTree<Indexed>,
    /// Retained messages that expire, by time. Derived from `topics`.
    expiring: BTreeSet<(Timestamp, TopicName)>,
    /// The total `Message::size`.
    bytes: u64,
    /// The total `Message::stored_bytes`.
    stored_bytes: u64,
    /// Contents by version.
    cached: BTreeMap<u64, Arc<StoredMessage>>,
    cached_bytes: u64,
    /// The memory that the messages stored since the last save take beyond their size, and the topics
    /// of those that were removed. No entry accounts for a message that expires.
    unsaved_overhead_bytes: u64,
    /// Every lower version has been taken for a save.
    saved_below: u64,
}

#[derive(Clone, Copy, Debug)]
struct Indexed {
    version: u64,
    size_bytes: u32,
    stored_bytes: u32,
    expires_at: Option<Timestamp>,
}

impl Indexed {
    fn bytes(self, measure: Measure) -> u64 {
        match measure {
            Measure::Size => self.size_bytes.into(),
            Measure::StoredBytes => self.stored_bytes.into(),
        }
    }
}

/// One page of the retained messages that match a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedPage {
    /// The messages, each with its version and expiry time, and with ID 0.
    pub messages: Vec<Arc<StoredMessage>>,
    /// The topic after which the next page starts; `None` on the last page. An empty page is not
    /// necessarily the last.
    pub continue_after: Option<TopicName>,
}

/// A page of retained messages whose contents may still have to be read. The read does not need the
/// state machine, so it does not delay apply.
#[derive(Debug)]
pub struct RetainedLookup {
    found: Vec<Found>,
    continue_after: Option<TopicName>,
    now: Timestamp,
    tables: Arc<dyn Tables>,
}

#[derive(Debug)]
enum Found {
    Cached(Arc<StoredMessage>),
    Stored { key: Vec<u8> },
}

impl Found {
    fn key(&self) -> Option<&[u8]> {
        match self {
            Self::Cached(_) => None,
            Self::Stored { key } => Some(key),
        }
    }
}

impl RetainedLookup {
    /// Reads the page. A message that was replaced or removed since the lookup may appear in its
    /// newer state.
    ///
    /// # Errors
    /// A row cannot be read. After [`ReadError::Replaced`], repeat the lookup.
    pub fn read(self) -> Result<RetainedPage, ReadError> {
        let keys: Vec<&[u8]> = self.found.iter().filter_map(Found::key).collect();
        let mut values = self.tables.get_each(&keys)?.into_iter();
        let mut messages = Vec::with_capacity(self.found.len());
        for found in self.found {
            let stored = match found {
                Found::Cached(stored) => Some(stored),
                Found::Stored { key } => {
                    let value = values.next().flatten();
                    value.map(|value| decode(&key, value)).transpose()?
                }
            };
            messages.extend(stored.filter(|stored| !is_expired(stored.expires_at, self.now)));
        }
        Ok(RetainedPage {
            messages,
            continue_after: self.continue_after,
        })
    }
}

fn decode(key: &[u8], value: Bytes) -> Result<Arc<StoredMessage>, ReadError> {
    let key = decode_key(key)?;
    let StateRecord::Retained {
        message,
        version,
        expires_at,
    } = decode_record(&key, value)?
    else {
        return Err(ReadError::Inconsistent(key));
    };
    Ok(Arc::new(StoredMessage {
        id: 0,
        message,
        expires_at,
        retained_version: Some(version),
    }))
}

fn is_expired(expires_at: Option<Timestamp>, now: Timestamp) -> bool {
    expires_at.is_some_and(|at| at <= now)
}

fn saturated(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

fn memory(stored: &StoredMessage) -> u64 {
    let bytes = u64::try_from(stored.message.memory_bytes()).unwrap_or(u64::MAX);
    bytes.saturating_add(OVERHEAD_BYTES)
}

impl RetainedMessages {
    /// Stores or replaces the message of a topic.
    pub(super) fn insert(
        &mut self,
        message: &Message,
        version: u64,
        expires_at: Option<Timestamp>,
    ) {
        self.index(message, version, expires_at);
        let stored = StoredMessage {
            id: 0,
            message: message.detached(),
            expires_at,
            retained_version: Some(version),
        };
        self.cached_bytes = self.cached_bytes.saturating_add(memory(&stored));
        self.unsaved_overhead_bytes = self
            .unsaved_overhead_bytes
            .saturating_add(overhead_bytes(message));
        self.cached.insert(version, Arc::new(stored));
    }

    /// Adds a message to the index, without caching it.
    pub(super) fn index(&mut self, message: &Message, version: u64, expires_at: Option<Timestamp>) {
        let indexed = Indexed {
            version,
            size_bytes: saturated(message.size()),
            stored_bytes: saturated(message.stored_bytes()),
            expires_at,
        };
        if let Some(replaced) = self.topics.insert(&message.topic, indexed) {
            self.forget(&message.topic, replaced);
        }
        self.bytes = self.bytes.saturating_add(indexed.size_bytes.into());
        self.stored_bytes = self
            .stored_bytes
            .saturating_add(indexed.stored_bytes.into());
        if let Some(expires_at) = expires_at {
            self.expiring.insert((expires_at, message.topic.detached()));
        }
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        if let Some(removed) = self.topics.remove(topic) {
            self.forget(topic, removed);
            let key_bytes = u64::try_from(topic.as_bytes().len()).unwrap_or(u64::MAX);
            self.unsaved_overhead_bytes = self.unsaved_overhead_bytes.saturating_add(key_bytes);
        }
    }

    /// Removes a replaced or deleted message from the byte count, the cache and the expiry index.
    fn forget(&mut self, topic: &TopicName, gone: Indexed) {
        self.bytes = self.bytes.saturating_sub(gone.size_bytes.into());
        self.stored_bytes = self.stored_bytes.saturating_sub(gone.stored_bytes.into());
        if let Some(stored) = self.cached.remove(&gone.version) {
            self.cached_bytes = self.cached_bytes.saturating_sub(memory(&stored));
        }
        if let Some(expires_at) = gone.expires_at {
            self.expiring.remove(&(expires_at, topic.clone()));
        }
    }

    /// Returns the `Message::stored_bytes` of a topic's retained message.
    pub(super) fn size_of(&self, topic: &TopicName) -> Option<u64> {
        self.topics
            .get(topic)
            .map(|indexed| indexed.stored_bytes.into())
    }

    pub(super) fn version_of(&self, topic: &TopicName) -> Option<u64> {
        self.topics.get(topic).map(|indexed| indexed.version)
    }

    /// Returns whether a message is within the limits. A replacement that is smaller, or from cluster
    /// version 9 of the same size, is always accepted.
    pub(super) fn has_room(
        &self,
        message: &Message,
        limits: RetainedLimits,
        measure: Measure,
    ) -> bool {
        let replaced = self.topics.get(&message.topic);
        let before = replaced.map_or(0, |indexed| indexed.bytes(measure));
        let count = u64::try_from(self.topics.len()).unwrap_or(u64::MAX);
        let has_place = replaced.is_some() || count < limits.messages_max;
        let size = u64::from(saturated(measure.of(message)));
        let bytes = self
            .bytes(measure)
            .saturating_sub(before)
            .saturating_add(size);
        let needs_no_room = match measure {
            Measure::Size => size < before,
            Measure::StoredBytes => size <= before,
        };
        has_place && (bytes <= limits.bytes_max || needs_no_room)
    }

    /// Returns the topic of the message that expired first.
    pub(super) fn expired(&self, now: Timestamp) -> Option<TopicName> {
        let (expires_at, topic) = self.expiring.first()?;
        (*expires_at <= now).then(|| topic.clone())
    }

    /// Returns whether any retained message has an expiry time.
    pub(super) fn has_expiring(&self) -> bool {
        !self.expiring.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.topics.len()
    }

    /// Returns the total of the retained messages.
    pub(super) fn bytes(&self, measure: Measure) -> u64 {
        match measure {
            Measure::Size => self.bytes,
            Measure::StoredBytes => self.stored_bytes,
        }
    }

    /// Finds one page of the unexpired messages that match a filter.
    pub(super) fn lookup(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        (max_items, max_bytes): (usize, u64),
        now: Timestamp,
    ) -> RetainedLookup {
        let page = self.topics.matching(filter, after, max_items);
        let mut continue_after = page.continue_after;
        let mut found = Vec::new();
        let mut bytes = 0_u64;
        for (topic, indexed) in page.found {
            if !is_expired(indexed.expires_at, now) {
                found.push(match self.cached.get(&indexed.version) {
                    Some(stored) => Found::Cached(Arc::clone(stored)),
                    None => Found::Stored {
                        key: retained_key(topic),
                    },
                });
            }
            bytes = bytes.saturating_add(indexed.stored_bytes.into());
            if bytes >= max_bytes {
                continue_after = Some(topic);
                break;
            }
        }
        RetainedLookup {
            found,
            continue_after: continue_after.cloned(),
            now,
            tables: Arc::clone(&self.reader.tables),
        }
    }

    /// Passes one page of the topics that match a filter to `visit`, and returns where it ends.
    pub(super) fn visit_topics(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        visit: &mut dyn FnMut(&TopicName),
    ) -> Option<TopicName> {
        let page = self.topics.matching(filter, after, usize::MAX);
        page.found.into_iter().for_each(|(topic, _)| visit(topic));
        page.continue_after.cloned()
    }

    /// Returns the record of a topic whose message is cached.
    pub(super) fn record(&self, topic: &TopicName) -> Option<StateRecord> {
        let indexed = self.topics.get(topic)?;
        Some(StateRecord::Retained {
            message: self.cached.get(&indexed.version)?.message.clone(),
            version: indexed.version,
            expires_at: indexed.expires_at,
        })
    }

    /// Passes the rows of all retained messages to `visit`, in order.
    pub(super) fn visit_rows(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        for (topic, _) in self.topics.iter() {
            let key = retained_key(topic);
            if let Some(record) = self.record(topic) {
                visit(&key, &encode_record(&record));
                continue;
            }
            let missing = || ReadError::Missing(StateKey::Retained(topic.clone()));
            visit(&key, &self.reader.tables.get(&key)?.ok_or_else(missing)?);
        }
        Ok(())
    }

    /// Records that every version below `next_version` has been taken for a save.
    pub(super) fn mark_saved(&mut self, next_version: u64) {
        self.saved_below = next_version;
        self.unsaved_overhead_bytes = 0;
    }

    /// Returns the memory that the next save takes beyond the size of the new messages.
    pub(super) fn unsaved_overhead_bytes(&self) -> u64 {
        self.unsaved_overhead_bytes
    }

    /// Evicts written messages, oldest first, until at most `bytes_max` are cached.
    pub(super) fn evict(&mut self, bytes_max: u64) {
        while self.cached_bytes > bytes_max
            && let Some(oldest) = self.cached.first_entry()
            && *oldest.key() < self.saved_below
        {
            self.cached_bytes = self.cached_bytes.saturating_sub(memory(&oldest.remove()));
        }
    }

    pub(super) fn cached_bytes(&self) -> u64 {
        self.cached_bytes
    }
}
