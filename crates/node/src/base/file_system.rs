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
    /// Returns the smallest size and the least free space among the volumes of a data directory. An operator
    /// may have moved one of its databases to another volume.
    ///
    /// # Errors
    /// The directory is missing or inaccessible.
    pub(crate) fn of_data_dir(data_dir: &Path) -> io::Result<Self> {
        // A database that does not exist yet will be on the volume of the directory.
        let of_database = |name| Self::of(&data_dir.join(name)).or_else(|_| Self::of(data_dir));
        let (log, state) = (of_database("log")?, of_database("state")?);
        Ok(Self {
            total: log.total.min(state.total),
            free: log.free.min(state.free),
        })
    }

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
