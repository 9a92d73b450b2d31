//! The two databases of a node.
//!
//! **`log`** holds the Raft logs, votes and purge marks of all shards. Every write is synced. Only
//! the log writer thread writes. Keys are 11 bytes: `shard u16 BE | kind u8 | index u64 BE`.
//!
//! | shard | kind | index | value (`proto/raft.proto`) |
//! |---|---|---|---|
//! | n | 1 | 0 | `BallotVote`: the last vote of shard n |
//! | n | 2 | 0 | `LogId`: the last purged entry |
//! | n | 3 | index | `Entry` |
//! | 65535 | 0 | 0 | `Identity`: format, cluster, node, number of shards, history |
//!
//! **`state`** holds the state tables of all shards, without a write-ahead log. Each write contains
//! the changed keys of one shard and its applied index. There is a single column family, so a flush
//! makes a prefix of the writes durable: after a crash the state is older but consistent, and the
//! rest is replayed from the log. Keys are `shard u16 BE | kind u8 | …`:
//!
//! | kind | rest | value |
//! |---|---|---|
//! | 0 | | `AppliedState`: applied entry, membership, live slot |
//! | 1, 2 | the state machine's key | the state machine's value in slot A or slot B |
//!
//! The rows under one long client ID or group name are stored as one row (`packed.rs`).
//!
//! A snapshot is received into the inactive slot; a single write of `AppliedState` installs it.

#[cfg(test)]
use std::fs;
use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, Env, ErrorKind, LogLevel,
    Options, properties,
};

use crate::model::ids::NodeId;
use crate::storage::directory_sync;
use crate::storage::error::{StoreError, is_damage};

mod damage;
mod log;
mod manifest;
mod packed;
mod read_only;
mod state;

pub(crate) use log::LogBatch;
pub use log::LogDb;
use state::ShardMemory;
pub use state::StateDb;
pub(crate) use state::{Live, StateView};

/// The maximum number of shards; the rest of the key space is reserved for the node.
pub const SHARDS_MAX: u16 = 1024;

/// The subdirectory of the data directory that holds the log database.
pub(crate) const LOG_DIRECTORY: &str = "log";
/// The subdirectory of the data directory that holds the state database.
pub(crate) const STATE_DIRECTORY: &str = "state";

/// A key and its value.
type Item = (Box<[u8]>, Box<[u8]>);

/// Table files are synced in increments of this size, so that a log fsync does not wait for a whole
/// file.
const SYNCED_BYTES: u64 = 1 << 20;

/// Bloom filter bits per key, for 1% false positives.
const FILTER_BITS_PER_KEY: f64 = 10.0;
/// Threads that flush. The pool belongs to the process, and each database runs one flush at a time.
/// With a single thread, the state's flush would wait while the log's rate limiter sleeps.
const FLUSH_THREADS: i32 = 2;
/// Threads that compact: one for each database, and one for a manual compaction.
const COMPACTION_THREADS: i32 = 3;

/// Memory limits and file sizes of the databases.
#[derive(Clone, Copy, Debug)]
pub struct StorageSizes {
    /// Cache of table blocks, shared by both databases.
    pub block_cache_bytes: u64,
    /// Cached segments, bodies and retained messages of all shards.
    pub state_cache_bytes: u64,
    /// Size of each write buffer; a few full ones may be waiting to be flushed.
    pub write_buffer_bytes: usize,
    /// Memory for the newest log entries of all shards.
    pub log_tail_bytes: usize,
    /// Target size of the files that compaction writes.
    pub table_file_bytes: u64,
    /// Number of level-0 files of the log database that triggers a compaction.
    pub log_files_before_merge: i32,
}

/// Size of level 1 in files, beyond which files are compacted into the next level.
const FILES_OF_A_LEVEL: u64 = 4;
/// The range of the unsaved bytes at which a shard saves its state.
const SAVE_AFTER_BYTES_MIN: u64 = 256 << 10;
const SAVE_AFTER_BYTES_MAX: u64 = 8 << 20;
/// The range of the limit on pending log entries. The upper end is about what a fast network delivers during a
/// slow fsync.
const PENDING_LOG_BYTES_MIN: u32 = 16 << 20;
const PENDING_LOG_BYTES_MAX: u32 = 64 << 20;

