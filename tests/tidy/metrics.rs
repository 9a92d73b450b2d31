//! The table in crates/node/src/metrics/table.rs lists exactly the metrics that are recorded, and
//! docs/operations/metrics.md documents them. `UPDATE=1` regenerates that page's tables.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::repository::{Repository, is_test_file, place};
use crate::rust::Source;

const TABLE: &str = "crates/node/src/metrics/table.rs";
const CAUSES: &str = "crates/node/src/metrics/causes.rs";
const PROCESS: &str = "crates/node/src/metrics/process.rs";
const PAGE: &str = "docs/operations/metrics.md";
const BEGIN: &str = "<!-- generated from crates/node/src/metrics/table.rs by tests/tidy -->\n";
const END: &str = "<!-- end of generated -->\n";

/// One metric.
#[derive(Debug, PartialEq)]
struct Metric {
    constant: String,
    name: String,
    kind: String,
    labels: Vec<String>,
    help: String,
}

/// The values that a label has.
struct Values {
    label: String,
    metric: String,
    values: Vec<String>,
}

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let table = table(&source(repository));
    let mut violations = Vec::new();
    if table.is_empty() {
        violations.push(format!("{TABLE}: no table"));
    }
    violations.extend(unlisted(repository, &table));
    violations.extend(unrecorded(repository, &table));
    let page = repository.text(PAGE).unwrap_or_default();
    if generated_part(page) != Some(tables(repository).as_str()) {
        violations.push(format!(
            "{PAGE} is out of date: UPDATE=1 cargo test -p testkit --test tidy rewrites it"
        ));
    }
    violations
}

/// Rewrites the tables of the page.
pub(crate) fn update(repository: &mut Repository) {
    let page = repository
        .text(PAGE)
        .unwrap_or(&format!("# Metrics\n\n{BEGIN}{END}"))
        .to_owned();
    let (before, rest) = page
        .split_once(BEGIN)
        .expect("the page has the start marker");
    let (_, after) = rest.split_once(END).expect("the page has the end marker");
    let page = format!("{before}{BEGIN}{}{END}{after}", tables(repository));
    repository.write(PAGE, page);
}

fn generated_part(page: &str) -> Option<&str> {
    Some(page.split_once(BEGIN)?.1.split_once(END)?.0)
}

/// Names that are recorded and not in the table.
fn unlisted(repository: &Repository, table: &[Metric]) -> Vec<String> {
    let listed: BTreeSet<&str> = table.iter().map(|metric| metric.name.as_str()).collect();
    let is_name = |text: &str| {
        let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        text.starts_with("holdfast_") && text.chars().all(is_part)
    };
    let mut violations = Vec::new();
    for (path, source) in recording(repository) {
        for (at, name) in source.strings.iter().filter(|(_, text)| is_name(text)) {
            if !source.is_in_tests(*at) && !listed.contains(name.as_str()) {
                violations.push(format!(
                    "{}: {name} is not in the table",
                    place(path, &source.code, *at)
                ));
            }
        }
    }
    violations
}

/// Rows of the table that nothing records: an alert on one would never fire.
fn unrecorded(repository: &Repository, table: &[Metric]) -> Vec<String> {
    let mut recorded = BTreeSet::new();
    for (path, source) in recording(repository) {
        let words = source
            .words()
            .filter(|(at, _)| !source.is_in_tests(*at))
            .map(|(_, word)| word);
        if path != TABLE {
            recorded.extend(words.map(str::to_owned));
            recorded.extend(source.strings.iter().map(|(_, text)| text.clone()));
        }
    }
    let is_recorded =
        |metric: &&Metric| recorded.contains(&metric.name) || recorded.contains(&metric.constant);
    table
        .iter()
        .filter(|metric| !is_recorded(metric))
        .map(|metric| format!("{TABLE}: nothing records {}", metric.name))
        .collect()
}

fn recording(repository: &Repository) -> impl Iterator<Item = (&str, Source)> {
    let is_ours =
        |path: &str| path.starts_with("crates/") && path.contains("/src/") && !is_test_file(path);
    repository.rust().filter(move |(path, _)| is_ours(path))
}

/// The text that declares the metrics and their label values.
fn source(repository: &Repository) -> String {
    let text = |path| repository.text(path).unwrap_or_default();
    format!("{}{}", text(CAUSES), text(TABLE))
}

