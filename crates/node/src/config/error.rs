//! Configuration errors. Each names the location, the key, the value and what is allowed.

use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use codec::DecodeError;

use super::acl::TopicError;
use super::units::{show_duration, show_size};
use super::value::{Origin, quote};
use crate::base::postgres_url::PostgresUrlError;
use crate::base::redaction;
use crate::base::server_url::UrlError;

/// A single error in the configuration.
///
/// Displayed on one line as `LOCATION: KEY = VALUE: MESSAGE`, for example
/// `holdfast.toml:12: cluster.heartbeat = "fast": expected a duration such as "100ms"`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(super) origin: Origin,
    pub(super) key: String,
    pub(super) value: Option<String>,
    pub(super) message: String,
}

impl Problem {
    /// Returns the full key, such as `cluster.heartbeat`. It is empty for a TOML syntax error.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.origin)?;
        match &self.value {
            Some(value) => write!(f, "{} = {value}: ", self.key)?,
            None if self.key.is_empty() => {}
            None => write!(f, "{}: ", self.key)?,
        }
        f.write_str(&self.message)
    }
}

/// The configuration cannot be loaded. The exit code is always 2, and nothing has been started or
/// written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// The file named by `--config` cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable {
        /// The path as it was specified.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// One or more keys are invalid. Displayed as one line per error.
    #[error("{}", lines(.0))]
    Invalid(Vec<Problem>),
}

/// The reason why the value of a key is invalid: the `MESSAGE` part of a [`Problem`].
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("expected {0}")]
    Invalid(Expected),
    #[error("expected {expected}, got {found}")]
    Type {
        expected: Expected,
        found: &'static str,
    },
    #[error("invalid entry {}: expected {expected}", quote(.entry))]
    Entry {
        entry: String,
        expected: &'static str,
    },
    #[error("invalid entry {}: {source}; expected {expected}", quote(.entry))]
    EntryFilter {
        entry: String,
        expected: &'static str,
        source: DecodeError,
    },
    #[error("invalid TOML: expected a list, such as [\"a\", \"b\"]")]
    ListSyntax,
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    PostgresUrl(#[from] PostgresUrlError),
    #[error(transparent)]
    AclTopic(#[from] TopicError),
    #[error("cannot bridge {}: expected a valid topic filter that is not a shared subscription, and prefixes without wildcards", quote(.filter))]
    BridgeFilter { filter: String },
    #[error(
        "cannot derive a node ID from the hostname {hostname:?}: expected a name that ends in an \
         ordinal, such as \"holdfast-0\""
    )]
    HostnameWithoutOrdinal { hostname: String },
    #[error("cannot read the hostname: {0}")]
    HostnameUnreadable(#[source] io::Error),
}

impl ValueError {
    /// Returns the error for a value that does not match `expected`.
    pub(super) fn expected(expected: impl Into<Expected>) -> Self {
        Self::Invalid(expected.into())
    }

    /// Returns the error for a URL that does not match `expected`. An invalid port is named,
    /// because such a URL appears to match.
    pub(super) fn url(error: UrlError, expected: &'static str) -> Self {
        if matches!(error, UrlError::Port) {
            return error.into();
        }
        Self::expected(expected)
    }

    /// Returns the error for an entry of a list that does not match `expected`.
    pub(super) fn entry(entry: &str, expected: &'static str) -> Self {
        Self::Entry {
            entry: redaction::setting("", entry),
            expected,
        }
    }
}

/// The values that a key accepts. Displayed after the word "expected".
#[derive(Debug, Clone)]
pub(super) enum Expected {
    Format(&'static str),
    OneOf(Vec<&'static str>),
    Integer(RangeInclusive<u64>),
    Size(RangeInclusive<u64>),
    Duration(RangeInclusive<Duration>),
}

impl From<&'static str> for Expected {
    fn from(format: &'static str) -> Self {
        Self::Format(format)
    }
}

impl fmt::Display for Expected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Format(format) => f.write_str(format),
            Self::OneOf(words) => {
                let words: Vec<String> = words.iter().map(|word| quote(word)).collect();
                write!(f, "one of {}", words.join(", "))
            }
            Self::Integer(range) => {
                write!(f, "an integer from {} to {}", range.start(), range.end())
            }
            Self::Size(range) => write!(
                f,
                "a size from {} to {}, such as \"64KiB\", \"1MiB\" or a number of bytes",
                show_size(*range.start()),
                show_size(*range.end())
            ),
            Self::Duration(range) => write!(
                f,
                "a duration from {} to {}, such as \"100ms\", \"2s\", \"5m\", \"1h\" or \"7d\"",
                show_duration(*range.start()),
                show_duration(*range.end())
            ),
        }
    }
}

/// Formats the errors, one per line.
fn lines(problems: &[Problem]) -> String {
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    lines.join("\n")
}
