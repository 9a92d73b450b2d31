//! Untyped configuration values, each with its origin.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml_edit::{Document, Item};

use super::error::Problem;
use crate::base::redaction::{self, HIDDEN};

/// Where a value was set, so that an error can point the operator to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The built-in default: the key is not set.
    Default,
    /// A line of the configuration file, counted from 1.
    File(Arc<Path>, usize),
    /// An environment variable, by name.
    Environment(String),
    /// A command-line flag, as it was typed but without secrets.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Flag(flag) => write!(f, "command line {flag}"),
        }
    }
}

/// The keys of one table, in alphabetical order.
pub(super) type Table = BTreeMap<String, Value>;

/// A value and its origin.
#[derive(Debug, Clone)]
pub(super) struct Value {
    pub(super) kind: Kind,
    pub(super) origin: Origin,
}

/// The TOML type and content of a value, before a key interprets it.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// Text from a variable or flag. The key determines its type.
    Untyped(String),
    String(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    Datetime(String),
    List(Vec<Value>),
    Table(Table),
}

impl Value {
    /// Formats the value as TOML on one line.
    pub(super) fn show(&self) -> String {
        match &self.kind {
            Kind::Untyped(text) | Kind::String(text) => quote(text),
            Kind::Integer(number) => number.to_string(),
            Kind::Float(number) => number.to_string(),
            Kind::Boolean(value) => value.to_string(),
            Kind::Datetime(text) => text.clone(),
            Kind::List(items) => {
                let items: Vec<String> = items.iter().map(Self::show).collect();
                format!("[{}]", items.join(", "))
            }
            Kind::Table(table) => {
                let pairs: Vec<String> = table
                    .iter()
                    .map(|(key, value)| format!("{key} = {}", value.show()))
                    .collect();
                format!("{{ {} }}", pairs.join(", "))
            }
        }
    }

    /// Formats the value of `key` for an error, without secrets.
    pub(super) fn show_redacted(&self, key: &str) -> String {
        self.redacted(key).show()
    }

    fn redacted(&self, key: &str) -> Self {
        // A misspelled `…_FILE` variable yields the content of a file instead of its path.
        let is_file_content = !key.ends_with("_file")
            && matches!(&self.origin, Origin::Environment(name) if name.ends_with("_FILE"));
        let hidden = || Kind::String(HIDDEN.to_owned());
        let kind = match &self.kind {
            Kind::Untyped(_) if is_file_content => hidden(),
            Kind::Untyped(text) | Kind::String(text) => Kind::String(redaction::setting(key, text)),
            Kind::List(items) => Kind::List(items.iter().map(|item| item.redacted(key)).collect()),
            Kind::Table(table) => {
                let pairs = table
                    .iter()
                    .map(|(name, value)| (name.clone(), value.redacted(&format!("{key}.{name}"))));
                Kind::Table(pairs.collect())
            }
            Kind::Integer(_) | Kind::Float(_) | Kind::Datetime(_)
                if redaction::is_secret_key(key) =>
            {
                hidden()
            }
            Kind::Integer(_) | Kind::Float(_) | Kind::Boolean(_) | Kind::Datetime(_) => {
                self.kind.clone()
            }
        };
        Self {
            kind,
            origin: self.origin.clone(),
        }
    }

    /// Returns the name of the value's type, for "expected …, got …".
    pub(super) fn kind_name(&self) -> &'static str {
        match self.kind {
            Kind::Untyped(_) | Kind::String(_) => "a string",
            Kind::Integer(_) => "an integer",
            Kind::Float(_) => "a floating-point number",
            Kind::Boolean(_) => "a boolean",
            Kind::Datetime(_) => "a date",
            Kind::List(_) => "a list",
            Kind::Table(_) => "a table",
        }
    }
}

/// Quotes `text` as a TOML string.
pub(super) fn quote(text: &str) -> String {
    toml_edit::Value::from(text).to_string()
}

/// Parses a file into a table whose values carry their line numbers.
pub(super) fn parse_file(path: &Path, text: &str) -> Result<Table, Problem> {
    let lines = Lines {
        path: Arc::from(path),
        text,
    };
    let document = Document::parse(text).map_err(|error| Problem {
        origin: lines.origin(error.span()),
        key: String::new(),
        value: None,
        message: format!(
            "invalid TOML: {}",
            error.message().trim().replace('\n', ", ")
        ),
    })?;
    Ok(document
        .iter()
        .map(|(key, item)| (key.to_owned(), lines.value(item)))
        .collect())
}

/// Parses a single TOML value, such as a list, from a variable or flag.
pub(super) fn parse_inline(text: &str, origin: &Origin) -> Option<Value> {
    let lines = Lines {
        path: Arc::from(PathBuf::new()),
        text,
    };
    let value: toml_edit::Value = text.parse().ok()?;
    let mut value = lines.inline(&value);
    relocate(&mut value, origin);
    Some(value)
}

/// Sets the origin of a value and of everything nested in it.
fn relocate(value: &mut Value, origin: &Origin) {
    value.origin = origin.clone();
    match &mut value.kind {
        Kind::List(items) => items.iter_mut().for_each(|item| relocate(item, origin)),
        Kind::Table(table) => table.values_mut().for_each(|item| relocate(item, origin)),
        Kind::Untyped(_)
        | Kind::String(_)
        | Kind::Integer(_)
        | Kind::Float(_)
        | Kind::Boolean(_)
        | Kind::Datetime(_) => {}
    }
}