impl StorageSizes {
    /// Returns the default budget with the given block cache size.
    ///
    /// - Write buffers of 16 MiB: flushes are rare, both databases together use less than 130 MiB,
    ///   and replaying the write-ahead log at startup takes less than a second.
    /// - Log tails of 16 MiB: a follower that lags by less, a second or two at full load, is served
    ///   from memory.
    /// - Files of 64 MiB: RocksDB's default.
    /// - 16 level-0 log files: most of their entries are purged by the time they are compacted, so
    ///   little is copied. More would delay compaction, and a read must check each file.
    #[must_use]
    pub fn new(block_cache_bytes: u64) -> Self {
        Self {
            block_cache_bytes,
            state_cache_bytes: 16 << 20,
            write_buffer_bytes: 16 << 20,
            log_tail_bytes: 16 << 20,
            table_file_bytes: 64 << 20,
            log_files_before_merge: 16,
        }
    }

    /// Returns this budget with another write buffer size, and files to match.
    ///
    /// Smaller buffers flush smaller files. Level 1 shrinks with them, or each compaction would
    /// rewrite much more than it adds. More log files accumulate before a compaction, so that their
    /// entries are still purged by then.
    #[must_use]
    pub(crate) fn with_write_buffer(self, bytes: u64) -> Self {
        let log_files = ((256_u64 << 20) / bytes.max(1)).clamp(16, 48);
        Self {
            write_buffer_bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
            table_file_bytes: bytes.saturating_mul(4).clamp(4 << 20, 64 << 20),
            log_files_before_merge: i32::try_from(log_files).unwrap_or(i32::MAX),
            ..self
        }
    }

    /// Returns the limit on entries that wait for the log's next write. That write copies them several times,
    /// so the limit follows the node's memory, as the log tails do.
    fn pending_log_bytes(self) -> u32 {
        u32::try_from(self.log_tail_bytes.saturating_mul(4))
            .unwrap_or(u32::MAX)
            .clamp(PENDING_LOG_BYTES_MIN, PENDING_LOG_BYTES_MAX)
    }

    /// Divides the memory for the state among the shards. Their unsaved changes may together take twice as
    /// much as the log tails, whose size follows the node's memory.
    fn per_shard(self, shards: u16) -> ShardMemory {
        let shards = u64::from(shards.max(1));
        let unsaved_bytes =
            u64::try_from(self.log_tail_bytes.saturating_mul(2)).unwrap_or(u64::MAX);
        ShardMemory {
            cache_bytes: self.state_cache_bytes / shards,
            save_after_bytes: (unsaved_bytes / shards)
                .clamp(SAVE_AFTER_BYTES_MIN, SAVE_AFTER_BYTES_MAX),
        }
    }
}

/// The node and cluster that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Name of the cluster, from the setting `cluster.name`.
    pub cluster: String,
    /// Id of the node, from the setting `node.id`.
    pub node: NodeId,
    /// Number of shards, from the setting `cluster.shards`.
    pub shards: u16,
}

/// Opens both databases of a node, creating them on first start.
///
/// # Errors
/// See [`StoreError`]. A corrupt log is rejected, whereas a torn final write is truncated.
pub fn open(
    data_dir: &Path,
    budget: StorageSizes,
    owner: &Owner,
) -> Result<(LogDb, StateDb), StoreError> {
    open_after(data_dir, budget, owner, |_, _| Ok(()))
}

/// Opens the databases that exist in read-only mode and passes them to `check`, and only then opens
/// both for writing, at which RocksDB replaces and deletes files.
pub(crate) fn open_after(
    data_dir: &Path,
    budget: StorageSizes,
    owner: &Owner,
    check: impl FnOnce(Option<&LogDb>, Option<&StateDb>) -> Result<(), StoreError>,
) -> Result<(LogDb, StateDb), StoreError> {
    let cache =
        Cache::new_lru_cache(usize::try_from(budget.block_cache_bytes).unwrap_or(usize::MAX));
    let mut env = Env::new().map_err(|source| open_error(data_dir, source))?;
    env.set_high_priority_background_threads(FLUSH_THREADS);
    env.set_low_priority_background_threads(COMPACTION_THREADS);
    let options = options(budget, &env, &filtered_blocks(&cache));
    let (log_path, state_path) = (data_dir.join(LOG_DIRECTORY), data_dir.join(STATE_DIRECTORY));
    check(
        LogDb::open_read_only(&log_path, &options, budget, owner)?.as_ref(),
        StateDb::open_read_only(&state_path, &options)?.as_ref(),
    )?;
    let log = LogDb::open(log_path, &options, budget, owner)?;
    let shard_memory = budget.per_shard(owner.shards);
    let level_bytes = FILES_OF_A_LEVEL.saturating_mul(budget.table_file_bytes);
    let state = StateDb::open(state_path, &options, shard_memory, level_bytes)?;
    Ok((log, state))
}

