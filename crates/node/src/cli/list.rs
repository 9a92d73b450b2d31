//! Lists of the admin API, as people and scripts see them: never shorter than they are without a
//! word.

use std::cmp::Reverse;

use clap::{Args, ValueEnum};
use serde_json::Value;

use super::api::{ApiArguments, Listed};
use super::output::table;
use super::{AnswerFormat, say};
use crate::error::StartError;

/// How much of a list is printed.
#[derive(Debug, Clone, Args)]
pub(super) struct ListArguments {
    /// Show so many at most.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000)]
    limit: usize,
    /// Show all, however many there are.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Go on where an earlier list ended: its `next_cursor` in JSON.
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

impl ListArguments {
    fn max(&self) -> usize {
        if self.all { usize::MAX } else { self.limit }
    }
}

/// What a list of clients can be sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum SortBy {
    /// Messages that wait for the client.
    Queued,
    /// By the bytes of their queued messages.
    QueuedBytes,
    /// Time since the client was connected.
    Offline,
}

impl SortBy {
    fn of(self, client: &Value) -> u64 {
        let session = |member: &str| client.get("session")?.get(member)?.as_u64();
        let value = match self {
            Self::Queued => session("queued"),
            Self::QueuedBytes => session("queued_bytes"),
            Self::Offline => session("offline_s"),
        };
        value.unwrap_or(0)
    }
}

/// A list of the API, and how people see it.
pub(super) struct List {
    pub(super) path: &'static str,
    /// The member that holds the entries.
    pub(super) key: &'static str,
    pub(super) headings: &'static [&'static str],
    pub(super) row: fn(&Value) -> Vec<String>,
}

impl List {
    /// Prints as much of the list as is asked for, and what is missing.
    pub(super) fn print(
        &self,
        api: &ApiArguments,
        parameters: &[(&str, Option<String>)],
        list: &ListArguments,
        format: AnswerFormat,
    ) -> Result<(), StartError> {
        let mut entries = Vec::new();
        let from = (self.key, list.max(), list.cursor.clone());
        let listed = api.api()?.pages(self.path, parameters, from, |entry| {
            entries.push(entry.clone());
        })?;
        self.show(entries, &listed, format);
        Ok(())
    }

    /// Prints those that have most of something, the largest first. All are looked at, and no more
    /// are kept than are printed, twice over.
    pub(super) fn print_largest(
        &self,
        api: &ApiArguments,
        parameters: &[(&str, Option<String>)],
        (list, by): (&ListArguments, SortBy),
        format: AnswerFormat,
    ) -> Result<(), StartError> {
        let mut largest: Vec<Value> = Vec::new();
        let mut seen = 0_usize;
        let trim = |largest: &mut Vec<Value>| {
            largest.sort_by_key(|entry| Reverse(by.of(entry)));
            largest.truncate(list.max());
        };
        let from = (self.key, usize::MAX, list.cursor.clone());
        let listed = api.api()?.pages(self.path, parameters, from, |entry| {
            seen = seen.saturating_add(1);
            largest.push(entry.clone());
            if largest.len() >= list.max().saturating_mul(2).max(1_000) {
                trim(&mut largest);
            }
        })?;
        trim(&mut largest);
        let left_out = seen.saturating_sub(largest.len());
        self.show(largest, &listed, format);
        if left_out > 0 && format == AnswerFormat::Text {
            say(&format!("{left_out} more have less"));
        }
        Ok(())
    }

    fn show(&self, entries: Vec<Value>, listed: &Listed, format: AnswerFormat) {
        if format == AnswerFormat::Json {
            let mut answer = serde_json::Map::new();
            answer.insert(self.key.to_owned(), Value::Array(entries));
            let incomplete = Value::Array(listed.incomplete.clone());
            answer.insert("incomplete".to_owned(), incomplete);
            if let Some(cursor) = &listed.next_cursor {
                answer.insert("next_cursor".to_owned(), Value::from(cursor.as_str()));
            }
            return say(&Value::Object(answer).to_string());
        }
        let rows: Vec<Vec<String>> = entries.iter().map(self.row).collect();
        say(&table(self.headings, &rows));
        if listed.next_cursor.is_some() {
            say(&format!(
                "these are the first {}; there are more: --all, or --limit COUNT",
                rows.len()
            ));
        }
        for node in &listed.incomplete {
            say(&format!(
                "node {node} does not answer: what only it knows is missing"
            ));
        }
    }
}
