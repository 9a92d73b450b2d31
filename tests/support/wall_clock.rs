//! A wall clock for broker processes that a test can set. Their monotonic clocks are unaffected.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use tempfile::TempDir;

use crate::shim::shared_library;

/// The wall clock of the processes that have its [`WallClock::variables`].
#[derive(Debug)]
pub struct WallClock {
    directory: TempDir,
    library: PathBuf,
    offset: File,
}

impl WallClock {
    /// Returns a clock that is `offset_s` seconds ahead of the host's.
    ///
    /// # Panics
    /// When the shim can't be compiled.
    #[must_use]
    pub fn new(offset_s: i64) -> Self {
        let (directory, library) = shared_library(include_str!("wall_clock_shim.c"));
        let offset = File::create(directory.path().join("offset")).expect("it is writable");
        let clock = Self {
            directory,
            library,
            offset,
        };
        clock.set(offset_s);
        clock
    }

    /// Steps the clock to `offset_s` seconds ahead of the host's.
    ///
    /// # Panics
    /// When its file can't be written.
    pub fn set(&self, offset_s: i64) {
        let written = self.offset.write_all_at(&offset_s.to_ne_bytes(), 0);
        written.expect("it is writable");
    }

    /// The environment variables that make a process use this clock, as shell assignments.
    #[must_use]
    pub fn variables(&self) -> String {
        let offset = self.directory.path().join("offset");
        let (library, offset) = (self.library.display(), offset.display());
        format!("LD_PRELOAD='{library}' HOLDFAST_SHIM_CLOCK='{offset}'")
    }
}
