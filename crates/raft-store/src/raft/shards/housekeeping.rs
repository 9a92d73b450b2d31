//! Periodic maintenance of a node's shards: saving clocks and state, compacting logs, reclaiming
//! disk space, updating gauges and balancing leadership.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{JoinHandle, spawn_blocking};

use crate::model::ids::ShardId;
use crate::raft::leadership::LeaderBalancer;
use crate::raft::shard::Shard;
use crate::raft::shards::Shards;
use crate::replica::clock::kept::ClockFile;
use crate::storage::garbage::Garbage;
use crate::storage::retention::{LogPosition, Retention};

/// Interval between housekeeping runs.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// How often the state tables are made durable. A restart replays the entries since the last flush;
/// each flush writes small files that must be compacted later.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);
/// The tables are also flushed after this many bytes of entries, over all shards, so that the
/// replay at startup takes seconds at most.
const FLUSH_AFTER_BYTES: u64 = 64 << 20;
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
/// Minimum interval between the purges, and between the compactions, while disk space is low.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(2);
/// A log below this size is not worth purging while disk space is low.
const SHORTAGE_LOG_BYTES_MIN: u64 = 512 << 10;
/// A full compaction is followed by a pause of this many times its duration.
const COMPACTION_PAUSE_FACTOR: u32 = 10;

/// Runs the periodic maintenance of a node's shards until they stop.
pub(super) struct Housekeeping {
    shards: Arc<Shards>,
    balancer: LeaderBalancer,
    retention: Retention,
    flushed_at: Instant,
    /// Bytes of the entries that were applied before the last flush.
    flushed_bytes: u64,
    clocks: ClockFile,
    /// The disk space reclaimer; `None` while it is running.
    reclaimer: Option<Reclaimer>,
    freeing: Option<JoinHandle<Reclaimer>>,
}

impl Housekeeping {
    pub(super) fn new(shards: Arc<Shards>) -> Self {
        let retention = Retention::new(shards.config.snapshot_after);
        let reclaimer = Reclaimer::new(Arc::clone(&shards));
        let clocks = ClockFile::new(&shards.config.data_dir);
        let balancer = LeaderBalancer::new(shards.config.heartbeat);
        Self {
            shards,
            balancer,
            retention,
            flushed_at: Instant::now(),
            flushed_bytes: 0,
            clocks,
            reclaimer: Some(reclaimer),
            freeing: None,
        }
    }

