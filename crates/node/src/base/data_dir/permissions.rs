//! Keeps the data directory private: it contains messages and password hashes.

use std::fs::{self, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::Mode;

use super::DATABASES;

/// The permissions of the owner.
const OWNER: u32 = 0o700;
/// The permission of the group to open a file whose name it knows.
const GROUP_SEARCH: u32 = 0o010;

/// Makes every file and directory that this process creates from now on accessible only to its
/// owner. RocksDB has no option for the mode of its files, so this sets the umask.
pub(crate) fn keep_new_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Removes the permissions of other users from `directory`, its files and its databases. If it
/// contains one of the Unix `sockets`, a group that can reach the socket still can.
pub(super) fn make_private(directory: &Path, sockets: &[&Path]) {
    let has_socket = sockets.iter().any(|socket| contains(directory, socket));
    let kept = if has_socket {
        OWNER | GROUP_SEARCH
    } else {
        OWNER
    };
    restrict_with_files(directory, kept);
    for database in DATABASES {
        restrict_with_files(&directory.join(database), OWNER);
    }
}

/// Returns whether `file`, which need not exist, is below `directory`.
fn contains(directory: &Path, file: &Path) -> bool {
    let file = std::path::absolute(file).unwrap_or_default();
    let parent = file.parent().and_then(|parent| parent.canonicalize().ok());
    let resolved = parent.zip(directory.canonicalize().ok());
    resolved.is_some_and(|(parent, directory)| parent.starts_with(directory))
}

/// Limits a directory to the permissions `kept`, and its regular files to those of the owner. The
/// directory may be a symbolic link to another disk; links inside it are not followed.
fn restrict_with_files(directory: &Path, kept: u32) {
    if let Ok(metadata) = fs::metadata(directory) {
        restrict(directory, &metadata, kept);
    }
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if let Ok(metadata) = entry.metadata()
            && metadata.is_file()
        {
            restrict(&entry.path(), &metadata, OWNER);
        }
    }
}

/// Skips a path that another user owns, such as the root of a volume that Kubernetes shares through
/// `fsGroup`.
fn restrict(path: &Path, metadata: &Metadata, kept: u32) {
    let mode = metadata.mode() & 0o777;
    if mode & !kept == 0 || metadata.uid() != rustix::process::geteuid().as_raw() {
        return;
    }
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(mode & kept)) {
        // Some file systems have no modes.
        tracing::warn!(path = %path.display(), %error, "cannot restrict access to the data directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_socket_in_the_directory_stays_as_reachable_as_it_was() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        let (inside, outside) = (directory.join("mqtt"), directory.with_file_name("mqtt"));
        for (before, socket, after) in [
            (0o755, &inside, 0o710),
            (0o700, &inside, 0o700),
            (0o755, &outside, 0o700),
        ] {
            set_mode(directory, before);
            make_private(directory, &[socket.as_path()]);
            assert_eq!(mode(directory), after, "{before:o} {socket:?}");
        }
    }

    #[test]
    fn only_the_link_to_a_database_is_followed() {
        let (scratch, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (database, other) = (disk.path().join("log"), disk.path().join("other"));
        fs::create_dir(&database).unwrap();
        fs::write(&other, "").unwrap();
        set_mode(&database, 0o755);
        set_mode(&other, 0o644);
        std::os::unix::fs::symlink(&database, scratch.path().join("log")).unwrap();
        std::os::unix::fs::symlink(&other, scratch.path().join("other")).unwrap();
        make_private(scratch.path(), &[]);
        assert_eq!((mode(&database), mode(&other)), (0o700, 0o644));
    }

    #[test]
    fn the_databases_are_private_in_a_volume_of_another_user() {
        let scratch = tempfile::tempdir().unwrap();
        let (volume, database) = (scratch.path(), scratch.path().join("state"));
        fs::create_dir(&database).unwrap();
        set_mode(&database, 0o775);
        set_mode(volume, 0o775);
        // Only root may give a directory away.
        let other = rustix::process::geteuid().as_raw() + 1;
        if std::os::unix::fs::chown(volume, Some(other), None).is_ok() {
            make_private(volume, &[]);
            assert_eq!((mode(volume), mode(&database)), (0o775, 0o700));
        }
    }
}
