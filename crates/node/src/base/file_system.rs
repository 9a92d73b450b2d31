//! The size and free space of the file system that holds a directory.

use std::io;
use std::path::Path;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileSystem {
    pub(crate) total: u64,
    /// What this process may still use.
    pub(crate) free: u64,
}

impl FileSystem {
    /// Queries the file system of an existing directory.
    ///
    /// # Errors
    /// The directory is missing or inaccessible.
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(directory)?;
        Ok(Self {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }
}
