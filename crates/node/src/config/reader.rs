//! Reads typed values from an untyped table, and records which keys were requested.
//!
//! Every read names its key, so no separate list of keys is needed: a key that is never requested
//! is unknown. Errors are collected so that the operator sees them all together. Until they are
//! reported, an invalid value reads as its default.

mod secrets;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use self::secrets::Secret;
use super::error::{Expected, Problem, ValueError};
use super::suggest::nearest;
use super::units::{parse_duration, parse_size, show_duration, show_size};
use super::value::{Kind, Origin, Table, Value, parse_inline, quote};

/// The value of a key whose default depends on where it applies.
const AUTO: &str = "auto";

/// A key with its effective value and origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The section, such as `cluster.tls`, or `listener.0` for an element of a list.
    pub(crate) section: String,
    /// The key inside its section.
    pub(crate) key: &'static str,
    /// The value as TOML, without secrets.
    pub(crate) value: String,
    /// The actual value, if it may differ from `value`.
    pub(crate) secret: Option<Secret>,
    /// Where the value was set.
    pub(crate) origin: Origin,
}

impl Entry {
    /// Returns the full key, such as `listener.0.bind`.
    pub(crate) fn full_key(&self) -> String {
        format!("{}.{}", self.section, self.key)
    }

    /// Returns whether the two values are equal, including their secrets.
    pub(crate) fn has_same_value(&self, other: &Self) -> bool {
        self.value == other.value && self.secret == other.secret
    }
}

/// The entries and errors collected while a configuration is read.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) entries: Vec<Entry>,
    pub(super) problems: Vec<Problem>,
    /// The memory available to the node, if it is known.
    pub(super) memory_bytes: Option<u64>,
    /// Keys that were not requested. They are reported last, so that any known key can be
    /// suggested.
    unknown: Vec<(String, Value)>,
    /// Sections and lists by full name.
    groups: BTreeSet<String>,
}

