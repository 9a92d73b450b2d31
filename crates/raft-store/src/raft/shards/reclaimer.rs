//! Frees the disk space that the logs and the state no longer need.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::model::ids::ShardId;
use crate::raft::shards::Shards;
use crate::storage::garbage::Garbage;

/// Minimum interval between manual compactions of the log database, which copy all unpurged
/// entries.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(60);
/// Disk space that the log database may use beyond twice the size of the logs: about what normally
/// awaits compaction.
const RECLAIM_SLACK_BYTES: u64 = 128 << 20;
/// Writes have paused when fewer than [`PAUSE_BYTES_MAX`] are applied in this time. A compaction
/// then delays few fsyncs.
const PAUSE_DURATION: Duration = Duration::from_secs(10);
const PAUSE_BYTES_MAX: u64 = 1 << 20;
/// Purged bytes that are worth a compaction when writes have paused.
const PAUSE_SLACK_BYTES: u64 = 8 << 20;
/// Purged entries are compacted immediately once they take this fraction of the usable space.
const PURGED_DISK_DIVISOR: u64 = 16;
/// Minimum interval between compactions of the state.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(2);
/// A full compaction is followed by a pause of this many times its duration.
const COMPACTION_PAUSE_FACTOR: u32 = 10;
/// The longest such pause. The duration includes any time for which the process was suspended.
const COMPACTION_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The disk space of a node, as its owner measures it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size that the databases may reach before the node rejects requests.
    pub usable_bytes: u64,
    /// The free bytes on the disk, while they are few enough to spend I/O on freeing more.
    pub tight_free_bytes: Option<u64>,
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self {
            usable_bytes: u64::MAX,
            tight_free_bytes: None,
        }
    }
}

impl Shards {
    /// Reports the disk space, to which the shards adapt their logs and compactions.
    pub fn set_disk_space(&self, space: DiskSpace) {
        *self.disk_space.lock() = space;
    }

    /// Returns the approximate disk space of queues and their messages, and that of the rest of the
    /// live state. Blocks briefly.
    #[must_use]
    pub fn stored_bytes(&self) -> (u64, u64) {
        let (mut queues, mut all) = (0_u64, 0_u64);
        for shard in self.iter() {
            let slot = shard.replica().live_slot();
            queues = queues.saturating_add(self.state.queue_bytes(shard.id(), slot));
            all = all.saturating_add(self.state.slot_bytes(shard.id(), slot));
        }
        (queues, all.saturating_sub(queues))
    }

    /// Returns whether space is tight and the reserve for flushes and compactions is half spent.
    pub(crate) fn is_disk_almost_full(&self) -> bool {
        let is_tight = self.disk_space.lock().tight_free_bytes.is_some();
        is_tight && (self.state.free_bytes()).is_some_and(|free| free < self.state.compaction_bytes)
    }

    /// Returns the free disk space that a snapshot needs, if one was recently rejected for lack of it.
    #[must_use]
    pub fn space_needed(&self) -> Option<u64> {
        let needs = self.iter().map(|shard| shard.replica().shortfall.needed());
        needs.max().flatten()
    }
}

/// Frees disk space that the logs and the state no longer need.
pub(super) struct Reclaimer {
    shards: Arc<Shards>,
    reclaimed_at: Instant,
    /// Per shard, the last purged entry whose files were deleted.
    dropped: BTreeMap<ShardId, u64>,
    /// Whether entries were purged since the log was last compacted.
    has_purged: bool,
    /// When the last burst of writes was seen, and the bytes applied until then.
    written: (Instant, u64),
    /// When the state may be compacted again, and the bytes applied before its last compaction.
    state_compaction: (Instant, Option<u64>),
}

impl Reclaimer {
    pub(super) fn new(shards: Arc<Shards>) -> Self {
        let now = Instant::now();
        Self {
            shards,
            reclaimed_at: now,
            dropped: BTreeMap::new(),
            has_purged: false,
            written: (now, 0),
            state_compaction: (now, None),
        }
    }

    pub(super) fn free(&mut self) {
        for shard in self.shards.iter() {
            shard.replica().reclaim();
            let log = shard.replica().log();
            let Some(purged) = log.durable_purge().map(|purged| purged.index) else {
                continue;
            };
            if self.dropped.insert(shard.id(), purged) == Some(purged) {
                continue;
            }
            self.has_purged = true;
            if let Err(error) = log.drop_purged_files() {
                tracing::warn!(shard = shard.id().0, %error, "failed to delete purged log files");
            }
        }
        let shards = self.shards.iter();
        let applied: u64 = shards.map(|shard| shard.replica().applied_bytes()).sum();
        if applied.saturating_sub(self.written.1) >= PAUSE_BYTES_MAX {
            self.written = (Instant::now(), applied);
        }
        let space = *self.shards.disk_space.lock();
        if self.is_log_compaction_due(space) {
            for shard in self.shards.iter() {
                shard.replica().log().reclaim();
            }
            self.reclaimed_at = Instant::now();
            self.has_purged = false;
        }
        self.compact_state(space.tight_free_bytes, applied);
    }

    /// Returns whether the purged entries on disk are worth a compaction. Those in level 0 are
    /// freed only by one, and RocksDB starts none until more files are written.
    fn is_log_compaction_due(&self, space: DiskSpace) -> bool {
        let shards = self.shards.iter();
        let logs: u64 = shards
            .map(|shard| shard.replica().log().length().bytes())
            .sum();
        let purged = self.shards.log.disk_bytes().saturating_sub(logs);
        // A compaction copies the remaining entries before it frees anything.
        let free = self.shards.state.free_bytes().unwrap_or(u64::MAX);
        if logs > free / 2 {
            return false;
        }
        let has_paused = self.written.0.elapsed() >= PAUSE_DURATION;
        let is_urgent =
            space.tight_free_bytes.is_some() || purged >= space.usable_bytes / PURGED_DISK_DIVISOR;
        if self.has_purged && (is_urgent || (has_paused && purged >= PAUSE_SLACK_BYTES)) {
            return true;
        }
        purged > logs.saturating_add(RECLAIM_SLACK_BYTES)
            && self.reclaimed_at.elapsed() >= RECLAIM_INTERVAL
    }

    /// Compacts the state when it is due, which RocksDB does only when more is written.
    fn compact_state(&mut self, free_bytes: Option<u64>, applied: u64) {
        let (due, compacted) = self.state_compaction;
        let started = Instant::now();
        if started < due {
            return;
        }
        let state = &self.shards.state;
        let (values, deletions) = state.values_and_deletions();
        let garbage = Garbage {
            values,
            deletions,
            state_bytes: state.disk_bytes(),
            compaction_bytes: state.compaction_bytes,
            has_changed: compacted != Some(applied),
            age: started.duration_since(due),
        };
        if !garbage.is_worth_compacting(free_bytes) {
            return;
        }
        for shard in self.shards.iter() {
            shard.replica().save();
            state.reclaim(shard.id(), shard.replica().live_slot());
        }
        let pause = (started.elapsed() * COMPACTION_PAUSE_FACTOR)
            .clamp(COMPACTION_INTERVAL, COMPACTION_PAUSE_MAX);
        self.state_compaction = (Instant::now() + pause, Some(applied));
    }
}
