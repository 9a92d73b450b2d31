//! PURE. Message bodies: stored once regardless of fan-out, reference-counted, and evicted from
//! memory when necessary.
//!
//! For each body, the shard keeps a reference count and the metadata that sessions need
//! ([`BodyRef`]). The content is written to the tables once, and may then be evicted and read back
//! on demand. **No replicated state depends on whether content is in memory**: responses, records
//! and the digest are unaffected. Only an effect may carry a reference instead of the content.
//!
//! Invariants:
//! - Ids increase, so the unsaved bodies are exactly those from `saved_below` on. A body created
//!   and released between two saves is never written.
//! - Every body from `saved_below` on has its content in memory; none below `resident_from` does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::{Message, Qos, Timestamp, TopicName};
use session::{Body, BodyRef, StoredMessage};

use super::Machine;
use crate::model::state::{StateKey, StateRecord};

/// Memory overhead of a resident body beyond `Message::size`: structs and allocations.
const OVERHEAD_BYTES: u64 = 256;

/// All bodies of a shard.
#[derive(Debug)]
pub(super) struct Bodies {
    known: BTreeMap<u64, KnownBody>,
    /// The id for the next body.
    pub(super) next: u64,
    /// Every body with a lower id has been saved or deleted.
    saved_below: u64,
    /// The content of every body with a lower id is on disk only.
    resident_from: u64,
    resident_bytes: u64,
    /// Number of bodies with an expiry time. Derived from `known`.
    expiring: usize,
    /// Saved bodies whose reference count changed.
    changed: BTreeSet<u64>,
}

/// The in-memory state of one message body.
#[derive(Debug)]
pub(super) struct KnownBody {
    content: Option<Arc<StoredMessage>>,
    references: u64,
    pub(super) size_bytes: u32,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) qos: Qos,
    pub(super) retain: bool,
}

/// A body created by a command. It is kept only if a delivery or outbox item refers to it.
pub(super) struct NewBody {
    pub(super) stored: Arc<StoredMessage>,
    pub(super) reference: BodyRef,
}

/// The location of a body's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyLookup {
    /// The content is in memory.
    Here(Arc<StoredMessage>),
    /// In the tables, under [`crate::model::encoding::body_key`].
    Stored,
    /// The body has no references left and was deleted.
    Gone,
}

impl KnownBody {
    pub(super) fn reference(&self, id: u64) -> BodyRef {
        BodyRef {
            id,
            size_bytes: self.size_bytes,
            expires_at: self.expires_at,
        }
    }

    fn resident_bytes(&self) -> u64 {
        u64::from(self.size_bytes).saturating_add(OVERHEAD_BYTES)
    }
}

impl Bodies {
    /// Creates an empty set whose first body gets the id `next`.
    pub(super) fn starting_at(next: u64) -> Self {
        Self {
            known: BTreeMap::new(),
            next,
            saved_below: next,
            resident_from: next,
            resident_bytes: 0,
            expiring: 0,
            changed: BTreeSet::new(),
        }
    }

    /// Assigns an id to a message, with one reference held by the current command.
    fn begin(
        &mut self,
        message: &Message,
        expires_at: Option<Timestamp>,
        retained_version: Option<u64>,
    ) -> NewBody {
        let id = self.next;
        self.next = id.saturating_add(1);
        // Copied, so that a queued message does not keep its whole entry alive.
        let stored = Arc::new(StoredMessage {
            id,
            message: message.detached(),
            expires_at,
            retained_version,
        });
        let reference = stored.reference();
        let known = KnownBody {
            content: Some(Arc::clone(&stored)),
            references: 1,
            size_bytes: reference.size_bytes,
            expires_at,
            qos: message.qos,
            retain: message.retain,
        };
        self.resident_bytes = self.resident_bytes.saturating_add(known.resident_bytes());
        self.insert(id, known);
        NewBody { stored, reference }
    }

    /// Adds a reference to a body.
    pub(super) fn retain(&mut self, id: u64) {
        if let Some(body) = self.known.get_mut(&id) {
            body.references = body.references.saturating_add(1);
            self.mark_changed(id);
        }
    }

    /// Removes a reference, and deletes the body if it was the last.
    pub(super) fn release(&mut self, id: u64) {
        let Some(body) = self.known.get_mut(&id) else {
            return;
        };
        body.references = body.references.saturating_sub(1);
        if body.references == 0 {
            self.remove(id);
        }
        self.mark_changed(id);
    }

    fn mark_changed(&mut self, id: u64) {
        if id < self.saved_below {
            self.changed.insert(id);
        }
    }

    fn insert(&mut self, id: u64, body: KnownBody) {
        let expires = usize::from(body.expires_at.is_some());
        self.expiring = self.expiring.saturating_add(expires);
        self.known.insert(id, body);
    }

    fn remove(&mut self, id: u64) {
        let Some(body) = self.known.remove(&id) else {
            return;
        };
        let expires = usize::from(body.expires_at.is_some());
        self.expiring = self.expiring.saturating_sub(expires);
        if body.content.is_some() {
            self.resident_bytes = self.resident_bytes.saturating_sub(body.resident_bytes());
        }
    }

    /// Returns whether any body has an expiry time.
    pub(super) fn has_expiring(&self) -> bool {
        self.expiring > 0
    }

