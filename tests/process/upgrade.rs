//! Upgrades from earlier releases.

mod earlier_releases;
mod finalize;
mod migration;
mod rolling_groups;
mod rolling_retained;
pub(crate) mod rolling_upgrade;
mod unsupported;

use std::path::{Path, PathBuf};

/// Returns a file of `tests/fixtures`, whose README describes the contents.
pub(crate) fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../fixtures")
        .join(path)
}
