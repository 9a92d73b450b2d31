//! What can go wrong with a node's storage and shards. Each variant is a decision that someone must
//! take.

use std::io;
use std::path::PathBuf;

use crate::model::ids::{NodeId, ShardId};
use crate::storage::entry::EntryError;

/// Why the shards of this node do not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The configuration makes no sense.
    #[error("configuration: {0}")]
    Configuration(String),
    /// The data folder cannot be made or read.
    #[error("cannot use {path}: {source}; the folder and its parent must be writable by this user")]
    Directory {
        /// The folder or file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// RocksDB's own lock is held.
    #[error(
        "{path} is in use by another process: stop that one, or give this node another data_dir"
    )]
    InUse {
        /// Folder of the database that is in use.
        path: PathBuf,
    },
    /// RocksDB does not open.
    #[error("cannot open {path}: {source}")]
    Open {
        /// Folder of the database that does not open.
        path: PathBuf,
        /// Error that RocksDB reported.
        source: rocksdb::Error,
    },
    /// The folder was made by another node or cluster.
    #[error(
        "{path} belongs to {found}, not to {expected}: check node.id, cluster.name and data_dir"
    )]
    Foreign {
        /// Folder of the database that belongs to another node.
        path: PathBuf,
        /// Node and cluster that the database belongs to.
        found: String,
        /// Node and cluster that tried to open the database.
        expected: String,
    },
    /// `cluster.shards` was changed after the first start.
    #[error(
        "cluster.shards is {configured}, but {path} was made with {stored}: it is fixed at the first start"
    )]
    ShardCount {
        /// Folder of the database that was made with another number of shards.
        path: PathBuf,
        /// What the configuration says.
        configured: u16,
        /// What the first start said.
        stored: u32,
    },
    /// The write-ahead log lacks writes that were once on disk: acknowledged entries are gone.
    #[error(
        "the Raft log is corrupt {damage}: acknowledged entries may be \
         lost, so node {node} must not vote with it. Keep {path} as it is. If the node has peers, set that aside and \
         start it with an empty data folder: it gets its data from them"
    )]
    CorruptLog {
        /// Folder of the database with the corrupt log.
        path: PathBuf,
        /// The evidence of the loss.
        damage: LogDamage,
        /// This node, which must not vote with the corrupt log.
        node: NodeId,
    },
    /// A record cannot be read back.
    #[error(
        "{path}: {what} of shard {shard}: {source}. Check the disk, and keep the folder. If the node has peers, it can \
         start with an empty one and get its data from them"
    )]
    Record {
        /// Folder of the database that holds the record.
        path: PathBuf,
        /// Kind of record, for example "vote" or "log entry".
        what: String,
        /// Shard that the record belongs to.
        shard: ShardId,
        /// What is wrong with it.
        source: EntryError,
    },
    /// The log has a hole, or is shorter than what was applied from it.
    #[error(
        "{path}: shard {shard} lacks log entry {index}, which this node once had: it must not vote with this log. \
         Put back its whole data folder; if the node has peers, it can also start with an empty one and get its data from \
         them"
    )]
    LostEntry {
        /// Folder of the database that lacks the entry.
        path: PathBuf,
        /// Shard whose log lacks the entry.
        shard: ShardId,
        /// The first missing entry.
        index: u64,
    },
    /// The log was cut off behind a state that is no longer there.
    #[error(
        "{path}: the state of shard {shard} is gone or too old: its log begins after entry {purged}, and what is \
         before that can come only from other nodes. Put back its whole data folder; if the node has peers, it can also start \
         with an empty one and get its data from them"
    )]
    LostState {
        /// Folder of the database that lacks the state.
        path: PathBuf,
        /// Shard whose state is lost.
        shard: ShardId,
        /// The last entry that was cut off.
        purged: u64,
    },
    /// RocksDB could not read; the shard stops on this node.
    #[error("cannot read {path}: {source}; shard {shard} stops on this node")]
    Read {
        /// Folder of the database that could not be read.
        path: PathBuf,
        /// Shard that stops on this node.
        shard: ShardId,
        /// Error that RocksDB reported.
        source: rocksdb::Error,
    },
    /// The state tables are not what this version wrote.
    #[error("{path}: state of shard {shard}: {reason}")]
    State {
        /// Folder of the state database.
        path: PathBuf,
        /// Shard that the state belongs to.
        shard: ShardId,
        /// What is wrong with the state.
        reason: String,
    },
    /// A write or fsync failed. Nothing is acknowledged any more: the node leaves the quorum.
    #[error(
        "cannot write {path}: {reason}; nothing is acknowledged any more. Replace the disk, see docs/operations/replace-a-disk.md"
    )]
    Write {
        /// Folder of the database that could not be written.
        path: PathBuf,
        /// What the system or RocksDB said, at the first failure.
        reason: String,
    },
    /// A Raft group does not start or has stopped.
    #[error("shard {shard} stopped on this node: {reason}")]
    Raft {
        /// Shard whose Raft group does not run.
        shard: ShardId,
        /// Why the Raft group does not run.
        reason: String,
    },
}

impl StoreError {
    /// Whether it is about what is in the data folder: the same folder fails again.
    #[must_use]
    pub fn concerns_data_dir(&self) -> bool {
        match self {
            Self::Foreign { .. }
            | Self::ShardCount { .. }
            | Self::CorruptLog { .. }
            | Self::Record { .. }
            | Self::LostEntry { .. }
            | Self::LostState { .. }
            | Self::State { .. } => true,
            Self::Open { source, .. } | Self::Read { source, .. } => {
                source.kind() == rocksdb::ErrorKind::Corruption
            }
            Self::Configuration(_)
            | Self::Directory { .. }
            | Self::InUse { .. }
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

/// Why a batch was not written, or not known to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// This node cannot take it now; nothing was appended. Send it to the leader, or retry here
    /// when there is none yet.
    #[error("not the leader")]
    NotLeader {
        /// Who is, if this node knows. May be this node itself, when it waits for its quorum.
        leader: Option<NodeId>,
    },
    /// It may have been committed or may still be: resend the same batch.
    #[error("outcome unknown")]
    Unknown,
    /// This node's replica has stopped.
    #[error("the shard has stopped on this node")]
    Stopped,
}
