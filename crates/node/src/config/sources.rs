//! Merges the sources of the configuration. Precedence, highest first: flags, environment, file,
//! defaults.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::error::{ConfigError, Problem};
use super::value::{Kind, Origin, Table, Value, parse_file, put};
use crate::base::printable::printable;
use crate::base::{memory, redaction, text_file};

/// The prefix of all configuration variables.
const PREFIX: &str = "HOLDFAST_";
/// The log filter, in `RUST_LOG` syntax. It overrides `log.level`.
const LOG_VARIABLE: &str = "HOLDFAST_LOG";
/// The maximum size of a secret in a `…_FILE`. It bounds memory if the variable names another file
/// by accident.
const SECRET_BYTES_MAX: u64 = 64 * 1024;

/// The reason why the file that a `…_FILE` variable names cannot be used.
#[derive(Debug, thiserror::Error)]
enum SecretError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is larger than {SECRET_BYTES_MAX} bytes")]
    TooLarge,
    #[error(transparent)]
    Encoding(#[from] text_file::EncodingError),
}

/// A key that is set by a command-line flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Override {
    /// The full key, such as `listener.0.bind`.
    pub(crate) key: String,
    /// The value as text. The key determines its type.
    pub(crate) value: String,
    /// The flag as written, for error messages. If it includes the value, it ends with it.
    pub(crate) flag: String,
}

impl Override {
    /// Returns the flag as an origin, which `config print` and `GET /config` show.
    fn origin(&self) -> Origin {
        let flag = match self.flag.strip_suffix(self.value.as_str()) {
            Some(name) => format!("{name}{}", redaction::setting(&self.key, &self.value)),
            None => self.flag.clone(),
        };
        Origin::Flag(printable(&flag).into_owned())
    }
}

/// All inputs of a configuration, so that loading it depends on nothing else.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sources {
    /// The file given with `--config`, if any.
    pub(crate) file: Option<PathBuf>,
    /// The environment. Unrelated variables are ignored.
    pub(crate) environment: Vec<(OsString, OsString)>,
    /// `--set` and the other flags. The last value of a key wins.
    pub(crate) overrides: Vec<Override>,
    /// The memory available to the node, from which default cache sizes are derived. If it is
    /// unknown, they are those of a large machine.
    pub(crate) memory_bytes: Option<u64>,
}

impl Sources {
    /// Combines the given file and flags with the environment of this process.
    pub(crate) fn of_process(file: Option<PathBuf>, overrides: Vec<Override>) -> Self {
        Self {
            file,
            environment: std::env::vars_os().collect(),
            overrides,
            memory_bytes: memory::available_bytes(),
        }
    }

    /// Merges the sources into one table. `is_key` returns whether a full key is known, which
    /// determines whether `HOLDFAST_A__B_FILE` sets `a.b_file` or names a file that contains `a.b`.
    ///
    /// # Errors
    /// [`ConfigError`] if the file cannot be read or parsed. Other errors are added to `problems`.
    pub(super) fn merge(
        &self,
        is_key: impl Fn(&str) -> bool,
        problems: &mut Vec<Problem>,
    ) -> Result<Table, ConfigError> {
        let mut table = match &self.file {
            None => Table::new(),
            Some(path) => read_file(path)?,
        };
        for (name, text) in self.variables() {
            let origin = Origin::Environment(name.clone());
            let Some(text) = text else {
                problems.push(problem(origin, &name, None, "the value is not valid UTF-8"));
                continue;
            };
            match variable(&name, &text, &is_key) {
                Ok((key, text)) => set(&mut table, &key, text, origin, problems),
                Err(error) => {
                    let message = format!("cannot read the secret from {text}: {error}");
                    problems.push(problem(origin, &name, None, &message));
                }
            }
        }
        for flag in &self.overrides {
            let origin = flag.origin();
            set(&mut table, &flag.key, flag.value.clone(), origin, problems);
        }
        Ok(table)
    }

    /// Returns the configuration variables, sorted so that list indices ascend. Variables without
    /// `__`, such as `HOLDFAST_URL`, belong to other commands.
    fn variables(&self) -> Vec<(String, Option<String>)> {
        let mut variables: Vec<(String, Option<String>)> = self
            .environment
            .iter()
            .filter_map(|(name, text)| {
                Some((name.to_str()?.to_owned(), text.to_str().map(str::to_owned)))
            })
            .filter(|(name, _)| {
                name == LOG_VARIABLE
                    || name
                        .strip_prefix(PREFIX)
                        .is_some_and(|rest| rest.contains("__"))
            })
            .collect();
        variables.sort_by_cached_key(|(name, _)| sort_key(name));
        variables
    }
}

/// Returns a key that sorts `…__10__…` after `…__9__…`, and [`LOG_VARIABLE`] last so that it
/// overrides `HOLDFAST_LOG__LEVEL`.
fn sort_key(name: &str) -> (bool, Vec<(u64, String)>) {
    let segments = name
        .split("__")
        .map(|segment| (segment.parse().unwrap_or(0), segment.to_owned()))
        .collect();
    (name == LOG_VARIABLE, segments)
}

/// Returns the key and the value that an environment variable sets.
fn variable(
    name: &str,
    text: &str,
    is_key: impl Fn(&str) -> bool,
) -> Result<(String, String), SecretError> {
    if name == LOG_VARIABLE {
        return Ok(("log.level".to_owned(), text.to_owned()));
    }
    let key = name
        .strip_prefix(PREFIX)
        .unwrap_or(name)
        .to_ascii_lowercase()
        .replace("__", ".");
    match key.strip_suffix("_file") {
        Some(secret_key) if !is_key(&key) => {
            Ok((secret_key.to_owned(), read_secret(Path::new(text))?))
        }
        _ => Ok((key, text.to_owned())),
    }
}

/// Inserts a value from a variable or flag into the table.
fn set(table: &mut Table, key: &str, text: String, origin: Origin, problems: &mut Vec<Problem>) {
    let path: Vec<&str> = key.split('.').collect();
    let value = Value {
        kind: Kind::Untyped(text),
        origin: origin.clone(),
    };
    let shown = value.show_redacted(key);
    if let Err(error) = put(table, &path, value) {
        problems.push(problem(origin, key, Some(shown), &error.to_string()));
    }
}

fn problem(origin: Origin, key: &str, value: Option<String>, message: &str) -> Problem {
    Problem {
        origin,
        key: key.to_owned(),
        value,
        message: message.to_owned(),
    }
}

/// Reads the configuration file.
fn read_file(path: &Path) -> Result<Table, ConfigError> {
    let text = text_file::read(path).map_err(|source| ConfigError::Unreadable {
        path: path.to_owned(),
        source,
    })?;
    parse_file(path, &text).map_err(|problem| ConfigError::Invalid(vec![problem]))
}

/// Reads a secret from the file that a `…_FILE` variable names. One trailing newline is removed,
/// because most editors add one.
fn read_secret(path: &Path) -> Result<String, SecretError> {
    use std::io::Read as _;
    let file = std::fs::File::open(path)?;
    let mut bytes = Vec::new();
    file.take(SECRET_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).map_or(true, |bytes| bytes > SECRET_BYTES_MAX) {
        return Err(SecretError::TooLarge);
    }
    let text = text_file::decode(&bytes)?;
    Ok(text.strip_suffix('\n').unwrap_or(&text).to_owned())
}