    pub(super) async fn run(mut self) {
        let shards = Arc::clone(&self.shards);
        // Nodes use different intervals, so that two of them do not transfer leadership
        // simultaneously.
        let node = u64::from(shards.config.node.0 % 8);
        let interval = HOUSEKEEPING_INTERVAL + Duration::from_millis(node * 40);
        loop {
            tokio::select! {
                () = shards.stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
            let blocking = spawn_blocking(move || {
                self.save_clocks();
                self.shards.dialer.save();
                self.save();
                self
            });
            self = match blocking.await {
                Ok(housekeeping) => housekeeping,
                Err(error) => {
                    tracing::error!(%error, "shard housekeeping task failed");
                    return;
                }
            };
            shards.adopt_committed_history().await;
            self.free_disk_space().await;
            for shard in shards.iter() {
                shard.report();
                self.balancer.check(shard, &shards).await;
                self.compact_log(shard).await;
            }
            self.report();
        }
    }

    fn save_clocks(&mut self) {
        let clocks = self.shards.iter().filter_map(|shard| {
            let kept = shard.replica().clock.kept()?;
            Some((shard.id(), kept))
        });
        let clocks = clocks.collect();
        if let Err(error) = self.clocks.write(clocks) {
            // A restart then counts less elapsed time. A failed disk also fails the log writer.
            tracing::warn!(%error, "failed to save shard clocks");
        }
    }

    fn save(&mut self) {
        for shard in self.shards.iter() {
            shard.replica().save_if_due();
        }
        let applied = self
            .shards
            .iter()
            .map(|shard| shard.replica().applied_bytes());
        let applied: u64 = applied.sum();
        let due = self.flushed_at.elapsed() >= FLUSH_INTERVAL
            || applied.saturating_sub(self.flushed_bytes) >= FLUSH_AFTER_BYTES;
        if !due {
            return;
        }
        self.flushed_at = Instant::now();
        self.flushed_bytes = applied;
        let state = &self.shards.state;
        if let Err(error) = state.flush() {
            // The tables remain at an older state. A failed disk also fails the log writer.
            tracing::error!(
                path = %state.path().display(),
                %error,
                "failed to flush the state tables"
            );
        }
    }

    /// Makes the state durable if enough was logged since the last time, and purges the log up to
    /// the durable state.
    async fn compact_log(&self, shard: &Shard) {
        let metrics = shard.metrics();
        let at = LogPosition {
            applied: shard.applied_index(),
            snapshot: metrics.snapshot.map(|log_id| log_id.index),
            purged: metrics.purged.map(|log_id| log_id.index),
            sending: shard.replica().sending().oldest(),
            outdated: shard.replica().lineage().outdated(),
        };
        let length = shard.replica().log().length();
        let trigger = shard.raft().trigger();
        let mut triggered = Ok(());
        if let Some(upto) = self.retention.purge_upto(at, &length) {
            triggered = trigger.purge_log(upto).await;
            // openraft retains entries that it is streaming; it retries the purge when a stream
            // ends.
            if self.retention.is_overlong(at, &length) {
                self.interrupt_lagging_followers(shard, upto);
            }
        }
        // Under load, the next snapshot is due by the time the last one can be used.
        if self.retention.is_snapshot_due(at, &length) {
            triggered = triggered.and(trigger.snapshot().await);
        }
        if let Err(error) = triggered {
            tracing::debug!(shard = shard.id().0, %error, "the shard has stopped");
        }
    }

    /// On the leader, interrupts the streams to followers that lack an entry that is about to be
    /// purged.
    fn interrupt_lagging_followers(&self, shard: &Shard, upto: u64) {
        let followers = shard.metrics().replication.unwrap_or_default();
        for (node, matched) in followers {
            let next = matched.map_or(0, |matched| matched.index.saturating_add(1));
            if next <= upto && node != shard.own().0 {
                // Debug level: this repeats with each purge while the peer is offline. The snapshot
                // is logged once.
                tracing::debug!(
                    shard = shard.id().0,
                    peer = node,
                    next,
                    "follower is too far behind; sending a snapshot instead"
                );
                self.shards.connections.interrupt(node, shard.id());
            }
        }
    }

    /// Reclaims disk space in the background, because compacting a large database is slow.
    async fn free_disk_space(&mut self) {
        if let Some(freeing) = self.freeing.take_if(|freeing| freeing.is_finished()) {
            self.reclaimer = freeing.await.ok();
        }
        if let Some(mut reclaimer) = self.reclaimer.take() {
            reclaimer.shorten_logs().await;
            self.freeing = Some(spawn_blocking(move || {
                reclaimer.free();
                reclaimer
            }));
        }
    }

    fn report(&self) {
        let databases = [
            ("log", self.shards.log.pressure()),
            ("state", self.shards.state.pressure()),
        ];
        for (database, pressure) in databases {
            #[expect(clippy::cast_precision_loss, reason = "a gauge; exact below 2^53")]
            metrics::gauge!("holdfast_rocksdb_pending_compaction_bytes", "database" => database)
                .set(pressure.pending_compaction_bytes as f64);
            for (state, is_active) in [
                ("delayed", pressure.is_delayed),
                ("stopped", pressure.is_stopped),
            ] {
                metrics::gauge!("holdfast_rocksdb_write_stall", "database" => database, "state" => state)
                    .set(if is_active { 1.0 } else { 0.0 });
            }
        }
    }
}

impl Shards {
    /// Reports the free bytes on the disk while they are too few, and otherwise `None`. During a
    /// shortage, the shards spend I/O and the tails of their logs to free space.
    pub fn set_disk_shortage(&self, free_bytes: Option<u64>) {
        *self.disk_shortage.lock() = free_bytes;
    }
}

/// Frees disk space that the logs and the state no longer need.
struct Reclaimer {
    shards: Arc<Shards>,
    reclaimed_at: Instant,
    /// Per shard, the last purged entry whose files were deleted.
    dropped: BTreeMap<ShardId, u64>,
    /// Whether entries were purged since the log was last compacted.
    has_purged: bool,
    /// When the last burst of writes was seen, and the bytes applied until then.
    written: (Instant, u64),
    shortened_at: Instant,
    /// When the state may be compacted again, and the bytes applied before its last compaction.
    state_compaction: (Instant, Option<u64>),
}

impl Reclaimer {
    fn new(shards: Arc<Shards>) -> Self {
        let now = Instant::now();
        Self {
            shards,
            reclaimed_at: now,
            dropped: BTreeMap::new(),
            has_purged: false,
            written: (now, 0),
            shortened_at: now,
            state_compaction: (now, None),
        }
    }

