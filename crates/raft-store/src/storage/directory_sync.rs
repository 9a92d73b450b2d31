//! Makes directory entries durable.
//!
//! Syncing a file does not sync its name: after a creation or a rename, the directory that contains
//! the name must be synced as well (see fsync(2)).

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Syncs the directory that contains `path`, so that a creation or rename of `path` survives a
/// power failure. Blocks for one fsync.
///
/// Does nothing where a directory cannot be synced at all: on a file system without that operation,
/// and in a directory that the user may write but not read.
///
/// # Errors
/// The directory does not exist, or the sync failed.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    let directory = match File::open(parent.unwrap_or_else(|| Path::new("."))) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        opened => opened?,
    };
    directory.sync_all().or_else(|error| {
        let is_unsupported =
            [ErrorKind::InvalidInput, ErrorKind::Unsupported].contains(&error.kind());
        if is_unsupported { Ok(()) } else { Err(error) }
    })
}

/// Creates a directory and its missing ancestors, durably. Blocks for one fsync per level.
///
/// The name is synced even if the directory exists: the process that created it may have been
/// killed before its own sync.
///
/// # Errors
/// A directory cannot be created or synced.
pub fn create_durably(path: &Path) -> io::Result<()> {
    let is_missing = |ancestor: &&Path| *ancestor != Path::new("") && !ancestor.exists();
    let missing: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    [path].into_iter().chain(missing).try_for_each(sync_parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_ancestors_are_created_and_an_existing_directory_is_kept() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("a/b/c");
        create_durably(&path).unwrap();
        fs::write(path.join("file"), "kept").unwrap();
        create_durably(&path).unwrap();
        assert_eq!(fs::read_to_string(path.join("file")).unwrap(), "kept");
    }

    #[test]
    fn a_bare_file_name_is_in_the_working_directory() {
        sync_parent(Path::new("file")).unwrap();
    }

    #[test]
    fn a_missing_parent_is_an_error() {
        let scratch = tempfile::tempdir().unwrap();
        let error = sync_parent(&scratch.path().join("missing/file")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }
}
