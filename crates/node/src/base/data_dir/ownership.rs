//! File ownership in the data directory: explains permission errors, and restores the owner after
//! root has written to it.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

/// The depth to check: the directory, its entries, and the files of its databases.
const LEVELS: usize = 3;

/// Returns a suffix for an error message with the current user, the owner, and the command that
/// fixes the ownership. It is empty if no file belongs to another user.
pub(crate) fn hint(directory: &Path) -> String {
    let user = rustix::process::geteuid().as_raw();
    let group = rustix::process::getegid().as_raw();
    hint_for(user, group, directory)
}

fn hint_for(user: u32, group: u32, directory: &Path) -> String {
    // A missing directory may have failed to be created in a parent that another user owns.
    let existing = directory.ancestors().find(|path| path.exists());
    let Some(existing) = existing else {
        return String::new();
    };
    let exists = existing == directory;
    let levels = if exists { LEVELS } else { 1 };
    let Some((foreign, owner)) = first_foreign(existing, user, levels) else {
        return String::new();
    };
    let (foreign, directory) = (foreign.display(), directory.display());
    let remedy = if exists {
        format!("chown -R {user}:{group} {directory}")
    } else {
        format!("install -d -o {user} -g {group} {directory}")
    };
    format!(
        "; this process runs as user {user}, and {foreign} belongs to user {owner}: run `{remedy}` as root (on the \
         host, if the directory is mounted into a container)"
    )
}

/// Returns the first path that another user owns, breadth first, and its owner.
fn first_foreign(top: &Path, user: u32, levels: usize) -> Option<(PathBuf, u32)> {
    let mut level = vec![top.to_owned()];
    for _ in 0..levels {
        let mut owners = level.iter().filter_map(|path| {
            let owner = fs::symlink_metadata(path).ok()?.uid();
            (owner != user).then(|| (path.clone(), owner))
        });
        if let Some(found) = owners.next() {
            return Some(found);
        }
        level = children(&level);
    }
    None
}

/// Changes the owner of the files that root has created to the owner of `directory`.
pub(super) fn return_to_owner(directory: &Path) {
    let Ok(metadata) = fs::metadata(directory) else {
        return;
    };
    let mut level = vec![directory.to_owned()];
    for _ in 0..LEVELS {
        for path in &level {
            let is_foreign =
                fs::symlink_metadata(path).is_ok_and(|file| file.uid() != metadata.uid());
            if is_foreign
                && let Err(error) = lchown(path, Some(metadata.uid()), Some(metadata.gid()))
            {
                // If the node cannot use the file, it reports the fix at startup.
                tracing::warn!(path = %path.display(), %error, "failed to change the file's owner to that of the data directory");
            }
        }
        level = children(&level);
    }
}

/// Returns the entries of these directories.
fn children(level: &[PathBuf]) -> Vec<PathBuf> {
    let entries = level
        .iter()
        .flat_map(|path| fs::read_dir(path).into_iter().flatten());
    entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_names_both_users_and_the_command() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().join("data");
        let own = rustix::process::geteuid().as_raw();
        let other = (own + 1, 7);
        let missing = hint_for(other.0, other.1, &directory);
        let install = format!("`install -d -o {} -g 7 {}`", own + 1, directory.display());
        assert!(missing.contains(&install), "{missing}");
        fs::create_dir_all(directory.join("log")).unwrap();
        let foreign = hint_for(other.0, other.1, &directory);
        let expected = format!(
            "; this process runs as user {}, and {} belongs to user {own}: run `chown -R {}:7 {}`",
            own + 1,
            directory.display(),
            own + 1,
            directory.display()
        );
        assert!(foreign.starts_with(&expected), "{foreign}");
        assert_eq!(hint_for(own, 7, &directory), "");
    }
}
