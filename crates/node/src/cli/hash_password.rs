//! `holdfast hash-password`: creates an entry for a password file.

use std::fs::{self, OpenOptions};
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use raft_store::storage::directory_sync::sync_parent;
use serde::Serialize;

use super::output::{OutputFormat, print_exact, print_json};
use super::{CliError, Failure, UsageError};
use crate::access;
use crate::access::ScramUser;
use crate::base::text_file;

/// A new file is readable only by its owner.
const NEW_FILE_MODE: u32 = 0o600;

/// Arguments of `holdfast hash-password`.
#[derive(Debug, Args)]
#[command(after_help = super::example("holdfast hash-password --user alice --append /etc/holdfast/passwd"))]
pub(super) struct HashPasswordArguments {
    /// Create an entry for `auth.scram_file` (SCRAM-SHA-256) instead of `auth.password_file`.
    #[arg(long)]
    scram: bool,
    /// Username of the entry; if omitted, only the hash is printed.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Write the entry to this file instead of printing it, replacing the user's existing entry.
    #[arg(long, value_name = "FILE", requires = "user")]
    append: Option<PathBuf>,
}

/// The `--json` output of `holdfast hash-password`.
#[derive(Serialize)]
struct Entry<'a> {
    line: &'a str,
}

/// Runs `holdfast hash-password`.
///
/// # Errors
/// The password is empty, the username is invalid, or the file cannot be written.
pub(super) fn hash_password(
    arguments: &HashPasswordArguments,
    format: OutputFormat,
) -> Result<(), CliError> {
    let user = arguments.user.as_deref();
    if let Some(name) = user.filter(|user| !is_valid_name(user)) {
        let name = name.to_owned();
        return Err(UsageError::InvalidUserName { name }.into());
    }
    let password = password()?;
    let hash = if arguments.scram {
        ScramUser::from_password(&password).to_string()
    } else {
        access::hash_password(&password).map_err(Failure::PasswordHash)?
    };
    let line = user.map_or_else(|| hash.clone(), |user| format!("{user}:{hash}"));
    if let (Some(path), Some(user)) = (&arguments.append, user) {
        return update_file(path, user, &line).map_err(|error| CliError::write(path, error));
    }
    match format {
        OutputFormat::Text => print_exact(&line),
        OutputFormat::Json => print_json(&Entry { line: &line }),
    }
    Ok(())
}

/// Prompts for a password on a terminal, or reads the first line of standard input. A password is
/// never an argument, which would expose it in the process list and the shell history.
///
/// # Errors
/// The password is empty or cannot be read.
pub(super) fn password() -> Result<String, CliError> {
    let password = read_password().map_err(|error| CliError::io("read", "the password", error))?;
    if password.is_empty() {
        return Err(UsageError::EmptyPassword.into());
    }
    Ok(password)
}

fn read_password() -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password("Password: ");
    }
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    // Some shells prepend a byte order mark, which is not part of the password.
    let text = text_file::decode(&line)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn is_valid_name(user: &str) -> bool {
    !user.is_empty()
        && user == text_file::trim(user)
        && !user.starts_with('#')
        && !user.contains(['\n', '\r'])
        && !user.contains(":$")
}

/// Adds or replaces the user's entry. The file is replaced atomically, so a concurrent reader sees
/// either the old or the new content.
fn update_file(path: &Path, user: &str, line: &str) -> io::Result<()> {
    // Update the target of a symbolic link instead of replacing the link.
    let path = path.canonicalize().unwrap_or_else(|_new| path.to_owned());
    let (old, before) = match text_file::read(&path) {
        Ok(old) => (old, Some(fs::metadata(&path)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (String::new(), None),
        Err(error) => return Err(error),
    };
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    let new = path.with_file_name(name);
    let written = write(&new, &with_line(&old, user, line), before.as_ref())
        .and_then(|()| fs::rename(&new, &path))
        .and_then(|()| sync_parent(&path));
    if written.is_err() {
        fs::remove_file(&new).ok();
    }
    written
}

/// Creates a file with the mode, owner and group of the one that it replaces, so that the broker
/// can still read it.
fn write(path: &Path, content: &str, before: Option<&fs::Metadata>) -> io::Result<()> {
    let mode = before.map_or(NEW_FILE_MODE, |before| before.permissions().mode());
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    if let Some(before) = before {
        let now = file.metadata()?;
        if (before.uid(), before.gid()) != (now.uid(), now.gid()) {
            fchown(&file, Some(before.uid()), Some(before.gid()))?;
        }
    }
    file.write_all(content.as_bytes())?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()
}

/// Returns `old` with `line` as the only entry for `user`.
fn with_line(old: &str, user: &str, line: &str) -> String {
    let belongs_to_user = |old: &str| {
        let hash = text_file::trim(old)
            .strip_prefix(user)
            .and_then(|rest| rest.strip_prefix(':'));
        hash.is_some_and(|hash| hash.starts_with('$') || hash.starts_with("SCRAM-SHA-256$"))
    };
    let mut content = String::with_capacity(old.len().saturating_add(line.len()));
    let mut is_written = false;
    for old in old.lines() {
        if !belongs_to_user(old) {
            content.push_str(old);
        } else if is_written {
            continue;
        } else {
            content.push_str(line);
            is_written = true;
        }
        content.push('\n');
    }
    if !is_written {
        content.push_str(line);
        content.push('\n');
    }
    content
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_replaced_in_place_or_appended() {
        let old = "# people\nalice:$6$a\nbob:$7$b\nalice:b:$6$c";
        for (user, expected) in [
            ("alice", "# people\nNEW\nbob:$7$b\nalice:b:$6$c\n"),
            ("alice:b", "# people\nalice:$6$a\nbob:$7$b\nNEW\n"),
            ("al", "# people\nalice:$6$a\nbob:$7$b\nalice:b:$6$c\nNEW\n"),
        ] {
            assert_eq!(with_line(old, user, "NEW"), expected, "{user}");
        }
        assert_eq!(with_line("", "alice", "NEW"), "NEW\n");
        let indented = "  alice:$6$a # phone\n";
        assert_eq!(with_line(indented, "alice", "NEW"), "NEW\n");
        assert_eq!(with_line("a:$1\nb:$2\na:$3\n", "a", "NEW"), "NEW\nb:$2\n");
    }

    #[test]
    fn byte_order_marks_and_other_line_endings_are_handled() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwd");
        for old in [
            "\u{feff}alice:$6$a\r\nbob:$6$b\r\n",
            "alice:$6$a\rbob:$6$b\r",
        ] {
            fs::write(&path, old).unwrap();
            update_file(&path, "alice", "alice:$x").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "alice:$x\nbob:$6$b\n");
        }
    }

    #[test]
    fn a_file_keeps_its_mode_and_a_new_one_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwd");
        update_file(&path, "alice", "alice:$x").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), NEW_FILE_MODE);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        update_file(&link, "bob", "bob:$y").unwrap();
        assert_eq!(mode(&path), 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read_to_string(&path).unwrap(), "alice:$x\nbob:$y\n");
        // Ownership is preserved, if this process is permitted to change it.
        if std::os::unix::fs::chown(&path, None, Some(60)).is_ok() {
            update_file(&path, "bob", "bob:$y").unwrap();
            assert_eq!(fs::metadata(&path).unwrap().gid(), 60);
        }
        assert_eq!(
            fs::read_dir(directory.path()).unwrap().count(),
            2,
            "nothing is left behind"
        );
    }
}