    pub(super) fn get(&self, id: u64) -> Option<&KnownBody> {
        self.known.get(&id)
    }

    pub(super) fn reference(&self, id: u64) -> Option<BodyRef> {
        self.known.get(&id).map(|body| body.reference(id))
    }

    /// Puts the content into `body`, if it is in memory.
    pub(super) fn resolve(&self, body: &mut Body) {
        let content = self
            .known
            .get(&body.id())
            .and_then(|known| known.content.as_ref());
        if let Some(content) = content {
            *body = Body::Here(Arc::clone(content));
        }
    }

    /// Returns the topic of a message whose content is in memory.
    pub(super) fn topic(&self, id: u64) -> Option<TopicName> {
        let content = self.known.get(&id)?.content.as_ref()?;
        Some(content.message.topic.clone())
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.known.keys().copied()
    }

    pub(super) fn index_record(&self, id: u64) -> Option<StateRecord> {
        self.known.get(&id).map(|body| StateRecord::BodyIndex {
            references: body.references,
            size_bytes: body.size_bytes,
            expires_at: body.expires_at,
            qos: body.qos,
            retain: body.retain,
        })
    }

    /// Returns the content record; `None` if the body does not exist or is on disk only.
    pub(super) fn content_record(&self, id: u64) -> Option<StateRecord> {
        let stored = self.known.get(&id)?.content.as_ref()?;
        Some(StateRecord::Body {
            message: stored.message.clone(),
            expires_at: stored.expires_at,
            retained_version: stored.retained_version,
        })
    }

    /// Returns the keys whose stored values are out of date, and marks them as saved. A content key
    /// is included when its body is new or deleted.
    pub(super) fn take_changes(&mut self) -> Vec<StateKey> {
        let mut keys = Vec::new();
        for id in std::mem::take(&mut self.changed) {
            keys.push(StateKey::BodyIndex(id));
            if !self.known.contains_key(&id) {
                keys.push(StateKey::Body(id));
            }
        }
        for (&id, _) in self.known.range(self.saved_below..) {
            keys.push(StateKey::BodyIndex(id));
            keys.push(StateKey::Body(id));
        }
        self.saved_below = self.next;
        keys
    }

    /// Restores a body's metadata, leaving its content on disk. Call in id order.
    pub(super) fn restore(&mut self, id: u64, body: KnownBody) {
        self.insert(id, body);
    }

    fn evict(&mut self, resident_bytes_max: u64) {
        if self.resident_bytes <= resident_bytes_max {
            return;
        }
        for (&id, body) in self.known.range_mut(self.resident_from..self.saved_below) {
            if self.resident_bytes <= resident_bytes_max {
                return;
            }
            self.resident_from = id.saturating_add(1);
            if body.content.take().is_some() {
                let bytes = body.resident_bytes();
                self.resident_bytes = self.resident_bytes.saturating_sub(bytes);
            }
        }
    }
}

impl KnownBody {
    /// Creates a body from its stored metadata, without content.
    pub(super) fn stored(
        references: u64,
        size_bytes: u32,
        expires_at: Option<Timestamp>,
        qos: Qos,
        retain: bool,
    ) -> Self {
        Self {
            content: None,
            references,
            size_bytes,
            expires_at,
            qos,
            retain,
        }
    }
}

impl Machine {
    /// Looks up the content of a body.
    #[must_use]
    pub fn body(&self, id: u64) -> BodyLookup {
        match self.bodies.get(id) {
            None => BodyLookup::Gone,
            Some(body) => match &body.content {
                Some(content) => BodyLookup::Here(Arc::clone(content)),
                None => BodyLookup::Stored,
            },
        }
    }

    /// Evicts saved contents, oldest first, until at most `resident_bytes_max` bytes remain.
    /// Contents that [`take_changes`](Self::take_changes) has not returned yet are kept. Call only
    /// after all returned changes have been written. Changes no replicated state. O(evicted).
    pub fn evict(&mut self, resident_bytes_max: u64) {
        self.bodies.evict(resident_bytes_max);
    }

    /// Returns the bytes of message contents in memory, excluding retained messages and wills.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        self.bodies.resident_bytes
    }

    /// Assigns an id to a message. Must be followed by `finish_body`, which deletes the body if
    /// nothing refers to it.
    pub(super) fn begin_body(
        &mut self,
        message: &Message,
        expires_at: Option<Timestamp>,
        retained_version: Option<u64>,
    ) -> NewBody {
        self.bodies.begin(message, expires_at, retained_version)
    }

    pub(super) fn finish_body(&mut self, body: &NewBody) {
        self.bodies.release(body.reference.id);
    }

    /// Returns the expiry time of a message that is accepted now [MQTT-3.3.2-5].
    pub(super) fn expiry_of(&self, message: &Message) -> Option<Timestamp> {
        let interval_s = message.properties.message_expiry_interval?;
        self.expiry_in(Some(u64::from(interval_s).saturating_mul(1000)))
    }

    /// Converts a remaining lifetime to an expiry time.
    pub(super) fn expiry_in(&self, left_ms: Option<u64>) -> Option<Timestamp> {
        let at = self.time.as_millis().saturating_add(left_ms?);
        Some(Timestamp::from_millis(at))
    }
}
