//! Detects changes to a set of files by polling their metadata.
//!
//! Symbolic links are followed, so replacing a link counts as a change: that is how Kubernetes
//! updates a mounted Secret.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time between two calls of [`FileWatch::poll`].
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A set of files, and the versions of them that were last seen.
#[derive(Debug)]
pub(crate) struct FileWatch {
    paths: Vec<PathBuf>,
    /// At the last change that `poll` reported.
    settled: Vec<Option<Version>>,
    /// At the last call of `poll`.
    polled: Vec<Option<Version>>,
    /// At the last change that either method reported.
    reported: Vec<Option<Version>>,
}

/// The status change time also covers a change of owner or mode, which can make a file readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    inode: (u64, u64),
    size_bytes: u64,
    changed: (i64, i64),
}

impl FileWatch {
    /// Starts from the files as they are now.
    pub(crate) fn new(paths: Vec<PathBuf>) -> Self {
        let now = versions(&paths);
        Self {
            paths,
            settled: now.clone(),
            polled: now.clone(),
            reported: now,
        }
    }

    /// Returns true once per change, when two consecutive polls see the same versions. A file that
    /// is being rewritten in place is thus not read while it is incomplete.
    pub(crate) fn poll(&mut self) -> bool {
        let now = versions(&self.paths);
        let has_settled = now == self.polled && now != self.settled;
        if has_settled {
            self.settled.clone_from(&now);
            self.reported.clone_from(&now);
        }
        self.polled = now;
        has_settled
    }

    /// Returns true once per change, immediately. [`poll`](Self::poll) still reports the change
    /// later.
    pub(crate) fn poll_without_settling(&mut self) -> bool {
        let now = versions(&self.paths);
        let has_changed = now != self.reported;
        self.reported = now;
        has_changed
    }
}

fn versions(paths: &[PathBuf]) -> Vec<Option<Version>> {
    paths.iter().map(|path| version(path)).collect()
}

fn version(path: &Path) -> Option<Version> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(Version {
        inode: (metadata.dev(), metadata.ino()),
        size_bytes: metadata.len(),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn three_polls(watch: &mut FileWatch) -> [bool; 3] {
        [watch.poll(), watch.poll(), watch.poll()]
    }

    #[test]
    fn a_change_is_reported_once_after_it_has_settled() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("passwd");
        fs::write(&file, "old").unwrap();
        let mut watch = FileWatch::new(vec![file.clone()]);
        assert_eq!(three_polls(&mut watch), [false; 3]);
        fs::write(&file, "").unwrap();
        assert!(!watch.poll());
        fs::write(&file, "complete").unwrap();
        assert_eq!(three_polls(&mut watch), [false, true, false]);
        fs::remove_file(&file).unwrap();
        assert!(watch.poll_without_settling());
        assert!(!watch.poll_without_settling());
        assert_eq!(three_polls(&mut watch), [false, true, false]);
    }

    #[test]
    fn a_replaced_link_is_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["a", "b"] {
            fs::write(path(name), name).unwrap();
        }
        symlink("a", path("current")).unwrap();
        let mut watch = FileWatch::new(vec![path("current")]);
        symlink("b", path("next")).unwrap();
        fs::rename(path("next"), path("current")).unwrap();
        assert_eq!(three_polls(&mut watch), [false, true, false]);
    }
}
