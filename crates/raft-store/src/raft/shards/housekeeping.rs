//! Periodic maintenance of a node's shards: saving clocks and state, compacting logs, reclaiming
//! disk space, updating gauges and balancing leadership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::{JoinHandle, spawn_blocking};

use crate::raft::leadership::LeaderBalancer;
use crate::raft::shard::Shard;
use crate::raft::shards::Shards;
use crate::raft::shards::flush_schedule::Unflushed;
use crate::raft::shards::reclaimer::Reclaimer;
use crate::replica::clock::kept::ClockFile;
use crate::storage::retention::{LogPosition, Retention};

/// Interval between housekeeping runs.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The failed flushes and compactions of the log and the state that were reported.
    background_errors: [u64; 2],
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
            background_errors: [0; 2],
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
                shard.report(shards.dialer());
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
        let state = &self.shards.state;
        let is_disk_tight = self.shards.disk_space.lock().tight_free_bytes.is_some();
        let unflushed = Unflushed {
            age: self.flushed_at.elapsed(),
            bytes: applied.saturating_sub(self.flushed_bytes),
            state_bytes: state.disk_bytes(),
            is_disk_tight,
        };
        if !unflushed.is_due() {
            return;
        }
        self.flushed_at = Instant::now();
        self.flushed_bytes = applied;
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
        let usable_bytes = self.shards.disk_space.lock().usable_bytes;
        let retention =
            (self.retention).within(usable_bytes / u64::from(self.shards.count().max(1)));
        let trigger = shard.raft().trigger();
        let mut triggered = Ok(());
        if let Some(upto) = retention.purge_upto(at, &length) {
            triggered = trigger.purge_log(upto).await;
            // openraft retains entries that it is streaming; it retries the purge when a stream
            // ends.
            if retention.is_overlong(at, &length) {
                self.interrupt_lagging_followers(shard, upto);
            }
        }
        // Under load, the next snapshot is due by the time the last one can be used.
        if retention.is_snapshot_due(at, &length) {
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
            self.freeing = Some(spawn_blocking(move || {
                reclaimer.free();
                reclaimer
            }));
        }
    }

    fn report(&mut self) {
        let databases = [
            ("log", self.shards.log.pressure()),
            ("state", self.shards.state.pressure()),
        ];
        for ((database, pressure), reported) in
            databases.into_iter().zip(&mut self.background_errors)
        {
            let errors = pressure.background_errors;
            metrics::counter!("holdfast_rocksdb_background_errors_total", "database" => database)
                .absolute(errors);
            if std::mem::replace(reported, errors) < errors {
                tracing::error!(
                    database,
                    errors,
                    "a flush or compaction failed; check the free disk space and the database's LOG file"
                );
            }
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
