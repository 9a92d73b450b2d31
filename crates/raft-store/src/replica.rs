//! The replica of one shard: applies committed entries to the state machine, passes their effects
//! to the node, and lazily saves the changed state to the state tables.
//!
//! | File | Purpose |
//! |---|---|
//! | `clock.rs` | Shard time on this node |
//! | `comparison.rs` | Hashes of the tables, for comparing replicas |
//! | `consistent_view.rs` | A point-in-time view of all shards, for a backup |
//! | `content.rs` | Reading message bodies that are only on disk |
//! | `notifications.rs` | Change notifications for other tasks |
//! | `saving.rs` | Saving changes to the state tables |
//! | `snapshot.rs` | Building, reading and receiving snapshots |
//! | `start.rs` | Loading the state at startup, and checking it against the log |
//! | `state_machine.rs` | The implementation of openraft's state machine interface |
//!
//! The tables are derived from the log, so applying an entry does not wait for the disk.
//!
//! Invariants:
//! - Effects and responses are delivered in log order, one entry at a time, also during a replay.
//!   Those of an installed snapshot come between those of the entries before and after it.
//! - A save writes all keys changed since the last save, atomically with the applied index.
//! - **A save never goes beyond this node's own durable log.** A follower may apply an entry that a
//!   quorum has while its own fsync is still in progress. If the tables got ahead of the log, a
//!   power failure would leave a replica whose state includes entries that its log lacks.
//! - The first failed save or install is final: its changes never reach the tables, which remain at
//!   an older, consistent state.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;

use crate::machine::{Applied, Machine};
use crate::model::batch::ProposerId;
use crate::model::command::Responses;
use crate::model::ids::ShardId;
use crate::replica::clock::ShardClock;
use crate::replica::clock::kept::KeptClock;
use crate::replica::snapshot::{ReceivedTables, count_event, record_duration};
use crate::storage::db::StateDb;
use crate::storage::entry::{AppliedState, Proposal, Slot};
use crate::storage::error::StoreError;
use crate::storage::history::Lineage;
use crate::storage::log_store::LogStore;
use crate::storage::retention::Sending;
use crate::storage::type_config::{Entry, LogId, StoredMembership};

pub mod clock;
mod comparison;
pub(crate) mod consistent_view;
mod content;
mod notifications;
mod saving;
pub mod snapshot;
mod start;
pub(crate) mod state_machine;

use comparison::Comparison;
pub use comparison::TableHash;
use notifications::{Counters, Watches};
use saving::{PendingChanges, Unsaved};
use start::{Loaded, Replay, log_load, log_replay_end, replay_of};
pub(crate) use start::{check_log, load_machine};

/// Called for each applied entry, in log order, with the shard, the entry's index and the results
/// of its batches. Also called for replayed entries and installed snapshots. Runs on the apply
/// path, so it must not block.
pub type OnApplied = Arc<dyn Fn(ShardId, u64, Vec<Applied>) + Send + Sync>;

/// A shard's state on this node.
pub(crate) struct Replica {
    shard: ShardId,
    db: Arc<StateDb>,
    log: LogStore,
    pub(crate) clock: ShardClock,
    on_applied: OnApplied,
    applied: AtomicU64,
    watches: Watches,
    state: Mutex<State>,
    /// The leaders of the applied entries. Changed only under `state`; it has its own lock so that
    /// incoming appends do not wait for an entry that is being applied.
    lineage: Mutex<Lineage>,
    /// Serializes saves and installs; locked before `state`. Holds changes that were taken from the
    /// state machine and are waiting for the log to become durable.
    saving: Mutex<Option<PendingChanges>>,
    receiving: Arc<tokio::sync::Mutex<()>>,
    sending: Sending,
    comparison: Comparison,
    /// Set when a slot was cleared and its disk space has not been reclaimed yet.
    emptied: AtomicBool,
    failure: OnceLock<String>,
}

struct State {
    machine: Machine,
    applied: Option<LogId>,
    membership: StoredMembership,
    slot: Slot,
    installed: Option<LogId>,
    unsaved: Unsaved,
    /// Bytes of the entries applied in this incarnation.
    applied_bytes: u64,
    replay: Option<Replay>,
}

