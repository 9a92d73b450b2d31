//! Reads messages that are only on disk, without holding the state machine's lock, and prefetches
//! the rows that apply will read.

use std::sync::Arc;

use codec::{TopicFilter, TopicName};
use session::StoredMessage;

use super::Replica;
use crate::machine::{BodyLookup, ReadError, RetainedPage, Tables};
use crate::model::encoding::{body_key, decode_body, encode_key};
use crate::model::state::StateKey;

/// Maximum number of keys waiting to be prefetched. Further ones are read when they are needed.
const WANTED_MAX: usize = 16_384;

/// Keys waiting to be prefetched.
#[derive(Default)]
pub(super) struct Prefetch {
    keys: Vec<Vec<u8>>,
    is_running: bool,
}

impl Prefetch {
    pub(super) fn add(&mut self, mut keys: Vec<Vec<u8>>) {
        keys.truncate(WANTED_MAX.saturating_sub(self.keys.len()));
        self.keys.append(&mut keys);
    }
}

impl Replica {
    /// Returns the content of a body, from memory or from the tables. `None` if it was deleted, or
    /// the disk failed.
    pub(crate) fn message(&self, id: u64) -> Option<Arc<StoredMessage>> {
        self.read_or_fail(|| {
            let state = self.state();
            match state.machine.body(id) {
                BodyLookup::Here(stored) => Ok(Some(stored)),
                BodyLookup::Gone => Ok(None),
                BodyLookup::Stored => {
                    let tables = Arc::clone(&state.tables);
                    drop(state);
                    stored_message(&*tables, id)
                }
            }
        })?
    }

    /// Returns one page of the retained messages that match a filter; `None` if the disk failed.
    pub(crate) fn retained(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        max_items: usize,
        max_bytes: u64,
    ) -> Option<RetainedPage> {
        self.read_or_fail(|| {
            let lookup =
                self.with_machine(|machine| machine.retained(filter, after, max_items, max_bytes));
            lookup.read()
        })
    }

    /// Runs a read, again if a snapshot was installed meanwhile. Any other error is final.
    fn read_or_fail<T>(&self, read: impl Fn() -> Result<T, ReadError>) -> Option<T> {
        while self.failure().is_none() {
            match read() {
                Ok(value) => return Some(value),
                Err(ReadError::Replaced) => {}
                Err(error) => self.fail_read(error),
            }
        }
        None
    }

    /// Reads the rows that the state machine has asked for into the block cache, in the background.
    pub(super) fn prefetch(self: &Arc<Self>) {
        let mut prefetch = self.prefetch.lock();
        if prefetch.keys.is_empty() || std::mem::replace(&mut prefetch.is_running, true) {
            return;
        }
        let replica = Arc::clone(self);
        self.background.spawn_blocking(move || {
            let slot = replica.live_slot();
            while let Some(keys) = replica.take_prefetch_keys() {
                for key in keys {
                    // If this fails, so does the read that matters.
                    replica.db.get(replica.shard, slot, &key).ok();
                }
            }
        });
    }

    fn take_prefetch_keys(&self) -> Option<Vec<Vec<u8>>> {
        let mut prefetch = self.prefetch.lock();
        let keys = std::mem::take(&mut prefetch.keys);
        prefetch.is_running = !keys.is_empty();
        prefetch.is_running.then_some(keys)
    }
}

fn stored_message(tables: &dyn Tables, id: u64) -> Result<Option<Arc<StoredMessage>>, ReadError> {
    if let Some(content) = tables.get(&body_key(id))? {
        return Ok(Some(Arc::new(decode_body(id, content)?)));
    }
    // One write deletes both rows of a body that has an index, and its ID is never reused.
    match tables.get(&encode_key(&StateKey::BodyIndex(id)))? {
        Some(_) => Err(ReadError::Missing(StateKey::Body(id))),
        None => Ok(None),
    }
}