    /// While disk space is low, purges each log up to its durable state, and makes the state
    /// durable for the next call. Normal retention waits for more writes, which are being rejected.
    async fn shorten_logs(&mut self) {
        let is_short = self.shards.disk_shortage.lock().is_some();
        if !is_short || self.shortened_at.elapsed() < SHORTAGE_INTERVAL {
            return;
        }
        self.shortened_at = Instant::now();
        for shard in self.shards.iter() {
            if shard.replica().log().length().bytes() < SHORTAGE_LOG_BYTES_MIN {
                continue;
            }
            let metrics = shard.metrics();
            let snapshot = metrics.snapshot.map(|log_id| log_id.index);
            let purged = metrics.purged.map(|log_id| log_id.index);
            // The receiver of a snapshot needs the entries after it.
            let sending = shard.replica().sending().oldest().unwrap_or(u64::MAX);
            let upto = snapshot.map(|snapshot| snapshot.min(sending));
            let trigger = shard.raft().trigger();
            let mut triggered = Ok(());
            if let Some(upto) = upto.filter(|upto| Some(*upto) > purged) {
                triggered = trigger.purge_log(upto).await;
            }
            if snapshot < Some(shard.applied_index()) {
                triggered = triggered.and(trigger.snapshot().await);
            }
            if let Err(error) = triggered {
                tracing::debug!(shard = shard.id().0, %error, "the shard has stopped");
            }
        }
    }

    fn free(&mut self) {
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
        let shortage = *self.shards.disk_shortage.lock();
        if self.is_log_compaction_due() || (self.has_purged && shortage.is_some()) {
            for shard in self.shards.iter() {
                shard.replica().log().reclaim();
            }
            self.reclaimed_at = Instant::now();
            self.has_purged = false;
        }
        self.compact_state(shortage, applied);
    }

    /// Returns whether the purged entries on disk are worth a compaction. Those in level 0 are
    /// freed only by one, and RocksDB starts none until more files are written.
    fn is_log_compaction_due(&self) -> bool {
        let shards = self.shards.iter();
        let logs: u64 = shards
            .map(|shard| shard.replica().log().length().bytes())
            .sum();
        let purged = self.shards.log.disk_bytes().saturating_sub(logs);
        let has_paused = self.written.0.elapsed() >= PAUSE_DURATION;
        if self.has_purged && has_paused && purged >= PAUSE_SLACK_BYTES {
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
        let pause = SHORTAGE_INTERVAL.max(started.elapsed() * COMPACTION_PAUSE_FACTOR);
        self.state_compaction = (Instant::now() + pause, Some(applied));
    }
}