/// Converts the byte offsets of a file to line numbers.
struct Lines<'a> {
    path: Arc<Path>,
    text: &'a str,
}

impl Lines<'_> {
    fn origin(&self, span: Option<std::ops::Range<usize>>) -> Origin {
        let offset = span.map_or(0, |span| span.start);
        let line = 1 + self
            .text
            .bytes()
            .take(offset)
            .filter(|byte| *byte == b'\n')
            .count();
        Origin::File(Arc::clone(&self.path), line)
    }

    fn value(&self, item: &Item) -> Value {
        let origin = self.origin(item.span());
        let kind = match item {
            Item::None => Kind::Table(Table::new()),
            Item::Value(value) => return self.inline(value),
            Item::Table(table) => Kind::Table(
                table
                    .iter()
                    .map(|(key, item)| (key.to_owned(), self.value(item)))
                    .collect(),
            ),
            Item::ArrayOfTables(tables) => Kind::List(
                tables
                    .iter()
                    .map(|table| Value {
                        origin: self.origin(table.span()),
                        kind: Kind::Table(
                            table
                                .iter()
                                .map(|(key, item)| (key.to_owned(), self.value(item)))
                                .collect(),
                        ),
                    })
                    .collect(),
            ),
        };
        Value { kind, origin }
    }

    fn inline(&self, value: &toml_edit::Value) -> Value {
        let kind = match value {
            toml_edit::Value::String(text) => Kind::String(text.value().clone()),
            toml_edit::Value::Integer(number) => Kind::Integer(*number.value()),
            toml_edit::Value::Float(number) => Kind::Float(*number.value()),
            toml_edit::Value::Boolean(value) => Kind::Boolean(*value.value()),
            toml_edit::Value::Datetime(date) => Kind::Datetime(date.value().to_string()),
            toml_edit::Value::Array(items) => {
                Kind::List(items.iter().map(|item| self.inline(item)).collect())
            }
            toml_edit::Value::InlineTable(table) => Kind::Table(
                table
                    .iter()
                    .map(|(key, item)| (key.to_owned(), self.inline(item)))
                    .collect(),
            ),
        };
        Value {
            kind,
            origin: self.origin(value.span()),
        }
    }
}

/// The reason why the key of a variable or flag does not address a value.
#[derive(Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error("the key is empty")]
    Empty,
    #[error("{key} is a list: specify an index, such as {key}.0")]
    MissingIndex { key: String },
    #[error("invalid index {index:?}: {key} is a list, so specify a number, such as {key}.0")]
    InvalidIndex { key: String, index: String },
    #[error("list indices must be consecutive: the next is {key}.{len}")]
    Gap { key: String, len: usize },
    #[error("{key} is not a table")]
    NotATable { key: String },
}

/// Sets the value at a path such as `listener.0.bind`, replacing any value of lower precedence.
///
/// A number is a list index, which addresses an existing element or appends one.
///
/// # Errors
/// [`PathError`] if the path passes through a scalar or would leave a gap in a list.
pub(super) fn put(table: &mut Table, path: &[&str], value: Value) -> Result<(), PathError> {
    let Some((key, rest)) = path.split_first() else {
        return Err(PathError::Empty);
    };
    if rest.is_empty() {
        table.insert((*key).to_owned(), value);
        return Ok(());
    }
    let child = table.entry((*key).to_owned()).or_insert_with(|| Value {
        kind: if is_index(rest) {
            Kind::List(Vec::new())
        } else {
            Kind::Table(Table::new())
        },
        origin: value.origin.clone(),
    });
    put_below(child, key, rest, value)
}

/// Sets a value inside `parent`, the table or list at `key`.
fn put_below(parent: &mut Value, key: &str, path: &[&str], value: Value) -> Result<(), PathError> {
    match &mut parent.kind {
        Kind::Table(table) => put(table, path, value),
        Kind::List(items) => {
            let Some((index_text, rest)) = path.split_first() else {
                return Err(PathError::MissingIndex {
                    key: key.to_owned(),
                });
            };
            let Ok(index) = index_text.parse::<usize>() else {
                return Err(PathError::InvalidIndex {
                    key: key.to_owned(),
                    index: (*index_text).to_owned(),
                });
            };
            let count = items.len();
            if index == count {
                items.push(Value {
                    kind: Kind::Table(Table::new()),
                    origin: value.origin.clone(),
                });
            }
            let Some(item) = items.get_mut(index) else {
                return Err(PathError::Gap {
                    key: key.to_owned(),
                    len: count,
                });
            };
            if rest.is_empty() {
                *item = value;
                return Ok(());
            }
            put_below(item, index_text, rest, value)
        }
        Kind::Untyped(_)
        | Kind::String(_)
        | Kind::Integer(_)
        | Kind::Float(_)
        | Kind::Boolean(_)
        | Kind::Datetime(_) => Err(PathError::NotATable {
            key: key.to_owned(),
        }),
    }
}

/// Returns whether the first segment of a path is a list index.
fn is_index(path: &[&str]) -> bool {
    path.first().is_some_and(|segment| {
        !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_digit())
    })
}
