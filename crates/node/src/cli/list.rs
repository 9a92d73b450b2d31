//! Paginated lists of the admin API. The output always indicates when a list is truncated or
//! incomplete.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;

use super::CliError;
use super::api::{Api, Document, query};
use super::output::{OutputFormat, print_json, print_line, table};

const HEADING: &str = "List options";
/// Maximum number of entries in one page.
const PAGE_ENTRIES_MAX: usize = 1_000;

/// The options that select which part of a list is printed.
#[derive(Debug, Clone, Args)]
pub(super) struct ListArguments {
    /// Maximum number of entries to show.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, help_heading = HEADING)]
    limit: usize,
    /// Show all entries, without a limit.
    #[arg(long, conflicts_with = "limit", help_heading = HEADING)]
    all: bool,
    /// Continue an earlier listing from the `next_cursor` in its JSON output.
    #[arg(long, value_name = "CURSOR", help_heading = HEADING)]
    cursor: Option<String>,
}

/// A response that contains one page of a list.
pub(super) trait Page: DeserializeOwned {
    type Entry;
    /// The JSON field that contains the entries.
    const FIELD: &str;
    const HEADINGS: &[&str];

    fn split(self) -> (Vec<Self::Entry>, Remainder);
    /// Returns one table cell per heading.
    fn row(entry: &Self::Entry) -> Vec<String>;
}

/// Describes the entries that a page or a listing does not include.
#[derive(Serialize)]
pub(super) struct Remainder {
    /// The nodes that did not respond.
    pub(super) incomplete: Vec<u16>,
    /// The cursor of the following entries; `None` at the end of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_cursor: Option<String>,
}

/// A request for a list, without its paging parameters.
pub(super) struct List<'a> {
    pub(super) api: &'a Api,
    pub(super) path: &'a str,
    pub(super) parameters: &'a [(&'a str, Option<String>)],
}

/// The `--json` output of a list, which has the shape of a single page.
#[derive(Serialize)]
struct Listing<'a, T> {
    #[serde(flatten)]
    entries: BTreeMap<&'static str, &'a [T]>,
    #[serde(flatten)]
    remainder: &'a Remainder,
}

impl ListArguments {
    fn max(&self) -> usize {
        if self.all { usize::MAX } else { self.limit }
    }
}

impl List<'_> {
    /// Prints the part of the list that `list` selects.
    pub(super) fn print<P: Page>(
        &self,
        list: &ListArguments,
        format: OutputFormat,
    ) -> Result<(), CliError> {
        let mut entries = Vec::new();
        let remainder =
            self.for_each::<P>(list.cursor.clone(), list.max(), |entry| entries.push(entry))?;
        print_entries::<P>(&entries, &remainder, format);
        Ok(())
    }

    /// Prints the entries with the largest `key`, in descending order. Reads the whole list, but
    /// holds at most twice the limit (or one page) in memory.
    pub(super) fn print_largest<P: Page>(
        &self,
        list: &ListArguments,
        key: impl Fn(&P::Entry) -> u64,
        format: OutputFormat,
    ) -> Result<(), CliError> {
        let mut largest = Vec::new();
        let mut total = 0_usize;
        let trim = |largest: &mut Vec<Document<P::Entry>>| {
            largest.sort_by_key(|entry| Reverse(key(entry)));
            largest.truncate(list.max());
        };
        let remainder = self.for_each::<P>(list.cursor.clone(), usize::MAX, |entry| {
            total = total.saturating_add(1);
            largest.push(entry);
            if largest.len() >= list.max().saturating_mul(2).max(PAGE_ENTRIES_MAX) {
                trim(&mut largest);
            }
        })?;
        trim(&mut largest);
        print_entries::<P>(&largest, &remainder, format);
        let omitted = total.saturating_sub(largest.len());
        if omitted > 0 && format == OutputFormat::Text {
            print_line(&format!(
                "{omitted} more not shown; use --all or --limit COUNT"
            ));
        }
        Ok(())
    }

    /// Calls `on_entry` for up to `max` entries, starting at `cursor` and fetching page by page.
    pub(super) fn for_each<P: Page>(
        &self,
        cursor: Option<String>,
        max: usize,
        mut on_entry: impl FnMut(Document<P::Entry>),
    ) -> Result<Remainder, CliError> {
        let mut remainder = Remainder {
            incomplete: Vec::new(),
            next_cursor: cursor,
        };
        let mut remaining = max;
        loop {
            let mut parameters = self.parameters.to_vec();
            parameters.push(("limit", Some(remaining.min(PAGE_ENTRIES_MAX).to_string())));
            parameters.push(("cursor", remainder.next_cursor.take()));
            let path = format!("{}{}", self.path, query(&parameters));
            let (entries, rest) = split::<P>(self.api.get(&path)?)
                .map_err(|source| self.api.invalid_response(&path, source))?;
            remaining = remaining.saturating_sub(entries.len());
            entries.into_iter().for_each(&mut on_entry);
            for node in rest.incomplete {
                if !remainder.incomplete.contains(&node) {
                    remainder.incomplete.push(node);
                }
            }
            remainder.next_cursor = rest.next_cursor;
            if remainder.next_cursor.is_none() || remaining == 0 {
                return Ok(remainder);
            }
        }
    }
}

/// Splits a page into its entries, each paired with its original JSON, and the remainder.
fn split<P: Page>(page: Document<P>) -> serde_json::Result<(Vec<Document<P::Entry>>, Remainder)> {
    let raw = Vec::<Value>::deserialize(page.raw.get(P::FIELD).unwrap_or(&Value::Null))?;
    let (entries, remainder) = page.parsed.split();
    let entries = entries.into_iter().zip(raw);
    let entries = entries.map(|(parsed, raw)| Document { parsed, raw });
    Ok((entries.collect(), remainder))
}

fn listing<'a, P: Page>(
    entries: &'a [Document<P::Entry>],
    remainder: &'a Remainder,
) -> Listing<'a, Document<P::Entry>> {
    let entries = BTreeMap::from([(P::FIELD, entries)]);
    Listing { entries, remainder }
}

fn print_entries<P: Page>(
    entries: &[Document<P::Entry>],
    remainder: &Remainder,
    format: OutputFormat,
) {
    if format == OutputFormat::Json {
        return print_json(&listing::<P>(entries, remainder));
    }
    let rows: Vec<Vec<String>> = entries.iter().map(|entry| P::row(entry)).collect();
    print_line(&table(P::HEADINGS, &rows));
    if remainder.next_cursor.is_some() {
        print_line(&format!(
            "showing the first {}; there are more: use --all or --limit COUNT",
            rows.len()
        ));
    }
    for node in &remainder.incomplete {
        print_line(&format!(
            "warning: node {node} did not respond; the list may be incomplete"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::users::UserPage;
    use crate::cli::output::to_json;

    #[test]
    fn json_output_keeps_unknown_fields_of_entries() {
        let page = r#"{"users":[{"groups":[],"later":1,"name":"a"}],"next_cursor":"c"}"#;
        let (entries, remainder) = split::<UserPage>(serde_json::from_str(page).unwrap()).unwrap();
        assert_eq!(entries[0].name, "a");
        assert_eq!(
            to_json(&listing::<UserPage>(&entries, &remainder)),
            r#"{"incomplete":[],"next_cursor":"c","users":[{"groups":[],"later":1,"name":"a"}]}"#
        );
    }
}
