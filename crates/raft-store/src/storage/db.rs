//! The two databases of a node.
//!
//! **`log`**: the Raft logs, votes and purge marks of all shards. Every write is synced. Only the
//! log writer's thread writes. Keys are 11 bytes: `shard u16 BE | kind u8 | index u64 BE`.
//!
//! | shard | kind | index | value (`proto/raft.proto`) |
//! |---|---|---|---|
//! | n | 1 | 0 | `BallotVote`: the last vote of shard n |
//! | n | 2 | 0 | `LogId`: the last purged entry |
//! | n | 3 | index | `Entry` |
//! | 65535 | 0 | 0 | `Identity`: format, cluster, node, number of shards, history |
//!
//! **`state`**: the state tables of all shards, without a write-ahead log. One write carries the
//! changed keys of one shard together with how far it has applied. All is in one column family, so
//! a table flush makes a prefix of the writes durable: a crash finds a consistent older state, and
//! the log replays the rest. Keys are `shard u16 BE | kind u8 | …`:
//!
//! | kind | rest | value |
//! |---|---|---|
//! | 0 | | `AppliedState`: applied entry, membership, which slot is live |
//! | 1, 2 | the machine's key | the machine's value; slot A, slot B |
//!
//! A snapshot is received into the slot that is not live; one write of `AppliedState` installs it.

#[cfg(test)]
use std::fs;
use std::path::Path;

use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, ErrorKind, LogLevel, Options, properties,
};

use crate::model::ids::NodeId;
use crate::storage::directory_sync;
use crate::storage::error::StoreError;

mod log;
mod state;

pub(crate) use log::LogBatch;
pub use log::LogDb;
pub use state::StateDb;
pub(crate) use state::{Changes, Live, Moment};

/// Shards are numbered below this; the rest of the key space is the node's own.
pub const SHARDS_MAX: u16 = 1024;

/// A key and its value.
type Item = (Box<[u8]>, Box<[u8]>);

/// Of a table file that is being written, the disk gets so much at a time: what the log syncs
/// meanwhile does not wait for a whole file.
const SYNCED_BYTES: u64 = 1 << 20;

/// Memory that the databases may use, and the size of their files.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Cache of table blocks, shared by both databases.
    pub block_cache_bytes: u64,
    /// Each database fills write buffers of this size; a few are full and wait for their flush.
    pub write_buffer_bytes: usize,
    /// The newest entries of all shards' logs, in memory.
    pub log_tail_bytes: usize,
    /// Tables that are merged are cut into files of this size.
    pub table_file_bytes: u64,
    /// Flushed files of the log before they are merged.
    pub log_files_before_merge: i32,
}

/// Files of the first level that is merged, before some go to the next one.
const FILES_OF_A_LEVEL: u64 = 4;

impl Budget {
    /// Write buffers of 16 MiB: large enough that flushes are rare, small enough that both
    /// databases together take less than 130 MiB, and that the replay of the write-ahead log at a
    /// start takes less than a second. Tails of 16 MiB: a follower that lags no further, a second
    /// or two at full load, is served from memory. Files of 64 MiB: RocksDB's default.
    /// 16 files of the log: when they are merged, most of what they hold was purged, so that little is
    /// copied. More would delay that, and a read has to look into each file.
    #[must_use]
    pub fn new(block_cache_bytes: u64) -> Self {
        Self {
            block_cache_bytes,
            write_buffer_bytes: 16 << 20,
            log_tail_bytes: 16 << 20,
            table_file_bytes: 64 << 20,
            log_files_before_merge: 16,
        }
    }
}

/// Whose data it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// Name of the cluster, from the setting `cluster.name`.
    pub cluster: String,
    /// Number of the node, from the setting `node.id`.
    pub node: NodeId,
    /// Number of shards, from the setting `cluster.shards`.
    pub shards: u16,
}

/// Opens both databases of a node, making them at the first start.
///
/// # Errors
/// See [`StoreError`]; in particular a corrupt log is refused, while a torn end is cut.
pub fn open(
    data_dir: &Path,
    budget: Budget,
    owner: &Owner,
) -> Result<(LogDb, StateDb), StoreError> {
    let cache =
        Cache::new_lru_cache(usize::try_from(budget.block_cache_bytes).unwrap_or(usize::MAX));
    let options = options(budget, &cache);
    let log = LogDb::open(data_dir.join("log"), &options, budget, owner)?;
    let state = StateDb::open(data_dir.join("state"), &options)?;
    Ok((log, state))
}

fn options(budget: Budget, cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(budget.write_buffer_bytes);
    options.set_max_write_buffer_number(3);
    options.set_bytes_per_sync(SYNCED_BYTES);
    options.set_target_file_size_base(budget.table_file_bytes);
    options.set_max_bytes_for_level_base(FILES_OF_A_LEVEL.saturating_mul(budget.table_file_bytes));
    options.set_compression_type(DBCompressionType::None);
    options.set_keep_log_file_num(3);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options
}

fn make_folder(path: &Path) -> Result<(), StoreError> {
    directory_sync::create_durably(path).map_err(|source| StoreError::Directory {
        path: path.to_owned(),
        source,
    })
}

fn open_error(path: &Path, source: rocksdb::Error) -> StoreError {
    let in_use = source.kind() == ErrorKind::IOError && source.as_ref().contains("lock");
    let path = path.to_owned();
    if in_use {
        StoreError::InUse { path }
    } else {
        StoreError::Open { path, source }
    }
}

/// Copies the files of an open database as a kill at this moment would leave them.
#[cfg(test)]
fn copy_files(db: &DB, from: &Path, to: &Path) {
    db.disable_file_deletions().unwrap();
    fs::create_dir_all(to).unwrap();
    // First what names the others: all that it names is there by then, and stays.
    for names_others in [true, false] {
        for item in fs::read_dir(from).unwrap() {
            let name = item.unwrap().file_name();
            let text = name.to_string_lossy();
            if (text == "CURRENT" || text.starts_with("MANIFEST")) != names_others {
                continue;
            }
            if let Err(error) = fs::copy(from.join(&name), to.join(&name)) {
                // It was on its way out already.
                assert_eq!(error.kind(), std::io::ErrorKind::NotFound, "{error}");
            }
        }
    }
    db.enable_file_deletions().unwrap();
}

/// How a database copes with what is written to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WritePressure {
    /// Estimate of what it has to rewrite.
    pub(crate) pending_compaction_bytes: u64,
    /// Writes are slowed down.
    pub(crate) is_delayed: bool,
    /// Nothing can be written.
    pub(crate) is_stopped: bool,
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
    }
}

fn size_property(db: &DB) -> u64 {
    let size = db.property_int_value(properties::TOTAL_SST_FILES_SIZE);
    size.ok().flatten().unwrap_or(0)
}