impl Reader {
    /// Opens a section. An absent section reads as all defaults.
    pub(super) fn section(&mut self, root: &mut Table, name: &str) -> Section<'_> {
        let table = self.table(name, root.remove(name));
        self.open(name.to_owned(), table)
    }

    /// Opens a section whose table has already been removed from its parent.
    pub(super) fn open(&mut self, name: String, table: Table) -> Section<'_> {
        self.groups.insert(name.clone());
        Section {
            reader: self,
            name,
            table,
        }
    }

    /// Removes a list of tables such as `[[listener]]` from `root`, and returns each table with its
    /// origin. Returns an empty list if the key is absent.
    pub(super) fn list(&mut self, root: &mut Table, name: &str) -> Vec<(Origin, Table)> {
        self.groups.insert(name.to_owned());
        let Some(value) = root.remove(name) else {
            return Vec::new();
        };
        let Value {
            kind: Kind::List(items),
            ..
        } = value
        else {
            let kind = value.kind_name();
            let message = format!("expected a list of tables ([[{name}]]), got {kind}");
            self.report(name, &value, message);
            return Vec::new();
        };
        let item = |(index, item): (usize, Value)| {
            (
                item.origin.clone(),
                self.table(&format!("{name}.{index}"), Some(item)),
            )
        };
        items.into_iter().enumerate().map(item).collect()
    }

    fn table(&mut self, name: &str, value: Option<Value>) -> Table {
        match value {
            None => Table::new(),
            Some(Value {
                kind: Kind::Table(table),
                ..
            }) => table,
            Some(value) => {
                let message = format!("expected a table ([{name}]), got {}", value.kind_name());
                self.report(name, &value, message);
                Table::new()
            }
        }
    }

    /// Reports an error in an explicitly set value.
    pub(super) fn report(&mut self, key: &str, value: &Value, message: String) {
        self.problems.push(Problem {
            origin: value.origin.clone(),
            key: key.to_owned(),
            value: Some(value.show_redacted(key)),
            message,
        });
    }

    /// Reports a key as missing unless it `is_set`, or is already reported as invalid.
    pub(super) fn require(&mut self, key: String, origin: &Origin, is_set: bool, expected: &str) {
        if !is_set && self.problems.iter().all(|problem| problem.key() != key) {
            self.problems.push(Problem {
                origin: origin.clone(),
                key,
                value: None,
                message: format!("missing: expected {expected}"),
            });
        }
    }

    /// Returns the entry of a key that has already been read.
    pub(super) fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries
            .iter()
            .rev()
            .find(|entry| entry.full_key() == key)
    }

    /// Reports an error that involves several keys. It is attributed to the last of them that was
    /// set explicitly, and the values of the others are appended to the message.
    pub(super) fn conflict(&mut self, keys: &[&str], message: &str) {
        let entries: Vec<&Entry> = keys.iter().filter_map(|key| self.entry(key)).collect();
        let blamed = entries
            .iter()
            .rev()
            .find(|entry| entry.origin != Origin::Default)
            .or_else(|| entries.last());
        let Some(blamed) = blamed else { return };
        let others: Vec<String> = entries
            .iter()
            .filter(|entry| entry.full_key() != blamed.full_key())
            .map(|entry| format!("{} = {} ({})", entry.full_key(), entry.value, entry.origin))
            .collect();
        let with = if others.is_empty() {
            String::new()
        } else {
            format!("; related settings: {}", others.join(", "))
        };
        self.problems.push(Problem {
            origin: blamed.origin.clone(),
            key: blamed.full_key(),
            value: Some(blamed.value.clone()),
            message: format!("{message}{with}"),
        });
    }

    /// Reports every unknown key, and suggests the most similar known key.
    pub(super) fn finish(&mut self, root: Table) {
        for (key, value) in root {
            self.unknown.push((key, value));
        }
        let known = self.known_keys();
        for (key, value) in std::mem::take(&mut self.unknown) {
            let message = match nearest(&key, &known, &self.groups) {
                Some(near) => format!("unknown key; did you mean {near}?"),
                None => {
                    "unknown key; run `holdfast config print --effective` to list the valid keys"
                        .to_owned()
                }
            };
            self.report(&key, &value, message);
        }
    }

    /// Returns the full names of all requested keys.
    pub(super) fn known_keys(&self) -> BTreeSet<String> {
        self.entries.iter().map(Entry::full_key).collect()
    }
}

/// A table of the configuration that is being read.
pub(super) struct Section<'r> {
    pub(super) reader: &'r mut Reader,
    pub(super) name: String,
    table: Table,
}