/// The declarations in `declare_metrics!`, ordered by name.
fn table(text: &str) -> Vec<Metric> {
    let source = Source::parse(text);
    let Some((_, rest)) = source.code.split_once("declare_metrics! {") else {
        return Vec::new();
    };
    let mut start = source.code.len() - rest.len();
    let (rows, _) = rest.split_once('}').expect("the macro call ends");
    let mut metrics = Vec::new();
    for row in rows.split_inclusive(';') {
        let range = start..start + row.len();
        start = range.end;
        let words: Vec<&str> = crate::rust::words(row).map(|(_, word)| word).collect();
        let strings = source.strings.iter().filter(|(at, _)| range.contains(at));
        let strings: Vec<String> = strings.map(|(_, text)| unbroken(text)).collect();
        if let [constant, kind, ..] = words[..]
            && let [name, labels @ .., help] = &strings[..]
        {
            metrics.push(Metric {
                constant: constant.to_owned(),
                name: name.clone(),
                kind: kind.to_lowercase(),
                labels: labels.to_vec(),
                help: help.clone(),
            });
        }
    }
    metrics.sort_by(|a, b| a.name.cmp(&b.name));
    metrics
}

/// The doc comment that ends in the line above an offset, as one line.
fn comment_above(text: &str, at: usize) -> String {
    let above: Vec<&str> = text[..at].lines().collect();
    let lines = above
        .iter()
        .rev()
        .skip_while(|line| line.trim().is_empty() || line.starts_with("#["))
        .map(|line| line.trim());
    let mut lines: Vec<&str> = lines.map_while(|line| line.strip_prefix("///")).collect();
    lines.reverse();
    lines.join("")
}

/// Lists of label values, each below a comment with "Values of `LABEL` in `METRIC`": an array of strings, or an
/// enum with the first string of each `row(…)` of its `impl`. The compiler rejects a variant that is
/// never constructed, so an enum lists exactly the recorded values.
fn values(text: &str) -> Vec<Values> {
    let source = Source::parse(text);
    let table = table(text);
    let arrays = source
        .code
        .match_indices("pub(crate) const ")
        .map(|(at, _)| {
            let end = at + source.code[at..].find("];").unwrap_or(0);
            let strings = source.strings.iter();
            let strings = strings.filter(|(string_at, _)| (at..end).contains(string_at));
            (at, strings.map(|(_, value)| value.clone()).collect())
        });
    let enums = source
        .code
        .match_indices("pub(crate) enum ")
        .map(|(at, found)| {
            let (_, name) = crate::rust::words(&source.code[at + found.len()..])
                .next()
                .unwrap_or_default();
            (at, labels_of_rows(&source, name))
        });
    let mut found = Vec::new();
    for (at, values) in arrays.chain(enums) {
        let comment = comment_above(text, at);
        let Some((_, described)) = comment.split_once("Values of") else {
            continue;
        };
        let mut quoted = described.split('`').skip(1).step_by(2);
        let (Some(label), Some(constant)) = (quoted.next(), quoted.next()) else {
            continue;
        };
        found.push(Values {
            label: label.to_owned(),
            metric: table
                .iter()
                .find(|metric| metric.constant == constant)
                .map(|metric| metric.name.clone())
                .unwrap_or_default(),
            values,
        });
    }
    found.sort_by(|a, b| a.metric.cmp(&b.metric));
    found
}

/// The first string of each `row(…)` in the `impl` of a type, in alphabetical order, each once.
fn labels_of_rows(source: &Source, name: &str) -> Vec<String> {
    let Some(start) = source.code.find(&format!("impl {name} {{")) else {
        return Vec::new();
    };
    let end = start + source.code[start..].find("\n}").unwrap_or(0);
    let rows = source.code[start..end].match_indices("=> row(");
    let first = |(at, _)| {
        let mut strings = source.strings.iter();
        strings.find(|(string_at, _)| *string_at > start + at)
    };
    let labels: BTreeSet<&String> = rows.filter_map(first).map(|(_, label)| label).collect();
    labels.into_iter().cloned().collect()
}

/// Name, type and help of each metric of the process: the strings of each `add(…)`.
fn process_metrics(text: &str) -> Vec<[String; 3]> {
    let source = Source::parse(text);
    let calls = source
        .code
        .match_indices("add(")
        .filter(|(at, _)| !source.is_in_tests(*at));
    let mut found: Vec<[String; 3]> = calls
        .filter_map(|(at, _)| {
            let mut strings = source
                .strings
                .iter()
                .filter(|(string_at, _)| *string_at > at);
            let mut next = || strings.next().map(|(_, text)| unbroken(text));
            Some([next()?, next()?, next()?])
        })
        .collect();
    found.sort();
    found
}