impl Replica {
    /// Loads the tables of a shard. Blocks; O(size of the state).
    pub(crate) fn load(
        shard: ShardId,
        db: Arc<StateDb>,
        log: LogStore,
        on_applied: OnApplied,
    ) -> Result<Self, StoreError> {
        let began = Instant::now();
        let saved = db.applied(shard)?;
        let slot = saved.as_ref().map(|saved| saved.slot).unwrap_or_default();
        check_log(&db, shard, saved.as_ref(), log.ends())?;
        let emptied = !db.is_clear(shard, slot.other())?;
        if emptied {
            tracing::info!(shard = shard.0, "deleting leftover snapshot data");
            let cleared = db.clear(shard, slot.other());
            cleared.map_err(|error| write_error(&db, error))?;
        }
        let (machine, loaded) = match &saved {
            None => (Machine::new(shard), Loaded::default()),
            Some(_) => load_machine(&db, shard, slot)?,
        };
        let clock = ShardClock::default();
        clock.observe(machine.time(), None);
        let applied = saved.as_ref().map(|saved| saved.applied);
        let replay = replay_of(applied, &log);
        log_load(shard, &loaded, began.elapsed(), applied, replay.as_ref());
        let applied_index = AtomicU64::new(applied.map_or(0, |applied| applied.index));
        let lineage = saved.as_ref().map(AppliedState::lineage);
        let state = State {
            machine,
            applied,
            membership: saved
                .as_ref()
                .map(|saved| saved.membership.clone())
                .unwrap_or_default(),
            slot,
            installed: saved.and_then(|saved| saved.installed),
            unsaved: Unsaved::nothing(),
            applied_bytes: 0,
            replay,
        };
        Ok(Self {
            shard,
            db,
            log,
            clock,
            on_applied,
            applied: applied_index,
            watches: Watches::default(),
            state: Mutex::new(state),
            lineage: Mutex::new(lineage.unwrap_or_default()),
            saving: Mutex::default(),
            receiving: Arc::default(),
            sending: Sending::default(),
            comparison: Comparison::default(),
            emptied: AtomicBool::new(emptied),
            failure: OnceLock::new(),
        })
    }

    /// Resumes shard time from the previous process. Call this before any entry is applied.
    pub(crate) fn resume_clock(&self, kept: KeptClock) {
        let applied = self.state().applied;
        self.clock
            .resume(kept, applied.map(|applied| applied.leader_id));
    }

    /// Aligns the log with an installed snapshot. After a crash right after the installation, the
    /// log may end before the snapshot or conflict with it. Call this before Raft starts.
    pub(crate) async fn align_log(&self) -> io::Result<()> {
        let installed = {
            let state = self.state();
            state
                .installed
                .filter(|installed| state.applied == Some(*installed))
        };
        let Some(installed) = installed else {
            return Ok(());
        };
        if self.log.holds(installed)? {
            return Ok(());
        }
        tracing::info!(
            shard = self.shard.0,
            index = installed.index,
            "resetting the log to an installed snapshot"
        );
        self.log.restart_after(installed).await
    }

    pub(crate) fn with_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> R {
        read(&self.state().machine)
    }

    pub(crate) fn lineage(&self) -> MutexGuard<'_, Lineage> {
        self.lineage.lock()
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    pub(crate) fn db(&self) -> &Arc<StateDb> {
        &self.db
    }

    pub(crate) fn log(&self) -> &LogStore {
        &self.log
    }

    /// Returns the snapshots of this replica that are being sent.
    pub(crate) fn sending(&self) -> &Sending {
        &self.sending
    }

