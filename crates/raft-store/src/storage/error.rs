//! Errors of a node's storage and shards. Each variant calls for a different action by the operator
//! or the caller.

use std::io;
use std::path::PathBuf;

use rocksdb::ErrorKind;

use crate::model::ids::{NodeId, ShardId};
use crate::storage::config_error::ConfigError;
use crate::storage::entry::EntryError;

/// What to do about a data directory that has lost data.
const REPAIR: &str = "Do not modify or delete any file; if files were moved or deleted, put the \
    current ones back. Otherwise, check the disk (kernel log, SMART). If the node has peers, move \
    its data directory aside and start it with an empty one to resync from them. A single node has \
    the only copy: keep the directory, and restore a backup into an empty one. See \
    docs/operations/replace-a-disk.md#damaged-files";

/// Returns whether RocksDB reports a corrupt or missing file, as opposed to a failed system call.
pub(crate) fn is_damage(error: &rocksdb::Error) -> bool {
    // A missing file has no error code of its own in RocksDB's C interface.
    let is_missing = error.as_ref().starts_with("IO error: No such file");
    // An altered footer of a table can look like a feature of a later version.
    is_missing
        || matches!(
            error.kind(),
            ErrorKind::Corruption | ErrorKind::NotSupported
        )
}

/// The reason why the shards of this node failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Configuration(#[from] ConfigError),
    /// A blocking storage task panicked or was canceled.
    #[error("storage task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
    /// The data directory cannot be created or read.
    #[error("cannot access {path}: {source}; {}", directory_advice(.source))]
    Directory {
        /// The directory or file that cannot be accessed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process holds RocksDB's lock.
    #[error(
        "{path} is in use by another process: stop that process, or set a different node.data_dir"
    )]
    InUse {
        /// Directory of the database that is in use.
        path: PathBuf,
    },
    /// A file of a database is corrupt or missing.
    #[error("database {path} is damaged: {reason}. {REPAIR}")]
    Damaged {
        /// Directory of the damaged database.
        path: PathBuf,
        /// What is corrupt or missing.
        reason: String,
    },
    /// RocksDB failed to open a database for a reason other than its content.
    #[error(
        "cannot open database {path}: {source}. Check free space and the disk (kernel log, SMART), \
         and do not delete the data directory"
    )]
    Open {
        /// Directory of the database that cannot be opened.
        path: PathBuf,
        /// Error that RocksDB reported.
        source: rocksdb::Error,
    },
    /// The directory was created by another node or cluster.
    #[error(
        "{path} belongs to {found}, not to {expected}: check node.id, cluster.name and \
         node.data_dir"
    )]
    Foreign {
        /// Directory of the database that belongs to another node.
        path: PathBuf,
        /// Node and cluster that the database belongs to.
        found: String,
        /// Node and cluster that tried to open the database.
        expected: String,
    },
    /// `cluster.shards` was changed after the first start.
    #[error(
        "cluster.shards is {configured}, but {path} was created with {stored}: the number of \
         shards cannot change after the first start; set cluster.shards = {stored}"
    )]
    ShardCount {
        /// Directory of the database that was created with a different number of shards.
        path: PathBuf,
        /// The number of shards in the configuration.
        configured: u16,
        /// The number of shards recorded at the first start.
        stored: u32,
    },
    /// The write-ahead log has lost writes that were synced, and possibly acknowledged.
    #[error(
        "the Raft log is corrupt {damage}: acknowledged entries may be lost, so node {node} must \
         not vote with the log in {path}. {REPAIR}"
    )]
    CorruptLog {
        /// Directory of the database with the corrupt log.
        path: PathBuf,
        /// The evidence of the loss.
        damage: LogDamage,
        /// This node, which must not vote with the corrupt log.
        node: NodeId,
    },
    /// A stored record cannot be decoded.
    #[error("{path}: cannot decode {what} of shard {shard}: {source}. {REPAIR}")]
    Record {
        /// Directory of the database that holds the record.
        path: PathBuf,
        /// Kind of record, for example "vote" or "log entry".
        what: String,
        /// Shard that the record belongs to.
        shard: ShardId,
        /// Why the record cannot be decoded.
        source: EntryError,
    },
    /// The log has a gap, or ends before the last applied entry.
    #[error(
        "{path}: log entry {index} of shard {shard} was stored on this node but is missing, so the \
         node must not vote with this log. {REPAIR}"
    )]
    LostEntry {
        /// Directory of the database in which the inconsistency was found.
        path: PathBuf,
        /// Shard whose log lacks the entry.
        shard: ShardId,
        /// The first missing entry.
        index: u64,
    },
    /// The log was compacted, but the state that replaced the purged entries is missing.
    #[error(
        "{path}: the state of shard {shard} is missing or too old, and cannot be rebuilt because \
         the log is compacted up to entry {purged}. {REPAIR}"
    )]
    LostState {
        /// Directory of the database that lacks the state.
        path: PathBuf,
        /// Shard whose state is lost.
        shard: ShardId,
        /// The last purged entry.
        purged: u64,
    },
    /// A RocksDB read failed; the shard stops on this node.
    #[error(
        "cannot read {path}: {source}; shard {shard} is unavailable on this node. {}",
        if is_damage(.source) { REPAIR } else { "Check the disk (kernel log, SMART)" }
    )]
    Read {
        /// Directory of the database that could not be read.
        path: PathBuf,
        /// Shard that stops on this node.
        shard: ShardId,
        /// Error that RocksDB reported.
        source: rocksdb::Error,
    },
    /// The state tables cannot be decoded, or are inconsistent.
    #[error("{path}: invalid state in shard {shard}: {reason}. {REPAIR}")]
    State {
        /// Directory of the state database.
        path: PathBuf,
        /// Shard that the state belongs to.
        shard: ShardId,
        /// Description of the invalid state.
        reason: String,
    },
    /// A write or fsync failed. The node stops acknowledging and leaves the quorum.
    #[error(
        "cannot write {path}: {reason}; this node has stopped acknowledging writes. Check free \
         space and the disk (kernel log, SMART) before restarting; to replace the disk, see \
         docs/operations/replace-a-disk.md"
    )]
    Write {
        /// Directory of the database that could not be written.
        path: PathBuf,
        /// The error of the first failed write, from the operating system or RocksDB.
        reason: String,
    },
    /// A Raft group failed to start, or has stopped.
    #[error("shard {shard} stopped on this node: {reason}")]
    Raft {
        /// Shard whose Raft group is not running.
        shard: ShardId,
        /// Why the Raft group is not running.
        reason: String,
    },
}

