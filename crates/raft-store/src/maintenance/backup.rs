//! Backups: the state of all shards at one point in time, in one file.
//!
//! ```text
//! F.tar.zst
//!   manifest.json        source cluster and creation time
//!   shard-0/0000000000   parts of a snapshot (`proto/raft.proto`, SnapshotPart): head, chunks, end
//!   shard-0/0000000001
//!   …
//! ```
//!
//! Shards and parts are in order, so a backup is written and read sequentially, one part at a time.
//! Each chunk, each shard and the whole file have a checksum.
//!
//! **A backup is sensitive.** It is not encrypted, and contains message payloads and the password
//! hashes of cluster users. It does not contain the configuration file.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use crate::model::encoding::EncodingError;
use crate::model::ids::ShardId;
use crate::replica::consistent_view::ViewError;
use crate::replica::snapshot::incoming::{ReceptionError, SnapshotDamage};
use crate::storage::entry::EntryError;
use crate::storage::error::StoreError;

mod read;
mod write;

pub use read::{Contents, UnknownRows, read_backup_manifest, verify_backup, verify_backup_with};
pub(crate) use read::{read, read_head};

/// Version of the file layout. Incremented when an older broker could no longer read it.
const FORMAT: u32 = 1;
/// The first file in the archive.
const MANIFEST: &str = "manifest.json";

/// Describes the origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// `cluster.name` of the source cluster.
    pub cluster: String,
    /// `cluster.shards` of the source cluster, and of every cluster restored from the backup.
    pub shards: u16,
    /// The node that wrote it.
    pub node: u16,
    /// Creation time, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The members at that time, each with the address of its cluster port.
    pub members: BTreeMap<u16, String>,
}

/// The reason why a backup cannot be created, verified or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The disk of the data directory is too small for the backup.
    #[error(
        "the backup does not fit into the data directory: only {free} bytes are left; use a larger disk"
    )]
    NoSpace {
        /// The bytes that were still free.
        free: u64,
    },
    /// The node could not take a consistent view of all shards.
    #[error("{0}: try again, or take the backup from another node")]
    Unavailable(#[from] ViewError),
    /// A shard has not applied any entry on this node yet.
    #[error(
        "shard {0} has no data on this node yet: try again, or take the backup from another node"
    )]
    NoData(ShardId),
    /// The file cannot be written or read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The input is not a Zstandard stream.
    #[error("not a Holdfast backup: expected a .tar.zst file from `holdfast backup create`")]
    NotABackup,
    /// The backup failed verification.
    #[error("the backup is damaged: {0}; use another copy, or take a new backup")]
    Damaged(#[from] BackupDamage),
    /// The backup was written by a newer version.
    #[error(
        "the backup has format {0}, but this version supports formats up to {FORMAT}: use a newer \
         version of holdfast"
    )]
    NewerFormat(u32),
    /// The cluster that wrote the backup has a newer cluster version.
    #[error(
        "the backup was written by a later release: restore it with that release or a newer one"
    )]
    NewerRelease,
    /// A row cannot be decoded, although the cluster version is known.
    #[error("the backup is damaged: {0} rows are invalid; use another copy, or take a new backup")]
    InvalidRows(u64),
    /// The databases cannot be read or written.
    #[error("{0}")]
    Store(#[from] StoreError),
}

/// How a backup failed verification.
#[derive(Debug, thiserror::Error)]
pub enum BackupDamage {
    /// The archive contains no files.
    #[error("the archive is empty")]
    Empty,
    /// The compressed stream or the archive in it cannot be decoded.
    #[error("cannot unpack the archive: {0}")]
    Unpack(io::Error),
    /// The archive does not start with the manifest.
    #[error("the first file is {name}, expected {MANIFEST}")]
    ManifestMissing {
        /// The name of the first file.
        name: String,
    },
    /// The manifest cannot be parsed.
    #[error("invalid {MANIFEST}: {0}")]
    Manifest(serde_json::Error),
    /// A file in the archive is larger than any valid part.
    #[error("a file in the archive is too large ({bytes} bytes)")]
    PartTooLarge {
        /// The size of the file.
        bytes: u64,
    },
    /// A part cannot be decoded.
    #[error("cannot decode {name}: {source}")]
    PartInvalid {
        /// The name of the file in the archive.
        name: String,
        /// Why it cannot be decoded.
        source: prost::DecodeError,
    },
    /// A part has no content.
    #[error("{name} is empty")]
    PartEmpty {
        /// The name of the file in the archive.
        name: String,
    },
    /// A part is not the next one in the sequence.
    #[error("{name} is out of order")]
    PartOutOfOrder {
        /// The name of the file in the archive.
        name: String,
    },
    /// The archive ends before the last shard is complete.
    #[error("the archive is truncated")]
    Truncated,
    /// The archive has a shard that the node being restored does not have.
    #[error("unexpected shard {0}")]
    UnexpectedShard(ShardId),
    /// The header of a shard cannot be decoded.
    #[error("invalid shard header: {0}")]
    Head(EntryError),
    /// A key or value cannot be decoded.
    #[error("invalid row, unless a later release wrote it: {0}")]
    Row(EncodingError),
    /// The chunks of a shard failed verification.
    #[error("{0}")]
    Snapshot(SnapshotDamage),
    /// A shard cannot be loaded from its parts.
    #[error("{0}")]
    Reception(ReceptionError),
}

impl From<ReceptionError> for BackupError {
    fn from(error: ReceptionError) -> Self {
        match error {
            ReceptionError::Store(error) => Self::Store(error),
            ReceptionError::NoSpace { free, .. } => Self::NoSpace { free },
            ReceptionError::Damaged(damage) => BackupDamage::Snapshot(damage).into(),
            ReceptionError::Busy
            | ReceptionError::Stopped
            | ReceptionError::Malformed(_)
            | ReceptionError::Ended(_) => BackupDamage::Reception(error).into(),
        }
    }
}
