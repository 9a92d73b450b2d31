//! `[log]`: log level, format and destination.

use super::reader::Reader;
use super::value::Table;
use crate::config::logging;

/// `[log]`: log level, format and destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogConfig {
    /// `format`. Default `auto`: text on a terminal, JSON for log collectors.
    pub(crate) format: LogFormat,
    /// `level`, also `HOLDFAST_LOG`: a level, or a list of `TARGET=LEVEL`. Default `info`.
    pub(crate) level: String,
    /// `target`. Default `stderr`, which leaves standard output unused.
    pub(crate) target: LogTarget,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// `auto`: text on a terminal, otherwise JSON.
    Auto,
    /// `text`: human-readable lines.
    Text,
    /// `json`: one JSON object per line.
    Json,
}

/// The destination of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogTarget {
    /// `stderr`: the standard error stream.
    Stderr,
    /// `stdout`: the standard output stream.
    Stdout,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> LogConfig {
    let mut section = reader.section(root, "log");
    let formats = [
        ("auto", LogFormat::Auto),
        ("text", LogFormat::Text),
        ("json", LogFormat::Json),
    ];
    let targets = [("stderr", LogTarget::Stderr), ("stdout", LogTarget::Stdout)];
    let expected = logging::LEVELS;
    let config = LogConfig {
        format: section.choice("format", "auto", &formats, LogFormat::Auto),
        level: section.parsed("level", ("info".to_owned(), "info"), expected, |text| {
            logging::filter(text).map(|_| text.to_owned())
        }),
        target: section.choice("target", "stderr", &targets, LogTarget::Stderr),
    };
    section.finish();
    config
}
