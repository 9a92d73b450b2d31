//! Reads message bodies whose content is only on disk.

use std::sync::Arc;

use bytes::Bytes;
use session::StoredMessage;

use super::Replica;
use crate::machine::BodyLookup;
use crate::model::encoding::{body_key, decode_body};
use crate::storage::entry::Slot;
use crate::storage::error::StoreError;

impl Replica {
    /// Returns the content of a body, from memory or from the tables. `None` if it was deleted, or
    /// the disk failed.
    pub(crate) fn message(&self, id: u64) -> Option<Arc<StoredMessage>> {
        // A body is removed from the state machine before it is deleted from the tables, and
        // installing a snapshot changes the slot. So one retry is enough.
        for _ in 0..2 {
            let slot = {
                let state = self.state();
                match state.machine.body(id) {
                    BodyLookup::Here(stored) => return Some(stored),
                    BodyLookup::Gone => return None,
                    BodyLookup::Stored => state.slot,
                }
            };
            match self.stored_message(slot, id) {
                Ok(Some(stored)) => return Some(Arc::new(stored)),
                Ok(None) => {}
                Err(error) => {
                    self.fail(error.to_string());
                    return None;
                }
            }
        }
        self.fail(format!("the content of message {id} is missing"));
        None
    }

    fn stored_message(&self, slot: Slot, id: u64) -> Result<Option<StoredMessage>, StoreError> {
        let Some(bytes) = self.db.get(self.shard, slot, &body_key(id))? else {
            return Ok(None);
        };
        let stored = decode_body(id, Bytes::from(bytes)).map_err(|error| StoreError::State {
            path: self.db.path().to_owned(),
            shard: self.shard,
            reason: error.to_string(),
        });
        stored.map(Some)
    }
}
