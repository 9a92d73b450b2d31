//! The thread that writes the logs of all shards. It combines all queued writes into one write and
//! one fsync, then notifies the callers in submission order.
//!
//! Invariants:
//! - Writes become durable in submission order, regardless of shard.
//! - No write is reported as durable before its fsync has returned.
//! - **The first failure is final.** The kernel may have dropped the pages of a failed fsync, so a
//!   successful retry proves nothing. Every later write fails with the same reason.
//!
//! At most [`JOBS_MAX`] writes and [`LogDb::pending_bytes_max`] bytes are queued. Beyond that,
//! backpressure applies to the Raft cores, and through them to the proposers.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::model::ids::ShardId;
use crate::storage::db::{LogBatch, LogDb};
use crate::storage::error::StoreError;
use crate::storage::type_config::{LogId, TypeConfig, Vote};

/// Maximum number of queued writes, over all shards.
const JOBS_MAX: usize = 1024;

/// Submits writes to the log writer thread. Clones share the thread.
#[derive(Clone)]
pub struct LogWriter {
    jobs: mpsc::Sender<Job>,
    budget: Arc<Semaphore>,
    /// The size of `budget`. A single larger write is admitted alone.
    budget_bytes: u32,
    status: Arc<Status>,
}

/// The thread behind a [`LogWriter`]. Join it after all writers have stopped.
pub struct LogWriterThread(JoinHandle<()>);

/// One change of one shard's log.
pub(crate) enum Change {
    /// Append these encoded entries, given with their indexes.
    Append(Vec<(u64, Vec<u8>)>),
    Vote(Vote),
    /// Remove the entries from this index on.
    Truncate(u64),
    /// Remove the entries up to this one.
    Purge(LogId),
    /// Stop the thread once all earlier changes are written.
    Stop,
}

/// The number of the last durable write of one shard.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicU64>);

impl Progress {
    pub(crate) fn written(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// A change and its completion callback.
pub(crate) struct Write {
    pub(crate) shard: ShardId,
    pub(crate) change: Change,
    /// Number of this write among those of its shard; `progress` reaches it when it is durable.
    pub(crate) number: u64,
    pub(crate) progress: Progress,
    pub(crate) done: IOFlushed<TypeConfig>,
}

struct Job {
    write: Write,
    _budget: OwnedSemaphorePermit,
}

/// How long the duration of the latest write remains a valid measure of disk latency.
const LATEST_WRITE_AGE_MAX: Duration = Duration::from_secs(10);

struct Status {
    /// Reason of the first failed write; every later write is refused with it.
    failed: OnceLock<String>,
    started: Instant,
    /// Start of the write in progress, in milliseconds after `started`, plus one; 0 if idle.
    busy_since_ms: AtomicU64,
    /// When the latest write ended, and how long it took.
    latest: Mutex<Option<(Instant, Duration)>>,
    fsyncs: AtomicU64,
    #[cfg(test)]
    fail_next: std::sync::atomic::AtomicBool,
}

impl Status {
    fn latest(&self) -> MutexGuard<'_, Option<(Instant, Duration)>> {
        self.latest.lock()
    }
}

impl LogWriter {
    /// Starts the thread that writes the Raft logs of all shards.
    ///
    /// # Errors
    /// [`StoreError::Directory`] if the thread cannot be spawned.
    pub fn start(db: Arc<LogDb>) -> Result<(Self, LogWriterThread), StoreError> {
        let (jobs, waiting) = mpsc::channel(JOBS_MAX);
        let status = Arc::new(Status {
            failed: OnceLock::new(),
            started: Instant::now(),
            busy_since_ms: AtomicU64::new(0),
            latest: Mutex::new(None),
            fsyncs: AtomicU64::new(0),
            #[cfg(test)]
            fail_next: std::sync::atomic::AtomicBool::new(false),
        });
        let path = db.path().to_owned();
        let budget_bytes = db.pending_bytes_max();
        let thread = Thread {
            db,
            waiting,
            status: Arc::clone(&status),
        };
        let thread = std::thread::Builder::new()
            .name("raft-log".to_owned())
            .spawn(move || thread.run());
        let thread = thread.map_err(|source| StoreError::Directory { path, source })?;
        let budget = Arc::new(Semaphore::new(
            usize::try_from(budget_bytes).unwrap_or(Semaphore::MAX_PERMITS),
        ));
        Ok((
            Self {
                jobs,
                budget,
                budget_bytes,
                status,
            },
            LogWriterThread(thread),
        ))
    }

