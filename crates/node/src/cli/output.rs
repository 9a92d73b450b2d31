//! Output of commands: JSON documents, lines of text and tables.
//!
//! Client IDs, topics and other names are untrusted, so these functions escape control characters.
//! Only the line breaks of a text pass: format a name with [`printable`] unless it is in a table.

use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};

use serde::Serialize;

pub(crate) use crate::base::printable::printable;
use crate::base::printable::shortened;

/// Clears the terminal and moves the cursor to the top left.
const CLEAR: &str = "\x1b[2J\x1b[H";
/// The table cell for a missing value.
pub(super) const MISSING: &str = "-";

/// The last line of a table in which a cell was shortened.
const SHORTENED_NOTE: &str = "long names are shortened; use --json to see them in full";

/// The format of a command's standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputFormat {
    /// Human-readable text and tables.
    Text,
    /// One JSON document per line.
    Json,
}

/// Prints one or more lines to standard output. Write errors, such as a closed pipe, are ignored.
pub(crate) fn print_line(line: &str) {
    writeln!(io::stdout(), "{}", printable_lines(line)).ok();
}

/// Prints one or more lines to standard error.
pub(super) fn print_to_stderr(text: &str) {
    crate::config::logging::print_to_stderr(&printable_lines(text));
}

/// Prints an error or a warning to standard error, as one line with the name of the program.
pub(super) fn print_diagnostic(line: &str) {
    print_to_stderr(&format!("holdfast: {}", printable(line)));
}

/// Prints a value such as a payload: escaped on a terminal, and unchanged for a pipe or a file,
/// whose reader needs the exact content.
pub(super) fn print_exact(value: &str) {
    if io::stdout().is_terminal() {
        print_line(&printable(value));
    } else {
        writeln!(io::stdout(), "{value}").ok();
    }
}

/// Clears the terminal before the next line is printed.
pub(super) fn clear_screen() {
    write!(io::stdout(), "{CLEAR}").ok();
}

fn printable_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    lines.join("\n")
}

/// Prints `document` as one line of JSON.
pub(super) fn print_json(document: &impl Serialize) {
    print_line(&to_json(document));
}

/// Prints `document` with `--json`, and `text` otherwise.
pub(super) fn print_result(format: OutputFormat, document: &impl Serialize, text: &str) {
    match format {
        OutputFormat::Json => print_json(document),
        OutputFormat::Text => print_line(text),
    }
}

/// Serializes `document` with its keys in alphabetical order.
pub(super) fn to_json(document: &impl Serialize) -> String {
    // Cannot fail: the documents contain only strings, numbers, and maps keyed by those.
    let sorted = serde_json::to_value(document).unwrap_or_default();
    printable(&sorted.to_string()).into_owned()
}

/// Formats a table with left-aligned columns, and escapes its cells. Every row must have one cell
/// per heading. Long cells are shortened, because they would widen every row. The last column widens
/// no other row, so it is complete, and is the place for sentences and lists.
pub(super) fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut is_shortened = false;
    let mut display = |(column, cell): (usize, &String)| {
        let escaped = printable(cell);
        if column + 1 == headings.len() {
            return escaped.into_owned();
        }
        let short = shortened(&escaped);
        is_shortened |= short != escaped;
        short.into_owned()
    };
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|row| row.iter().enumerate().map(&mut display).collect())
        .collect();
    let width = |column: usize, heading: &str| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells
            .map(|cell| cell.chars().count())
            .chain([heading.chars().count()])
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = headings
        .iter()
        .enumerate()
        .take(headings.len().saturating_sub(1))
        .map(|(column, heading)| width(column, heading))
        .chain([0])
        .collect();
    let headings: Vec<String> = headings
        .iter()
        .map(|heading| (*heading).to_owned())
        .collect();
    let lines: Vec<String> = std::iter::once(&headings)
        .chain(&rows)
        .map(|row| {
            let cells = row.iter().zip(&widths);
            let padded = cells.map(|(cell, width)| format!("{cell:width$}"));
            padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        })
        .chain(is_shortened.then(|| SHORTENED_NOTE.to_owned()))
        .collect();
    lines.join("\n")
}

/// Formats an optional value as a table cell.
pub(super) fn cell(value: Option<impl Display>) -> String {
    value.map_or_else(|| MISSING.to_owned(), |value| value.to_string())
}

/// Formats a boolean as a table cell.
pub(super) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Formats a list as a table cell, separated by spaces.
pub(super) fn words(list: &[String]) -> String {
    cell((!list.is_empty()).then(|| list.join(" ")))
}

/// Formats a size in the largest binary unit that it reaches, such as `1.5 KiB`.
pub(super) fn size(bytes: u64) -> String {
    let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    for (unit, name) in units {
        if bytes >= unit {
            let tenths = bytes.saturating_mul(10) / unit;
            return format!("{}.{} {name}", tenths / 10, tenths % 10);
        }
    }
    format!("{bytes} B")
}

/// Formats a count with a regular noun, such as `1 session` or `2 sessions`.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let plural = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [
            vec!["größer".to_owned(), "1".to_owned()],
            vec!["a".to_owned(), String::new()],
        ];
        assert_eq!(table(&["id", "n"], &rows), "id      n\ngrößer  1\na");
    }

    #[test]
    fn cells_are_escaped_before_they_are_measured() {
        let rows = [vec!["a\nb".to_owned(), "\x1b".to_owned()]];
        assert_eq!(table(&["id", "n"], &rows), "id    n\na\\nb  \\u001b");
    }

    #[test]
    fn only_line_breaks_pass_in_text_and_nothing_in_json() {
        assert_eq!(printable_lines("a\r\nb\x07\n"), "a\\r\nb\\u0007\n");
        assert_eq!(to_json(&"\n\x7f\u{9b}"), r#""\n\u007f\u009b""#);
    }

    #[test]
    fn cells_are_human_readable() {
        assert_eq!(cell(None::<u16>), "-");
        assert_eq!(cell(Some("x")), "x");
        assert_eq!(yes_no(true), "yes");
        assert_eq!(words(&[]), "-");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(5), "5 B");
        assert_eq!(counted(1, "shard"), "1 shard");
        assert_eq!(counted(0, "shard"), "0 shards");
    }

    #[test]
    fn a_wide_cell_is_shortened_unless_it_is_in_the_last_column() {
        let (tabs, one) = ("\t".repeat(65_535), "1".to_owned());
        let text = table(&["id", "n"], &[vec![tabs.clone(), one.clone()]]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!((lines[1].len(), lines[2]), (131, SHORTENED_NOTE));
        let text = table(&["n", "detail"], &[vec![one, tabs.clone()]]);
        assert_eq!(text, format!("n  detail\n1  {}", printable(&tabs)));
    }
}
