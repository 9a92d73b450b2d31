//! Prints the effective configuration, with the origin of each value.

use std::fmt::Write as _;

use super::reader::Entry;
use super::value::Origin;
use crate::api::config::ConfigEntry;

/// Which values to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Printed {
    /// Only the values that are set explicitly.
    Written,
    /// All effective values, including defaults.
    Effective,
}

/// Formats entries as a TOML file that loads as the same configuration.
pub(crate) fn print(entries: &[Entry], printed: Printed) -> String {
    let mut text = String::new();
    let mut section = "";
    let shown = |entry: &&Entry| match printed {
        Printed::Effective => true,
        Printed::Written => entry.origin != Origin::Default,
    };
    let mut entries: Vec<&Entry> = entries.iter().filter(shown).collect();
    // A stable sort preserves the order of keys, and puts a section before its subtables.
    entries.sort_by(|a, b| a.section.cmp(&b.section));
    for entry in entries {
        if entry.section != section {
            section = &entry.section;
            // Writing to a String cannot fail.
            writeln!(text, "{}", header(section)).ok();
        }
        writeln!(text, "{} = {}  # {}", entry.key, entry.value, entry.origin).ok();
    }
    text
}

/// Returns a section header: `[cluster.tls]`, or `[[listener]]` for an element of a list.
fn header(section: &str) -> String {
    match section.rsplit_once('.') {
        Some((list, index)) if index.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("[[{list}]]")
        }
        _ => format!("[{section}]"),
    }
}

/// Returns the entries as a JSON list of objects with `key`, `value` (as TOML) and `origin`.
pub(crate) fn as_json(entries: &[Entry], printed: Printed) -> serde_json::Value {
    let is_shown =
        |entry: &&Entry| printed == Printed::Effective || entry.origin != Origin::Default;
    let shown = entries.iter().filter(is_shown).map(ConfigEntry::from);
    serde_json::to_value(shown.collect::<Vec<_>>()).unwrap_or_default()
}

impl From<&Entry> for ConfigEntry {
    fn from(entry: &Entry) -> Self {
        Self {
            key: entry.full_key(),
            value: entry.value.clone(),
            origin: entry.origin.to_string(),
        }
    }
}