    /// Queues a write. Waits only if the queue is full, not for the disk.
    ///
    /// # Errors
    /// An earlier write failed or the thread has exited. The write's callback gets the error too.
    pub(crate) async fn submit(&self, write: Write) -> io::Result<()> {
        let bytes = match &write.change {
            Change::Append(entries) => entries.iter().map(|(_, bytes)| bytes.len()).sum(),
            Change::Vote(_) | Change::Truncate(_) | Change::Purge(_) | Change::Stop => 0,
        };
        let bytes = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(self.budget_bytes);
        let Ok(budget) = Arc::clone(&self.budget).acquire_many_owned(bytes).await else {
            return Err(self.status.error());
        };
        let job = Job {
            write,
            _budget: budget,
        };
        let Err(mpsc::error::SendError(job)) = self.jobs.send(job).await else {
            return Ok(());
        };
        job.write.done.io_completed(Err(self.status.error()));
        Err(self.status.error())
    }

    /// Stops the thread once all submitted writes are done.
    pub async fn stop(&self) {
        let write = Write {
            shard: ShardId::ZERO,
            change: Change::Stop,
            number: 0,
            progress: Progress::default(),
            done: IOFlushed::noop(),
        };
        // An error means that the thread has already exited.
        drop(self.submit(write).await);
    }

    /// Returns the first write or fsync failure, if any.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.status.failed.get().map(String::as_str)
    }

    /// Returns how long the current write and fsync have been running; zero if idle.
    #[must_use]
    pub fn oldest_pending(&self) -> Duration {
        match self.status.busy_since_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => self
                .status
                .started
                .elapsed()
                .saturating_sub(Duration::from_millis(since - 1)),
        }
    }

    /// Returns how long the latest write and its fsync took; zero if it is too old to be
    /// meaningful.
    #[must_use]
    pub fn latest_write(&self) -> Duration {
        let latest = *self.status.latest();
        let recent = latest.filter(|(ended, _)| ended.elapsed() <= LATEST_WRITE_AGE_MAX);
        recent.map_or(Duration::ZERO, |(_, took)| took)
    }

    /// Returns the number of fsyncs since startup.
    #[must_use]
    pub fn fsyncs(&self) -> u64 {
        self.status.fsyncs.load(Ordering::Relaxed)
    }
}

impl LogWriterThread {
    /// Blocks until the thread has exited.
    pub fn join(self) {
        if self.0.join().is_err() {
            tracing::error!("log writer thread panicked");
        }
    }
}

impl Status {
    fn error(&self) -> io::Error {
        match self.failed.get() {
            Some(reason) => io::Error::other(reason.clone()),
            None => io::Error::other("the log writer has stopped"),
        }
    }
}

struct Thread {
    db: Arc<LogDb>,
    waiting: mpsc::Receiver<Job>,
    status: Arc<Status>,
}

impl Thread {
    fn run(mut self) {
        let fsync_duration = metrics::histogram!("holdfast_storage_fsync_duration_seconds");
        let fsyncs = metrics::counter!("holdfast_storage_fsyncs_total");
        let batch_entries = metrics::histogram!("holdfast_raft_append_batch_entries");
        let mut jobs = Vec::new();
        while self.waiting.blocking_recv_many(&mut jobs, JOBS_MAX) > 0 {
            let began = Instant::now();
            let (batch, entries) = combine(&jobs);
            let result = self.write(batch);
            if result.is_ok() {
                fsync_duration.record(began.elapsed());
                fsyncs.increment(1);
                batch_entries.record(f64::from(u32::try_from(entries).unwrap_or(u32::MAX)));
            }
            let mut stop = false;
            for Job { write, .. } in jobs.drain(..) {
                stop |= matches!(write.change, Change::Stop);
                if result.is_ok() {
                    write.progress.0.fetch_max(write.number, Ordering::Release);
                }
                write
                    .done
                    .io_completed(result.map_err(|()| self.status.error()));
            }
            if stop {
                return;
            }
        }
    }

