//! Decision records have unique numbers and the four standard sections, and are listed in the
//! index. A deleted record leaves a gap. Record 0002 justifies every dependency.

use std::collections::BTreeSet;

use crate::repository::Repository;

const DIRECTORY: &str = "docs/dev/decisions/";
const INDEX: &str = "docs/dev/decisions/README.md";
const DEPENDENCIES: &str = "docs/dev/decisions/0002-dependencies.md";
const SECTIONS: [&str; 4] = [
    "## Context",
    "## Decision",
    "## Trade-offs",
    "## When to revisit",
];
/// The length limit of a record.
const LINES_MAX: usize = 80;
/// The core dependencies, which need no justification.
const CORE: [&str; 9] = [
    "tokio",
    "openraft",
    "tonic",
    "prost",
    "rocksdb",
    "dashmap",
    "tracing",
    "metrics",
    "metrics-exporter-prometheus",
];

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let mut violations = Vec::new();
    let index = repository.text(INDEX).unwrap_or_default();
    let decisions = repository
        .files()
        .filter(|(path, _)| path.starts_with(DIRECTORY) && *path != INDEX);
    let mut numbers = BTreeSet::new();
    for (path, text) in decisions {
        let name = path.trim_start_matches(DIRECTORY);
        let number = name.split('-').next().unwrap_or_default();
        if number.len() != 4 || !number.bytes().all(|byte| byte.is_ascii_digit()) {
            violations.push(format!("{path}: the name must start with four digits"));
        }
        if !numbers.insert(number) {
            violations.push(format!("{path}: another record has the number {number}"));
        }
        if !text.starts_with(&format!("# {number}: ")) {
            violations.push(format!("{path}: does not start with its number and title"));
        }
        if !index.contains(&format!("]({name})")) {
            violations.push(format!("{path}: not listed in {INDEX}"));
        }
        for section in SECTIONS {
            if !text.lines().any(|line| line == section) {
                violations.push(format!("{path}: missing section {section:?}"));
            }
        }
        if text.lines().count() > LINES_MAX {
            violations.push(format!("{path}: longer than {LINES_MAX} lines"));
        }
    }
    violations.extend(unexplained_dependencies(repository));
    violations
}

fn unexplained_dependencies(repository: &Repository) -> Vec<String> {
    let manifest = repository.text("Cargo.toml").unwrap_or_default();
    let reasons = repository.text(DEPENDENCIES).unwrap_or_default();
    let explained = |name: &str| {
        let rows = reasons.lines().filter_map(|line| line.strip_prefix("| "));
        rows.filter_map(|row| row.split('|').next())
            .any(|cell| cell.split([',', ' ']).any(|word| word == name))
    };
    let table = manifest
        .split_once("[workspace.dependencies]")
        .map_or("", |(_, table)| table);
    table
        .lines()
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.contains("path = "))
        .filter_map(|line| line.split_once(" = "))
        .map(|(name, _)| name)
        .filter(|name| !name.starts_with('#') && !CORE.contains(name) && !explained(name))
        .map(|name| format!("Cargo.toml: {DEPENDENCIES} gives no reason for {name}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decision(number: &str) -> String {
        format!("# {number}: T\n{}\n", SECTIONS.join("\n"))
    }

    #[test]
    fn a_repeated_number_a_missing_section_and_an_invalid_title_are_found() {
        let (first, third) = (decision("0001"), decision("0003"));
        let second = decision("0002").replace(SECTIONS[2], "");
        let path = |name: &str| format!("{DIRECTORY}{name}.md");
        let good = [
            (path("0001-a"), first.as_str()),
            (path("0003-c"), third.as_str()),
        ];
        let bad = [
            (path("0001-a"), first.as_str()),
            (path("0001-c"), third.as_str()),
        ];
        let worse = [
            (path("0001-a"), first.as_str()),
            (path("0002-b"), second.as_str()),
        ];
        for (files, wanted) in [(&good[..], 0), (&bad[..], 2), (&worse[..], 1)] {
            let mut files: Vec<_> = files
                .iter()
                .map(|(path, text)| (path.as_str(), *text))
                .collect();
            let index = "[1](0001-a.md) [1](0001-c.md) [2](0002-b.md) [3](0003-c.md)";
            files.push((INDEX, index));
            let found = check(&Repository::of(&files));
            assert_eq!(found.len(), wanted, "{found:?}");
        }
    }

    #[test]
    fn a_record_missing_from_the_index_is_found() {
        let found = check(&Repository::of(&[
            ("docs/dev/decisions/0001-a.md", &decision("0001")),
            ("docs/dev/decisions/0002-b.md", &decision("0002")),
            (INDEX, "- [0001](0001-a.md) T\n"),
        ]));
        assert_eq!(
            found,
            ["docs/dev/decisions/0002-b.md: not listed in docs/dev/decisions/README.md"]
        );
    }

    #[test]
    fn a_dependency_without_a_reason_is_found() {
        let manifest = "[workspace.dependencies]\ncodec = { path = \"x\" }\ntokio = \"1\"\na = \"1\"\nb = \"1\"\n[profile]\nc = 1\n";
        let found = check(&Repository::of(&[
            ("Cargo.toml", manifest),
            (DEPENDENCIES, "| x, a | reason for b |\n"),
        ]));
        assert_eq!(
            found
                .iter()
                .filter(|line| line.starts_with("Cargo.toml"))
                .count(),
            1,
            "{found:?}"
        );
        assert!(
            found.iter().any(|line| line.ends_with("reason for b")),
            "{found:?}"
        );
    }
}
