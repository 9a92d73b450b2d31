//! Remembers that the state database was found damaged.
//!
//! Startup does not read queues, so it would not find the damage again, and the node would serve
//! until its next read failed. A marker file makes the next startup read everything.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::storage::directory_sync::sync_parent;
use crate::storage::error::is_damage;

const MARKER: &str = "VERIFY_AT_STARTUP";

/// The evidence of damage to one database.
pub(crate) struct Damage {
    marker: PathBuf,
    corruption: OnceLock<String>,
}

impl Damage {
    pub(super) fn of(directory: &Path) -> Self {
        Self {
            marker: directory.join(MARKER),
            corruption: OnceLock::new(),
        }
    }

    /// Records an error of RocksDB if it reports a corrupt or missing file.
    pub(super) fn observe(&self, error: &rocksdb::Error) {
        if is_damage(error) && self.corruption.set(error.to_string()).is_ok() {
            self.suspect();
        }
    }

    /// Records a failed read. Any error may come from a bad sector, which only a verification finds again.
    pub(super) fn observe_read(&self, error: &rocksdb::Error) {
        self.observe(error);
        if !self.is_suspected() {
            self.suspect();
        }
    }

    /// Returns the first corruption that this process has found.
    pub(crate) fn corruption(&self) -> Option<&str> {
        self.corruption.get().map(String::as_str)
    }

    /// Makes the next startup verify the state.
    pub(crate) fn suspect(&self) {
        if let Err(error) = fs::write(&self.marker, []).and_then(|()| sync_parent(&self.marker)) {
            let path = self.marker.display();
            tracing::warn!(%path, %error, "failed to mark the state for verification");
        }
    }

    /// Returns whether the state must be verified.
    pub(crate) fn is_suspected(&self) -> bool {
        self.marker.exists()
    }

    /// Records that the state of every shard was verified.
    pub(crate) fn dismiss(&self) {
        // If the marker stays, the next startup only takes longer.
        fs::remove_file(&self.marker).ok();
    }
}