    fn write(&self, batch: LogBatch) -> Result<(), ()> {
        if self.status.failed.get().is_some() {
            return Err(());
        }
        if batch.is_empty() {
            return Ok(());
        }
        let since =
            u64::try_from(self.status.started.elapsed().as_millis()).unwrap_or(u64::MAX - 1);
        self.status
            .busy_since_ms
            .store(since.saturating_add(1), Ordering::Relaxed);
        let began = Instant::now();
        let written = self.write_synced(batch);
        *self.status.latest() = Some((Instant::now(), began.elapsed()));
        self.status.busy_since_ms.store(0, Ordering::Relaxed);
        self.status.fsyncs.fetch_add(1, Ordering::Relaxed);
        written.map_err(|error| {
            let reason = error.to_string();
            tracing::error!(
                path = %self.db.path().display(),
                reason,
                "failed to write the Raft log; all shards have stopped writing"
            );
            metrics::counter!("holdfast_storage_failures_total").increment(1);
            self.status.failed.get_or_init(|| reason);
        })
    }

    fn write_synced(&self, batch: LogBatch) -> io::Result<()> {
        #[cfg(test)]
        if self.status.fail_next.swap(false, Ordering::Relaxed) {
            return Err(io::Error::other("injected"));
        }
        self.db.write_synced(batch).map_err(io::Error::other)
    }
}

/// Combines all changes, in order, into one batch. Also returns the number of entries in it.
fn combine(jobs: &[Job]) -> (LogBatch, usize) {
    let mut batch = LogBatch::default();
    let mut entries = 0;
    for Job {
        write: Write { shard, change, .. },
        ..
    } in jobs
    {
        match change {
            Change::Append(appended) => {
                entries += appended.len();
                for (index, bytes) in appended {
                    batch.put_entry(*shard, *index, bytes);
                }
            }
            Change::Vote(vote) => batch.put_vote(*shard, vote),
            Change::Truncate(from) => batch.truncate(*shard, *from),
            Change::Purge(upto) => batch.purge(*shard, upto),
            Change::Stop => {}
        }
    }
    (batch, entries)
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::model::ids::NodeId;
    use crate::storage::db::{Owner, StorageSizes};
    use crate::storage::type_config::LeaderId;

    fn open(directory: &std::path::Path) -> Arc<LogDb> {
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 4,
        };
        Arc::new(
            crate::storage::db::open(directory, StorageSizes::new(1 << 20), &owner)
                .unwrap()
                .0,
        )
    }

    async fn write(writer: &LogWriter, number: u64, progress: &Progress) -> io::Result<()> {
        let (callback, waiter) = TypeConfig::oneshot();
        let vote = Vote {
            leader_id: LeaderId::new(number, 1),
            committed: false,
        };
        let progress = progress.clone();
        let (shard, change, done) = (ShardId(1), Change::Vote(vote), IOFlushed::signal(callback));
        writer
            .submit(Write {
                shard,
                change,
                number,
                progress,
                done,
            })
            .await?;
        waiter.await.map_err(io::Error::other)?
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn after_a_failed_write_everything_fails_with_its_reason_and_nothing_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let db = open(directory.path());
        let (writer, thread) = LogWriter::start(Arc::clone(&db)).unwrap();
        let progress = Progress::default();
        write(&writer, 1, &progress).await.unwrap();
        assert_eq!(writer.failure(), None);

        writer.status.fail_next.store(true, Ordering::Relaxed);
        for number in 2..5 {
            let error = write(&writer, number, &progress).await.unwrap_err();
            assert_eq!(error.to_string(), "injected");
        }
        assert_eq!(writer.failure(), Some("injected"));
        assert_eq!(progress.written(), 1);
        assert_eq!(db.vote(ShardId(1)).unwrap().unwrap().leader_id.term, 1);

        writer.stop().await;
        tokio::task::spawn_blocking(|| thread.join()).await.unwrap();
        assert!(write(&writer, 9, &progress).await.is_err());
    }
}
