//! Saves the state machine's changes to the state tables, as far as the local log is durable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinError;

use super::{Replica, State, write_error};
use crate::model::encoding::Changes;
use crate::storage::entry::{AppliedState, tables_format};
use crate::storage::error::StoreError;
use crate::storage::history::Lineage;

/// Entries applied between saves. A higher value means fewer table writes, since short-lived keys
/// never reach the tables, but a longer replay.
const SAVE_AFTER_ENTRIES: u64 = 4096;
/// Applying waits for the save in progress once this many times the bytes of a save are unsaved.
const UNSAVED_SAVES_MAX: u64 = 2;
/// The time between saves grows with the rows of the last one. Many quiet clients change the same rows
/// again and again, and each save takes a core for milliseconds.
const SAVE_INTERVAL_PER_ROW: Duration = Duration::from_millis(2);
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// What was applied since the last save.
pub(super) struct Unsaved {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    due_at: Instant,
}

impl Unsaved {
    pub(super) fn nothing() -> Self {
        Self::after_save(0, Instant::now())
    }

    fn after_save(rows: usize, now: Instant) -> Self {
        let interval = SAVE_INTERVAL_PER_ROW.saturating_mul(rows.try_into().unwrap_or(u32::MAX));
        Self {
            entries: 0,
            bytes: 0,
            due_at: now + interval.clamp(SAVE_INTERVAL_MIN, SAVE_INTERVAL_MAX),
        }
    }
}

impl State {
    fn unsaved_bytes(&self) -> u64 {
        self.unsaved.bytes.max(self.machine.unsaved_bytes())
    }

    fn is_save_due(&self, save_after_bytes: u64) -> bool {
        self.unsaved.entries > 0
            && (self.unsaved.entries >= SAVE_AFTER_ENTRIES
                || self.unsaved_bytes() >= save_after_bytes
                || self.unsaved.due_at <= Instant::now())
    }

    /// Takes the changes since the last call; `None` before the first entry, and after a failure
    /// that left the state invalid.
    pub(super) fn take_changes(&mut self, lineage: &Mutex<Lineage>) -> Option<PendingChanges> {
        if self.is_invalid {
            return None;
        }
        let applied = self.applied?;
        let changes = self.machine.take_changes();
        self.unsaved = Unsaved::after_save(changes.len(), Instant::now());
        let lineage = lineage.lock().clone();
        Some(PendingChanges {
            state: AppliedState {
                format: tables_format(self.machine.cluster_version()),
                applied,
                membership: self.membership.clone(),
                slot: self.tables.slot(),
                installed: self.installed,
                leaders: lineage.leaders().to_vec(),
                marks: lineage.marks().clone(),
            },
            changes,
        })
    }
}

/// Changes taken from the state machine, with the applied state that they lead to.
pub(super) struct PendingChanges {
    pub(super) state: AppliedState,
    changes: Changes,
}

impl Replica {
    /// Starts a save in the background if one is due. Waits only if the saves cannot keep up.
    pub(super) async fn save_in_background(self: &Arc<Self>) -> Result<(), JoinError> {
        let save_after_bytes = self.db.shard_memory().save_after_bytes;
        let (is_due, is_overdue) = {
            let state = self.state();
            let is_overdue = state.unsaved_bytes() >= UNSAVED_SAVES_MAX * save_after_bytes;
            (state.is_save_due(save_after_bytes), is_overdue)
        };
        let can_start = || match self.saving.try_lock().as_deref() {
            None => false,
            Some(None) => is_due,
            Some(Some(taken)) => self.log.is_durable(taken.state.applied.index),
        };
        if !is_overdue && (!can_start() || self.is_saving.swap(true, Ordering::AcqRel)) {
            return Ok(());
        }
        let replica = Arc::clone(self);
        let save = self.background.spawn_blocking(move || {
            replica.save_if_due();
            replica.is_saving.store(false, Ordering::Release);
        });
        match is_overdue {
            true => save.await,
            false => Ok(()),
        }
    }

    /// Saves if a save is due. Does not wait for the disk unless it has fallen far behind.
    pub(crate) fn save_if_due(&self) {
        let save_after_bytes = self.db.shard_memory().save_after_bytes;
        self.save_when(|state| state.is_save_due(save_after_bytes));
    }

    /// Brings the tables up to date, as far as this node's own log is durable.
    pub(crate) fn save(&self) {
        self.save_when(|state| state.unsaved.entries > 0);
    }

    /// Changes that are not durable yet are still taken from the state machine, and written by the
    /// next save. Otherwise a node whose disk is slower than the quorum's would never save.
    fn save_when(&self, due: impl Fn(&State) -> bool) {
        // Reads for operators report no failure themselves.
        let error = self.state().tables.take_error();
        if let Some(error) = error {
            self.fail(error.to_string());
        }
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

    fn take_changes(&self, due: impl Fn(&State) -> bool) -> Option<PendingChanges> {
        let mut state = self.state();
        if due(&state) {
            state.take_changes(&self.lineage)
        } else {
            None
        }
    }

    /// Writes changes that are already durable in the log. Does not sync.
    pub(super) fn write(&self, taken: PendingChanges) {
        match self.db.save(self.shard, &taken.state, taken.changes) {
            Ok(()) => {
                let mut state = self.state();
                let tables = state.tables.as_tables();
                state
                    .machine
                    .evict(&tables, self.db.shard_memory().cache_bytes);
            }
            Err(error) => self.fail(error.into_string()),
        }
    }

    /// Saves, and blocks until the tables are durable. Returns their applied state; `None` before
    /// the first save.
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

    pub(super) fn saving(&self) -> MutexGuard<'_, Option<PendingChanges>> {
        self.saving.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_save_postpones_the_next_one_within_bounds() {
        let now = Instant::now();
        let wait_s = |rows| (Unsaved::after_save(rows, now).due_at - now).as_secs();
        assert_eq!(
            [0, 500, 2_000, 5_000, usize::MAX].map(wait_s),
            [1, 1, 4, 10, 10]
        );
    }
}
