//! Brings the state tables up to date with the machine, as far as this node's own log is durable.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::{Replica, State, write_error};
use crate::storage::db::Changes;
use crate::storage::entry::AppliedState;
use crate::storage::error::StoreError;
use crate::storage::history::Lineage;

/// Entries applied before the tables are brought up to date. More means fewer table writes, since
/// what comes and goes in between never reaches them, and a longer replay.
const SAVE_AFTER_ENTRIES: u64 = 4096;
/// Bytes of entries applied before the tables are brought up to date: bounds what a save gathers in
/// memory, and for how long it holds up the entries after it.
const SAVE_AFTER_BYTES: u64 = 8 << 20;
/// A replica that applies little is saved at least this often.
const SAVE_AFTER: Duration = Duration::from_secs(1);

/// Contents of messages that stay in memory after a save: those most likely sent next. With four
/// shards that is a sixteenth of half a gigabyte; the rest is read from disk when it is sent.
const RESIDENT_BYTES_MAX: u64 = 8 << 20;

/// What was applied since the last save.
pub(super) struct Unsaved {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    pub(super) since: Instant,
}

impl Unsaved {
    pub(super) fn nothing() -> Self {
        Self {
            entries: 0,
            bytes: 0,
            since: Instant::now(),
        }
    }

    fn is_due(&self) -> bool {
        self.entries > 0
            && (self.entries >= SAVE_AFTER_ENTRIES
                || self.bytes >= SAVE_AFTER_BYTES
                || self.since.elapsed() >= SAVE_AFTER)
    }
}

impl State {
    /// What has changed since the last time; `None` before the first entry.
    pub(super) fn take_changes(&mut self, lineage: &Mutex<Lineage>) -> Option<Taken> {
        let applied = self.applied?;
        self.unsaved = Unsaved::nothing();
        let lineage = lineage.lock().clone();
        Some(Taken {
            state: AppliedState {
                applied,
                membership: self.membership.clone(),
                slot: self.slot,
                installed: self.installed,
                leaders: lineage.leaders().to_vec(),
                marks: lineage.marks().clone(),
            },
            changes: self.machine.take_changes(),
        })
    }
}

/// Changes with how far they reach.
pub(super) struct Taken {
    pub(super) state: AppliedState,
    changes: Changes,
}

impl Replica {
    /// Whether a save is due that has something to write. Does not wait for one under way.
    pub(crate) fn is_save_due(&self) -> bool {
        let Some(saving) = self.saving.try_lock() else {
            return false;
        };
        match saving.as_ref() {
            Some(taken) => self.log.is_durable(taken.state.applied.index),
            None => self.state().unsaved.is_due(),
        }
    }

    /// Saves if that is due. Does not wait for the disk, unless that has fallen far behind.
    pub(crate) fn save_if_due(&self) {
        self.save_when(Unsaved::is_due);
    }

    /// Brings the tables up to date, as far as this node's own log is durable.
    pub(crate) fn save(&self) {
        self.save_when(|unsaved| unsaved.entries > 0);
    }

    /// What is not durable yet is taken from the machine all the same, and written by the next
    /// save: otherwise a node whose disk is slower than the quorum's would never save.
    fn save_when(&self, due: impl Fn(&Unsaved) -> bool) {
        let mut saving = self.saving();
        for _ in 0..2 {
            if self.failure.get().is_some() {
                return;
            }
            let Some(taken) = saving.take().or_else(|| self.take_changes(&due)) else {
                return;
            };
            if !self.log.is_durable(taken.state.applied.index) {
                *saving = Some(taken);
                return;
            }
            self.write(taken);
        }
    }

    fn take_changes(&self, due: impl Fn(&Unsaved) -> bool) -> Option<Taken> {
        let mut state = self.state();
        if due(&state.unsaved) {
            state.take_changes(&self.lineage)
        } else {
            None
        }
    }

    /// Writes changes that the log has as well. Does not wait for the disk.
    pub(super) fn write(&self, taken: Taken) {
        match self.db.save(self.shard, &taken.state, taken.changes) {
            Ok(()) => self.state().machine.evict(RESIDENT_BYTES_MAX),
            Err(error) => self.fail(error.into_string()),
        }
    }

    /// Saves and waits until the tables are durable. Returns how far they are; `None` before the
    /// first save. Blocks.
    pub(crate) fn make_durable(&self) -> Result<Option<AppliedState>, StoreError> {
        self.save();
        if let Some(reason) = self.failure() {
            return Err(StoreError::Write {
                path: self.db.path().to_owned(),
                reason: reason.to_owned(),
            });
        }
        let saved = self.db.applied(self.shard)?;
        self.flush()?;
        Ok(saved)
    }

    /// Makes the tables of all shards durable. Blocks.
    pub(crate) fn flush(&self) -> Result<(), StoreError> {
        self.db.flush().map_err(|error| {
            self.fail(error.clone().into_string());
            write_error(&self.db, error)
        })
    }

    pub(super) fn saving(&self) -> MutexGuard<'_, Option<Taken>> {
        self.saving.lock()
    }
}