impl Section<'_> {
    /// Opens a subtable, such as `[cluster.tls]`.
    pub(super) fn sub(&mut self, key: &'static str) -> Section<'_> {
        let name = format!("{}.{key}", self.name);
        let table = self.reader.table(&name, self.table.remove(key));
        self.reader.open(name, table)
    }

    /// Records the keys that were not requested as unknown.
    pub(super) fn finish(self) {
        for (key, value) in self.table {
            self.reader
                .unknown
                .push((format!("{}.{key}", self.name), value));
        }
    }

    /// Returns whether the key is set and has not been read yet.
    pub(super) fn is_written(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Reads a key with a custom parser. `default` is the default value and its TOML form.
    pub(super) fn read<T>(
        &mut self,
        key: &'static str,
        default: (T, String),
        read: impl FnOnce(&Value) -> Result<T, ValueError>,
    ) -> T {
        let (default, default_shown) = default;
        let (value, shown, origin) = match self.table.remove(key) {
            None => (default, default_shown, Origin::Default),
            Some(written) => match read(&written) {
                Ok(value) => (value, canonical(&written, &default_shown), written.origin),
                Err(error) => {
                    let full_key = format!("{}.{key}", self.name);
                    self.reader.report(&full_key, &written, error.to_string());
                    (default, default_shown, Origin::Default)
                }
            },
        };
        self.reader.entries.push(Entry {
            section: self.name.clone(),
            key,
            value: shown,
            secret: None,
            origin,
        });
        value
    }

    /// Reads a key with `read`, unless it is absent or `"auto"`.
    pub(super) fn unless_auto<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&mut Self, &'static str) -> T,
    ) -> Option<T> {
        let is_auto = |value: &Value| matches!(text(value, AUTO), Ok(AUTO));
        if self.table.get(key).is_none_or(is_auto) {
            return self.read(key, (None, quote(AUTO)), |_| Ok(None));
        }
        Some(read(self, key))
    }

    /// Reads a string and converts it with `parse`. `expected` describes the valid values.
    pub(super) fn parsed<T>(
        &mut self,
        key: &'static str,
        default: (T, &str),
        expected: impl Into<Expected>,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> T {
        let expected = expected.into();
        self.read(key, (default.0, quote(default.1)), |value| {
            parse(text(value, expected.clone())?).ok_or(ValueError::Invalid(expected))
        })
    }

    /// Reads one of a fixed set of strings.
    pub(super) fn choice<T: Clone>(
        &mut self,
        key: &'static str,
        default: &str,
        choices: &[(&'static str, T)],
        fallback: T,
    ) -> T {
        let expected = Expected::OneOf(choices.iter().map(|(word, _)| *word).collect());
        self.parsed(key, (fallback, default), expected, |text| {
            choices
                .iter()
                .find(|(word, _)| *word == text)
                .map(|(_, choice)| choice.clone())
        })
    }

    /// Reads true or false.
    pub(super) fn boolean(&mut self, key: &'static str, default: bool) -> bool {
        self.read(key, (default, default.to_string()), |value| {
            boolean(value).ok_or_else(|| type_error(value, "true or false"))
        })
    }

    /// Reads an integer within a range.
    pub(super) fn integer<T>(
        &mut self,
        key: &'static str,
        default: T,
        range: RangeInclusive<T>,
    ) -> T
    where
        T: TryFrom<i64> + Into<u64> + PartialOrd + Copy,
    {
        self.read(key, (default, default.into().to_string()), |value| {
            let expected = Expected::Integer((*range.start()).into()..=(*range.end()).into());
            let number = integer(value).ok_or_else(|| type_error(value, expected.clone()))?;
            T::try_from(number)
                .ok()
                .filter(|number| range.contains(number))
                .ok_or(ValueError::Invalid(expected))
        })
    }

    /// Reads a duration within a range.
    pub(super) fn duration(
        &mut self,
        key: &'static str,
        default: Duration,
        range: RangeInclusive<Duration>,
    ) -> Duration {
        self.read(key, (default, quote(&show_duration(default))), |value| {
            duration(value, &range)
        })
    }

    /// Reads a size in bytes within a range.
    pub(super) fn size(
        &mut self,
        key: &'static str,
        default: u64,
        range: RangeInclusive<u64>,
    ) -> u64 {
        self.read(key, (default, quote(&show_size(default))), |value| {
            let bytes = match &value.kind {
                Kind::Integer(bytes) => u64::try_from(*bytes).ok(),
                Kind::Untyped(text) | Kind::String(text) => parse_size(text),
                Kind::Float(_)
                | Kind::Boolean(_)
                | Kind::Datetime(_)
                | Kind::List(_)
                | Kind::Table(_) => None,
            };
            bytes
                .filter(|bytes| range.contains(bytes))
                .ok_or(ValueError::Invalid(Expected::Size(range)))
        })
    }

    /// Reads a list of strings, and converts each with `parse`.
    pub(super) fn list<T>(
        &mut self,
        key: &'static str,
        default: (Vec<T>, &[&str]),
        parse: impl Fn(&str) -> Result<T, ValueError>,
    ) -> Vec<T> {
        self.read(key, (default.0, show_list(default.1)), |value| {
            texts(value)?.iter().map(|text| parse(text)).collect()
        })
    }
}

/// Formats strings as a TOML array.
fn show_list(texts: &[impl AsRef<str>]) -> String {
    let quoted: Vec<String> = texts.iter().map(|text| quote(text.as_ref())).collect();
    format!("[{}]", quoted.join(", "))
}

/// Formats a value as TOML. A value from a variable or flag takes the type of the key's default.
fn canonical(written: &Value, default_shown: &str) -> String {
    let Kind::Untyped(text) = &written.kind else {
        return written.show();
    };
    if default_shown.starts_with('[') {
        return texts(written).map_or_else(|_| written.show(), |texts| show_list(&texts));
    }
    let is_bare = text.trim().parse::<f64>().is_ok() || text.trim().parse::<bool>().is_ok();
    if default_shown.starts_with('"') || !is_bare {
        quote(text)
    } else {
        text.trim().to_owned()
    }
}

fn type_error(value: &Value, expected: impl Into<Expected>) -> ValueError {
    ValueError::Type {
        expected: expected.into(),
        found: value.kind_name(),
    }
}

/// Returns the value as a string, or a type error that describes what is `expected`.
pub(super) fn text(value: &Value, expected: impl Into<Expected>) -> Result<&str, ValueError> {
    match &value.kind {
        Kind::Untyped(text) | Kind::String(text) => Ok(text),
        Kind::Integer(_)
        | Kind::Float(_)
        | Kind::Boolean(_)
        | Kind::Datetime(_)
        | Kind::List(_)
        | Kind::Table(_) => Err(type_error(value, expected)),
    }
}

/// Returns the value as an integer, if it is one.
pub(super) fn integer(value: &Value) -> Option<i64> {
    match &value.kind {
        Kind::Integer(number) => Some(*number),
        Kind::Untyped(text) => text.trim().parse().ok(),
        Kind::String(_)
        | Kind::Float(_)
        | Kind::Boolean(_)
        | Kind::Datetime(_)
        | Kind::List(_)
        | Kind::Table(_) => None,
    }
}

/// Returns the value as a boolean, if it is one.
pub(super) fn boolean(value: &Value) -> Option<bool> {
    match &value.kind {
        Kind::Boolean(value) => Some(*value),
        Kind::Untyped(text) => text.trim().parse().ok(),
        Kind::String(_)
        | Kind::Integer(_)
        | Kind::Float(_)
        | Kind::Datetime(_)
        | Kind::List(_)
        | Kind::Table(_) => None,
    }
}

fn duration(value: &Value, range: &RangeInclusive<Duration>) -> Result<Duration, ValueError> {
    let expected = Expected::Duration(range.clone());
    parse_duration(text(value, expected.clone())?)
        .filter(|duration| range.contains(duration))
        .ok_or(ValueError::Invalid(expected))
}

/// Returns the strings of a list. A variable or flag may use TOML syntax or `a,b`.
fn texts(value: &Value) -> Result<Vec<String>, ValueError> {
    match &value.kind {
        Kind::List(items) => items
            .iter()
            .map(|item| text(item, "each entry to be a string").map(str::to_owned))
            .collect(),
        Kind::Untyped(text) if text.trim_start().starts_with('[') => {
            let list = parse_inline(text, &value.origin).ok_or(ValueError::ListSyntax)?;
            texts(&list)
        }
        Kind::Untyped(text) if text.trim().is_empty() => Ok(Vec::new()),
        Kind::Untyped(text) => Ok(text.split(',').map(|item| item.trim().to_owned()).collect()),
        Kind::String(_)
        | Kind::Integer(_)
        | Kind::Float(_)
        | Kind::Boolean(_)
        | Kind::Datetime(_)
        | Kind::Table(_) => Err(type_error(value, "a list of strings")),
    }
}
