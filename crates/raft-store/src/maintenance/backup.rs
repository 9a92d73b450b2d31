//! A backup: the state of all shards as of one moment, in one file.
//!
//! ```text
//! F.tar.zst
//!   manifest.json        whose data it is, and when they were read
//!   shard-0/0000000000   parts of a snapshot (`proto/raft.proto`, SnapshotPart): head, chunks, end
//!   shard-0/0000000001
//!   …
//! ```
//! Shards and parts are in order, so a file is written and read from front to back, a part at a time.
//! Each chunk, each shard and the whole file have a checksum. It has no configuration, but it
//! has the password hashes of the cluster's users.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use crate::replica::snapshot::incoming::ReceptionError;
use crate::storage::error::StoreError;

mod read;
mod write;

pub use read::{Contents, read_backup_manifest, verify_backup};
pub(crate) use read::{read, read_head};

/// Version of the file's layout. Raised when an older broker could not read it any more.
const FORMAT: u32 = 1;
/// The first file in it.
const MANIFEST: &str = "manifest.json";

/// Whose data a backup has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u32,
    /// `cluster.name` of the cluster that it was made of.
    pub cluster: String,
    /// `cluster.shards` of that cluster, and of every one that is made of the backup.
    pub shards: u16,
    /// The node that wrote it.
    pub node: u16,
    /// When, in seconds since 1970.
    pub created_unix_s: u64,
    /// The members then, each with the address of its cluster port.
    pub members: BTreeMap<u16, String>,
}

/// Why a backup was not made, or is none.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There was no moment at which the node had all that the shards owe each other.
    #[error("{0}: try again, or ask another node")]
    Late(String),
    /// The file cannot be written or read.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// It is not what was written.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// A newer version has written it.
    #[error("the backup has format {0}, this version reads up to {FORMAT}: use a newer holdfast")]
    NewerFormat(u32),
    /// The databases cannot be read or written.
    #[error("{0}")]
    Store(#[from] StoreError),
}

impl From<ReceptionError> for BackupError {
    fn from(error: ReceptionError) -> Self {
        match error {
            ReceptionError::Store(error) => Self::Store(error),
            ReceptionError::Damaged(reason) => Self::Damaged(reason),
            ReceptionError::Busy
            | ReceptionError::Stopped
            | ReceptionError::Malformed(_)
            | ReceptionError::Ended(_) => Self::Damaged(error.to_string()),
        }
    }
}