/// Returns the table format for point reads. The index and filter of a whole file would exceed a
/// shard of a small cache, and be read again for each row, so both are partitioned.
fn filtered_blocks(cache: &Cache) -> BlockBasedOptions {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    let is_block_based = false;
    blocks.set_bloom_filter(FILTER_BITS_PER_KEY, is_block_based);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_pin_top_level_index_and_filter(true);
    blocks
}

fn options(budget: StorageSizes, env: &Env, blocks: &BlockBasedOptions) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_env(env);
    options.set_block_based_table_factory(blocks);
    options.set_write_buffer_size(budget.write_buffer_bytes);
    options.set_max_write_buffer_number(3);
    options.set_bytes_per_sync(SYNCED_BYTES);
    options.set_target_file_size_base(budget.table_file_bytes);
    options.set_max_bytes_for_level_base(FILES_OF_A_LEVEL.saturating_mul(budget.table_file_bytes));
    options.set_compression_type(DBCompressionType::None);
    options.set_keep_log_file_num(3);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    super::open_files::limit_tables(&mut options);
    options
}

fn create_directory(path: &Path) -> Result<(), StoreError> {
    directory_sync::create_durably(path).map_err(|source| StoreError::Directory {
        path: path.to_owned(),
        source,
    })
}

fn open_error(path: &Path, source: rocksdb::Error) -> StoreError {
    // RocksDB has no error code for a held lock. These are the messages of its POSIX file system.
    let messages = [
        "IO error: While lock file",
        "IO error: lock hold by current process",
    ];
    let in_use = source.kind() == ErrorKind::IOError
        && messages
            .iter()
            .any(|start| source.as_ref().starts_with(start));
    let path = path.to_owned();
    if in_use {
        StoreError::InUse { path }
    } else if is_damage(&source) {
        let reason = source.into_string();
        StoreError::Damaged { path, reason }
    } else {
        StoreError::Open { path, source }
    }
}

/// Copies the files of an open database as killing the process now would leave them.
#[cfg(test)]
fn copy_files(db: &DB, from: &Path, to: &Path) {
    db.disable_file_deletions().unwrap();
    fs::create_dir_all(to).unwrap();
    // Copy the manifest first: every file that it lists exists by then, and is not deleted.
    for names_others in [true, false] {
        for item in fs::read_dir(from).unwrap() {
            let name = item.unwrap().file_name();
            let text = name.to_string_lossy();
            if (text == "CURRENT" || text.starts_with("MANIFEST")) != names_others {
                continue;
            }
            if let Err(error) = fs::copy(from.join(&name), to.join(&name)) {
                // The file was already being deleted.
                assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
            }
        }
    }
    db.enable_file_deletions().unwrap();
}

/// Compaction backlog and write stall state of a database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WritePressure {
    /// Estimated bytes that compaction must rewrite.
    pub(crate) pending_compaction_bytes: u64,
    /// Writes are slowed down.
    pub(crate) is_delayed: bool,
    /// Writes are stopped entirely.
    pub(crate) is_stopped: bool,
    /// Flushes and compactions that have failed since the start.
    pub(crate) background_errors: u64,
}

fn write_pressure(db: &DB) -> WritePressure {
    let property = |name: &properties::PropName| {
        let value = db.property_int_value(name);
        value.ok().flatten().unwrap_or(0)
    };
    WritePressure {
        pending_compaction_bytes: property(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
        is_delayed: property(properties::ACTUAL_DELAYED_WRITE_RATE) > 0,
        is_stopped: property(properties::IS_WRITE_STOPPED) > 0,
        background_errors: property(properties::BACKGROUND_ERRORS),
    }
}

fn size_property(db: &DB) -> u64 {
    let size = db.property_int_value(properties::TOTAL_SST_FILES_SIZE);
    size.ok().flatten().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_log_entries_follow_the_memory_within_bounds() {
        let in_mib = |tail_mib: usize| {
            let sizes = StorageSizes {
                log_tail_bytes: tail_mib << 20,
                ..StorageSizes::new(1 << 20)
            };
            sizes.pending_log_bytes() >> 20
        };
        assert_eq!([0, 4, 8, 16, 32].map(in_mib), [16, 16, 32, 64, 64]);
    }

    #[test]
    fn the_shards_of_a_node_share_the_memory_for_unsaved_changes() {
        let in_kib = |tail_mib: usize, shards| {
            let sizes = StorageSizes {
                log_tail_bytes: tail_mib << 20,
                ..StorageSizes::new(1 << 20)
            };
            sizes.per_shard(shards).save_after_bytes >> 10
        };
        assert_eq!([1, 4, 16].map(|it| in_kib(16, it)), [8192, 8192, 2048]);
        assert_eq!([1, 4, 256].map(|it| in_kib(4, it)), [8192, 2048, 256]);
    }
}