impl StoreError {
    /// Returns whether the cause is the content of the data directory, so that a restart with the
    /// same directory fails again.
    #[must_use]
    pub fn concerns_data_dir(&self) -> bool {
        match self {
            Self::Foreign { .. }
            | Self::ShardCount { .. }
            | Self::Damaged { .. }
            | Self::CorruptLog { .. }
            | Self::Record { .. }
            | Self::LostEntry { .. }
            | Self::LostState { .. }
            | Self::State { .. } => true,
            Self::Read { source, .. } => is_damage(source),
            Self::Configuration(_)
            | Self::Task(_)
            | Self::Directory { .. }
            | Self::InUse { .. }
            | Self::Open { .. }
            | Self::Write { .. }
            | Self::Raft { .. } => false,
        }
    }
}

/// Evidence that a write-ahead log has lost synced writes. The text continues "is corrupt".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogDamage {
    /// A record is unreadable, and a later write follows in the same file.
    #[error("at {file}, byte {offset}, with intact records after it")]
    Record {
        /// The write-ahead log file.
        file: PathBuf,
        /// Offset of the record in bytes.
        offset: u64,
    },
    /// A file does not continue where the tables and the earlier files end.
    #[error("before {file}, which starts at sequence number {found} instead of {expected}")]
    Gap {
        /// The write-ahead log file after the gap.
        file: PathBuf,
        /// Sequence number of the first missing change.
        expected: u64,
        /// Sequence number of the first change in the file.
        found: u64,
    },
    /// The file that was last written to does not exist.
    #[error("(its write-ahead log, {number:06}.log or a later file, is missing)")]
    MissingFile {
        /// Lowest number that the file can have.
        number: u64,
    },
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error)
    }
}

/// The reason why a batch was not written, or why its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// This node cannot accept the batch now; nothing was appended. Send it to the leader, or retry
    /// here if there is none yet.
    #[error("not the leader")]
    NotLeader {
        /// The leader, if known. This may be the local node while it waits for a quorum.
        leader: Option<NodeId>,
    },
    /// The batch may have been committed, or may still be: resend the same batch.
    #[error("outcome unknown")]
    Unknown,
    /// This node's replica has stopped.
    #[error("the shard has stopped on this node")]
    Stopped,
}

fn directory_advice(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::StorageFull {
        "free some space or inodes (see `df` and `df -i`), or enlarge the disk"
    } else if error.kind() == io::ErrorKind::AlreadyExists {
        "the path must be a directory; if the path is a symbolic link, mount or create its target"
    } else {
        "the directory and its parent must be writable by the user that runs holdfast"
    }
}
