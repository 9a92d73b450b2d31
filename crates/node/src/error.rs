//! Errors that prevent a node from starting or stop it early. The exit code shows a supervisor
//! whether a restart can help.

use std::error::Error;
use std::path::{Path, PathBuf};

use raft_store::StoreError;
use rustix::io::Errno;

use crate::base::data_dir::DataDirError;
use crate::config::{ConfigError, Entry};

/// Exit code for a failure that may be temporary, such as a full disk or a dead child process.
const FAILED: u8 = 1;
/// Exit code for a usage or configuration error, which a restart does not fix.
const USAGE: u8 = 2;

/// The reason why a credentials file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CredentialsError {
    /// The file cannot be read.
    #[error("{}cannot read {}: {source}", key_prefix(.key), .path.display())]
    Unreadable {
        /// The configuration key that names the file.
        key: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A line of the file is invalid.
    #[error("{}{}:{line}: {problem}", key_prefix(.key), .path.display())]
    Line {
        /// The configuration key that names the file.
        key: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// The problem, and what is expected instead.
        problem: String,
    },
    /// The file as a whole is invalid.
    #[error("{}{}: {problem}", key_prefix(.key), .path.display())]
    Content {
        /// The configuration key that names the file.
        key: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The problem, and what is expected instead.
        problem: String,
    },
}

/// Formats the configuration key that starts a message. The key is empty for a file that was
/// specified on the command line.
fn key_prefix(key: &str) -> String {
    if key.is_empty() {
        String::new()
    } else {
        format!("{key}: ")
    }
}

/// An error that makes the process exit with a non-zero code.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory is corrupt or belongs to another node.
    #[error("{0}")]
    InvalidDataDir(String),
    /// The cluster's shard count differs from the one that this new data directory was created
    /// with.
    #[error("the cluster has cluster.shards = {0}")]
    OtherShards(u16),
    /// A credentials file is invalid.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// A socket cannot be bound. Change the address, stop the process that uses it, or wait until
    /// the network is configured.
    #[error("{}{key} = \"{address}\": cannot listen on this address: {source}", prefix(.place))]
    Bind {
        /// Where the address was configured, if known.
        place: Option<String>,
        /// The key that names the address, such as `listener.0.bind`.
        key: String,
        /// The address to listen on.
        address: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A file named in the configuration is missing or invalid.
    #[error("{}{key} = {path:?}: {problem}", prefix(.place))]
    File {
        /// Where the path was configured, if known.
        place: Option<String>,
        /// The key that names the file, such as `listener.0.cert`.
        key: String,
        /// Path of the file.
        path: PathBuf,
        /// Why the file cannot be used.
        problem: String,
    },
    /// A command cannot be executed as specified.
    #[error("{0}")]
    Usage(String),
    /// An operation failed for another reason.
    #[error("{what}: {source}")]
    Failed {
        /// The operation that failed, in terms that an operator knows.
        what: String,
        /// The underlying cause of the failure.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl StartError {
    /// Creates the error for a failure of the operation `what`.
    pub(crate) fn failed(
        what: impl Into<String>,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Self {
        Self::Failed {
            what: what.into(),
            source: source.into(),
        }
    }

    /// Converts a failure of the Raft log or the state database.
    pub(crate) fn storage(error: StoreError) -> Self {
        match error.concerns_data_dir() {
            true => Self::InvalidDataDir(error.to_string()),
            false => Self::failed("storage", error),
        }
    }

    /// Returns whether the data directory is unusable as it is. A restart does not help, and the
    /// cluster continues without this node.
    pub(crate) fn concerns_data_dir(&self) -> bool {
        matches!(self, Self::InvalidDataDir(_))
    }

    /// Creates the error for a socket that cannot be bound.
    pub(crate) fn bind(
        key: impl Into<String>,
        address: impl ToString,
        source: std::io::Error,
    ) -> Self {
        Self::Bind {
            place: None,
            key: key.into(),
            address: address.to_string(),
            source,
        }
    }

    /// Creates the error for a missing or invalid file.
    pub(crate) fn file(key: impl Into<String>, path: &Path, problem: impl ToString) -> Self {
        Self::File {
            place: None,
            key: key.into(),
            path: path.to_owned(),
            problem: problem.to_string(),
        }
    }

    /// Adds the origin of the offending key: a file and line, a variable or a flag.
    #[must_use]
    pub(crate) fn located(self, entries: &[Entry]) -> Self {
        match self {
            Self::Bind {
                key,
                address,
                source,
                ..
            } => {
                let place = origin_of(&key, entries);
                Self::Bind {
                    place,
                    key,
                    address,
                    source,
                }
            }
            Self::File {
                key, path, problem, ..
            } => {
                let place = origin_of(&key, entries);
                Self::File {
                    place,
                    key,
                    path,
                    problem,
                }
            }
            Self::Config(_)
            | Self::Credentials(_)
            | Self::DataDir(_)
            | Self::InvalidDataDir(_)
            | Self::OtherShards(_)
            | Self::Usage(_)
            | Self::Failed { .. } => self,
        }
    }

    /// Returns the exit code: 1 if the failure may be temporary, 2 if the command line,
    /// configuration or data directory must be corrected first, 3 if the node is unreachable, and 4
    /// if it has no quorum.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Bind { source, .. } if may_appear_later(source) => FAILED,
            Self::Config(_)
            | Self::Credentials(_)
            | Self::Bind { .. }
            | Self::File { .. }
            | Self::OtherShards(_)
            | Self::Usage(_) => USAGE,
            Self::DataDir(error) if error.is_permanent() => USAGE,
            Self::DataDir(_) | Self::InvalidDataDir(_) | Self::Failed { .. } => FAILED,
        }
    }
}

/// Returns whether `bind` failed because the host does not have the address or its interface. After
/// a boot, DHCP, a VPN or IPv6 duplicate address detection may still provide them.
fn may_appear_later(error: &std::io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::ADDRNOTAVAIL | Errno::NODEV)
    )
}

fn origin_of(key: &str, entries: &[Entry]) -> Option<String> {
    let entry = entries.iter().find(|entry| entry.full_key() == key)?;
    Some(entry.origin.to_string())
}

/// Returns `LOCATION: `, or an empty string if the location is unknown.
fn prefix(place: &Option<String>) -> String {
    place
        .as_ref()
        .map(|place| format!("{place}: "))
        .unwrap_or_default()
}
