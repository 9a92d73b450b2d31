//! Opens the log database: first read-only, to check it, and then for writing.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rocksdb::{DB, DBRecoveryMode, Options, properties};

use super::LogDb;
use crate::storage::db::{Owner, StorageSizes, create_directory, open_error, read_only};
use crate::storage::error::StoreError;
use crate::storage::wal;

/// Numbers of level-0 files at which writes are slowed down and stopped. They are never reached,
/// even while a log is retained for a follower.
const FILES_MAX: (i32, i32) = (128, 192);
/// Total size of flushed files below which size alone does not trigger a compaction.
const UNMERGED_BYTES: u64 = 4 << 30;
/// Maximum number of write buffers; they absorb bursts that outpace flushing.
const WRITE_BUFFERS_MAX: i32 = 5;
/// Rate limit for flushes, above the log's growth under any load observed. Without a limit, a flush
/// saturates the disk and delays log fsyncs by 100 ms. RocksDB's auto-tuned limiter is unsuitable:
/// it drops to its lowest rate after each pause, and writes then stall for seconds.
const FLUSHED_BYTES_PER_S: i64 = 128 << 20;
/// Refill period of the rate limiter.
const FLUSH_REFILL_PERIOD_US: i64 = 5_000;
/// RocksDB's default: compactions take priority over flushes once in this many requests.
const FLUSH_FAIRNESS: i32 = 10;

impl LogDb {
    /// Opens the log without changing a file; `None` if there is none. Rejects a log that has lost
    /// synced writes, or that belongs to another owner.
    pub(in crate::storage::db) fn open_read_only(
        path: &Path,
        options: &Options,
        budget: StorageSizes,
        owner: &Owner,
    ) -> Result<Option<Self>, StoreError> {
        if !read_only::exists(path)? {
            return Ok(None);
        }
        let flushed = flushed(path, options)?;
        let damage = wal::find_corruption(path, flushed);
        if let Some(damage) = damage.map_err(|source| file_error(path, source))? {
            return Err(StoreError::CorruptLog {
                path: path.to_owned(),
                damage,
                node: owner.node,
            });
        }
        let log = Self {
            db: read_only::open(path, &tuned(options, budget))?,
            path: path.to_owned(),
            tail_bytes_max: 0,
            pending_bytes_max: budget.pending_log_bytes(),
        };
        log.check_owner(owner)?;
        Ok(Some(log))
    }

    /// Opens or creates the log. Call this only after [`Self::open_read_only`] has succeeded.
    pub(in crate::storage::db) fn open(
        path: PathBuf,
        options: &Options,
        budget: StorageSizes,
        owner: &Owner,
    ) -> Result<Self, StoreError> {
        create_directory(&path)?;
        wal::record_opening(&path).map_err(|source| file_error(&path, source))?;
        let db = DB::open(&tuned(options, budget), &path);
        let db = db.map_err(|source| open_error(&path, source))?;
        wal::record_opened(&path).map_err(|source| file_error(&path, source))?;
        let log = Self {
            db,
            path,
            tail_bytes_max: budget.log_tail_bytes / usize::from(owner.shards.max(1)),
            pending_bytes_max: budget.pending_log_bytes(),
        };
        log.write_owner(owner)?;
        Ok(log)
    }
}

fn tuned(options: &Options, budget: StorageSizes) -> Options {
    let mut options = options.clone();
    // Syncing a recycled file is three times as fast as syncing one that grows.
    options.set_recycle_log_file_num(4);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_level_zero_file_num_compaction_trigger(budget.log_files_before_merge);
    options.set_level_zero_slowdown_writes_trigger(FILES_MAX.0);
    options.set_level_zero_stop_writes_trigger(FILES_MAX.1);
    options.set_max_bytes_for_level_base(UNMERGED_BYTES);
    options.set_ratelimiter(FLUSHED_BYTES_PER_S, FLUSH_REFILL_PERIOD_US, FLUSH_FAIRNESS);
    options.set_max_write_buffer_number(WRITE_BUFFERS_MAX);
    options
}

/// Reads from the manifest what has been flushed, without changing a file or replaying the
/// write-ahead log.
fn flushed(path: &Path, options: &Options) -> Result<wal::Flushed, StoreError> {
    // Without log files, the sequence number is that of the tables.
    let empty = path.join("no-wal");
    fs::create_dir_all(&empty).map_err(|source| file_error(&empty, source))?;
    let mut options = options.clone();
    options.set_wal_dir(&empty);
    let db = read_only::open(path, &options);
    fs::remove_dir(&empty).map_err(|source| file_error(&empty, source))?;
    let db = db?;
    let first_live_file = db.property_int_value(properties::MIN_LOG_NUMBER_TO_KEEP);
    let first_live_file = first_live_file.map_err(|source| open_error(path, source))?;
    Ok(wal::Flushed {
        last_sequence: db.latest_sequence_number(),
        first_live_file: first_live_file.unwrap_or(0),
    })
}

fn file_error(path: &Path, source: io::Error) -> StoreError {
    let path = path.to_owned();
    if source.kind() == ErrorKind::InvalidData {
        let reason = source.to_string();
        return StoreError::Damaged { path, reason };
    }
    StoreError::Directory { path, source }
}