    /// Acquires the exclusive right to receive a snapshot; `None` if one is being received.
    pub(crate) fn try_lock_reception(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.receiving).try_lock_owned().ok()
    }

    pub(crate) fn live_slot(&self) -> Slot {
        self.state().slot
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Returns the change notifications of this replica.
    pub(crate) fn watches(&self) -> &Watches {
        &self.watches
    }

    /// Returns the bytes of the entries applied since startup.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.state().applied_bytes
    }

    /// Returns the last applied entry and the membership, for openraft.
    pub(crate) fn applied_state(&self) -> (Option<LogId>, StoredMembership) {
        let state = self.state();
        (state.applied, state.membership.clone())
    }

    /// Returns the failure that stopped writes to the tables, if any.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Installs a received snapshot as the state. Blocks until it is durable.
    pub(crate) fn install(&self, received: ReceivedTables) -> Result<(), StoreError> {
        let mut saving = self.saving();
        let began = Instant::now();
        let rows = received.rows;
        if let Err(error) = self.db.switch(self.shard, &received.state) {
            self.fail(error.clone().into_string());
            // The failed write may still become durable, so keep both slots.
            drop(received.keep());
            return Err(write_error(&self.db, error));
        }
        // Discard the pending changes of the old state.
        *saving = None;
        let (installed, machine, other_slot) = received.keep();
        let index = installed.applied.index;
        let applied = self.replace_state(installed.clone(), machine);
        if let Err(error) = self.db.clear(self.shard, installed.slot.other()) {
            self.fail(error.into_string());
        }
        self.emptied.store(true, Ordering::Relaxed);
        drop(other_slot);
        count_event("installed");
        record_duration("install", began);
        tracing::info!(
            shard = self.shard.0,
            index,
            rows,
            milliseconds = began.elapsed().as_millis(),
            "installed a snapshot"
        );
        (self.on_applied)(self.shard, index, vec![applied]);
        self.applied.store(index, Ordering::Release);
        self.watches.installed();
        Ok(())
    }

    fn replace_state(&self, installed: AppliedState, machine: Machine) -> Applied {
        let mut state = self.state();
        let old = std::mem::replace(&mut state.machine, machine);
        *self.lineage() = installed.lineage();
        state.applied = Some(installed.applied);
        state.membership = installed.membership;
        state.slot = installed.slot;
        state.installed = installed.installed;
        state.unsaved = Unsaved::nothing();
        let leader = installed.applied.leader_id;
        self.clock.observe(state.machine.time(), Some(leader));
        let effects = state.machine.catch_up(&old);
        log_replay_end(self.shard, &mut state.replay, installed.applied.index);
        // This is no proposer's batch. Batches covered by the snapshot are resent, and get their
        // stored responses.
        Applied {
            answers: Responses::from([]),
            effects,
            effects_after: Vec::new(),
            proposer: ProposerId::Idempotent,
            sequence: 0,
        }
    }

    /// Frees the disk space of a cleared slot. Blocks until the compaction finishes.
    pub(crate) fn reclaim(&self) {
        if self.emptied.swap(false, Ordering::Relaxed) {
            self.db.reclaim(self.shard, self.live_slot().other());
        }
    }

    /// Applies one entry and delivers its effects. Returns the responses to each of its batches.
    pub(crate) fn apply(&self, entry: Entry) -> Arc<[Responses]> {
        let index = entry.log_id.index;
        let (applied, counters) = self.apply_to_state(entry);
        self.watches.applied(counters);
        let answers = applied
            .iter()
            .map(|applied| Arc::clone(&applied.answers))
            .collect();
        if !applied.is_empty() {
            (self.on_applied)(self.shard, index, applied);
        }
        // A caller that receives a response must see at least this index.
        self.applied.store(index, Ordering::Release);
        answers
    }

    /// Applies an entry, and returns the results of its batches and the state machine's counters.
    fn apply_to_state(&self, entry: Entry) -> (Vec<Applied>, Counters) {
        let mut state = self.state();
        self.lineage().push(&entry);
        let Entry { log_id, payload } = entry;
        state.unsaved.entries += 1;
        state.applied = Some(log_id);
        let applied = match payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Normal(proposal) => {
                let bytes = u64::try_from(proposal.len_bytes()).unwrap_or(0);
                state.unsaved.bytes += bytes;
                state.applied_bytes += bytes;
                self.apply_batches(&mut state.machine, &log_id, &proposal)
            }
            EntryPayload::Membership(membership) => {
                state.membership = StoredMembership::new(Some(log_id), membership);
                Vec::new()
            }
        };
        // A comparison requested before a restart is left to the other replicas.
        if state.machine.take_comparison() && state.replay.is_none() {
            self.comparison.request(log_id.index);
        }
        log_replay_end(self.shard, &mut state.replay, log_id.index);
        (applied, Counters::of(&state.machine))
    }

    fn apply_batches(&self, machine: &mut Machine, at: &LogId, entry: &Proposal) -> Vec<Applied> {
        let applied = entry
            .batches()
            .map(|batch| machine.apply(at.index, batch))
            .collect();
        self.clock.observe(machine.time(), Some(at.leader_id));
        applied
    }

    /// Records a storage failure. The first one is final.
    pub(crate) fn fail(&self, reason: String) {
        let (shard, path) = (self.shard.0, self.db.path().display());
        tracing::error!(
            shard,
            %path,
            reason,
            "storage failure; the state tables are no longer updated"
        );
        metrics::counter!("holdfast_storage_failures_total").increment(1);
        self.failure.get_or_init(|| reason);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state machine does not panic; if it did, the next replay would repair the replica.
        self.state.lock()
    }
}

fn write_error(db: &StateDb, source: rocksdb::Error) -> StoreError {
    StoreError::Write {
        path: db.path().to_owned(),
        reason: source.into_string(),
    }
}