/// Joins the lines of a string literal that uses `\` continuations.
fn unbroken(literal: &str) -> String {
    let mut parts = literal.split("\\\n");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + part.trim_start())
}

/// Renders the generated region of the page.
fn tables(repository: &Repository) -> String {
    let text = source(repository);
    let text = text.as_str();
    let mut out = String::from("\n## Metrics\n\n");
    out.push_str("| Name | Type | Labels | Description |\n|---|---|---|---|\n");
    for Metric {
        name,
        kind,
        labels,
        help,
        ..
    } in table(text)
    {
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(
            out,
            "| `{name}` | {kind} | {} | {help} |",
            labels.join(", ")
        )
        .unwrap();
    }
    for [name, kind, help] in process_metrics(repository.text(PROCESS).unwrap_or_default()) {
        writeln!(out, "| `{name}` | {kind} | | {help} |").unwrap();
    }
    out.push_str("\n## Label values\n\n| Label | Metric | Values |\n|---|---|---|\n");
    for Values {
        label,
        metric,
        values,
    } in values(text)
    {
        writeln!(out, "| `{label}` | `{metric}` | {} |", values.join(", ")).unwrap();
    }
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &str = "declare_metrics! {\n\
        OPEN: Gauge = \"holdfast_open\" [\"listener\", \"reason\"], \"Open \\\n        now.\";\n}\n\
        /// Values of `reason` in [`OPEN`].\npub(crate) const REASONS: [&str; 2] = [\"a\", \"b\"];\n";

    #[test]
    fn the_values_of_an_enum_are_the_labels_in_its_table() {
        let text = "declare_metrics! { OPEN: Gauge = \"holdfast_open\" [], \"Open.\"; }\n\
            /// Why. Values of `reason` in `OPEN`.\n#[derive(Debug)]\npub(crate) enum Why { A, B, C }\n\
            impl Why {\n    fn row(self) -> Row { match self {\n        Self::A => row(\"b\", 1, \"text\"),\n        \
            Self::B => row(\n\"a\", 2, \"\"),\n        Self::C => row(\"b\", 3, \"\"),\n    } }\n}\n";
        let found = values(text);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].metric.as_str(), found[0].label.as_str()),
            ("holdfast_open", "reason")
        );
        assert_eq!(found[0].values, ["a", "b"]);
    }

    const RECORDS: (&str, &str) = (
        "crates/node/src/metrics/count.rs",
        "fn f() { gauge!(OPEN).set(1.0) }",
    );

    fn page(repository: &Repository) -> String {
        format!("# Metrics\n{BEGIN}{}{END}", tables(repository))
    }

    #[test]
    fn name_type_labels_and_meaning_are_read_from_the_source() {
        let read = table(SMALL);
        assert_eq!(read.len(), 1);
        assert_eq!(
            (read[0].name.as_str(), read[0].kind.as_str()),
            ("holdfast_open", "gauge")
        );
        assert_eq!(read[0].labels, ["listener", "reason"]);
        assert_eq!(read[0].help, "Open now.");
        assert_eq!(values(SMALL)[0].values, ["a", "b"]);
    }

    #[test]
    fn a_page_that_is_out_of_date_is_found() {
        let old = page(&Repository::of(&[(TABLE, SMALL)]));
        let good = Repository::of(&[(TABLE, SMALL), RECORDS, (PAGE, &old)]);
        assert_eq!(check(&good), Vec::<String>::new());
        let newer = SMALL.replace("Open \\", "Opened \\");
        let bad = Repository::of(&[(TABLE, &newer), RECORDS, (PAGE, &old)]);
        assert_eq!(check(&bad).len(), 1);
    }

    #[test]
    fn a_name_that_is_not_in_the_table_is_found() {
        let page = page(&Repository::of(&[(TABLE, SMALL)]));
        let other = (
            "crates/raft-store/src/x.rs",
            "fn f() { counter!(\"holdfast_other_total\") }",
        );
        let found = check(&Repository::of(&[
            (TABLE, SMALL),
            RECORDS,
            other,
            (PAGE, &page),
        ]));
        assert!(
            found.len() == 1 && found[0].contains("holdfast_other_total"),
            "{found:?}"
        );
    }

    #[test]
    fn a_row_that_nothing_records_is_found() {
        let page = page(&Repository::of(&[(TABLE, SMALL)]));
        let found = check(&Repository::of(&[(TABLE, SMALL), (PAGE, &page)]));
        assert!(
            found.len() == 1 && found[0].contains("nothing records holdfast_open"),
            "{found:?}"
        );
    }
}
