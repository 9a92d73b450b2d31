//! Comments, scripts and pages that point to a section of our own documents point to one that is
//! there, and to no document that is not.

use crate::repository::{Repository, place};

/// What sections are cited of: how the citation begins, and the document.
const CITED: [(&str, &str); 2] = [
    ("DESIGN section", "docs/dev/DESIGN.md"),
    ("failover.md section", "docs/dev/failover.md"),
];
/// Documents that the sources must not lean on, since they are not here.
const ELSEWHERE: [&str; 2] = ["OPERATIONS section", "FACTS section"];

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let mut violations = Vec::new();
    let is_citing = |path: &str| {
        let ends = [".rs", ".proto", ".md", ".toml", ".sh", ".c", ".py", ".txt"];
        ends.iter().any(|end| path.ends_with(end)) && !path.starts_with("tests/tidy/")
    };
    for (path, text) in repository.files().filter(|(path, _)| is_citing(path)) {
        for (citation, document) in CITED {
            let sections = repository.text(document).unwrap_or_default();
            for (at, found) in text.match_indices(citation) {
                for number in numbers(&text[at + found.len()..]) {
                    if !has_section(sections, number) {
                        violations.push(format!(
                            "{}: {document} has no section {number:?}",
                            place(path, text, at)
                        ));
                    }
                }
            }
        }
        for elsewhere in ELSEWHERE {
            for (at, found) in text.match_indices(elsewhere) {
                violations.push(format!(
                    "{}: {found}: no such document here",
                    place(path, text, at)
                ));
            }
        }
    }
    violations
}

/// A heading `## NUMBER. TITLE`.
fn has_section(document: &str, number: &str) -> bool {
    let headings = document.lines().filter_map(|line| line.strip_prefix("## "));
    headings
        .filter_map(|heading| heading.split_once(". "))
        .any(|(found, _)| found == number)
}

/// The numbers behind `section`: ` 3`, or `s 9, 16 and 23`. Prose in their place is an empty
/// number, which no section has.
fn numbers(rest: &str) -> Vec<&str> {
    let several = rest.strip_prefix('s');
    let mut rest = several.unwrap_or(rest);
    let mut numbers = Vec::new();
    let mut before = " ";
    while let Some(next) = rest.strip_prefix(before) {
        let is_digit = |c: char| c.is_ascii_digit();
        let length = next.find(|c| !is_digit(c)).unwrap_or(next.len());
        // `section 22, 3.8.3.1` goes on with a section of the standard.
        let is_of_another =
            next[length..].starts_with('.') && next[length + 1..].starts_with(is_digit);
        if !numbers.is_empty() && (length == 0 || is_of_another) {
            break;
        }
        numbers.push(&next[..length]);
        rest = &next[length..];
        if several.is_none() {
            break;
        }
        before = if rest.starts_with(',') { ", " } else { " and " };
    }
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    const DESIGN: (&str, &str) = ("docs/dev/DESIGN.md", "## 1. Words\n## 12. More\n");
    const FAILOVER: (&str, &str) = ("docs/dev/failover.md", "## 9. Wills\n## 23. Tests\n");

    #[test]
    fn a_section_that_is_not_there_is_found() {
        let found = check(&Repository::of(&[
            DESIGN,
            ("a.rs", "// DESIGN section 12, flows\n"),
            ("b.rs", "\n// DESIGN section 2\n"),
            ("c.rs", "// OPERATIONS section 6\n"),
        ]));
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found[0].starts_with("b.rs:2: ") && found[1].starts_with("c.rs:1: "),
            "{found:?}"
        );
    }

    #[test]
    fn scripts_cite_sections_that_are_there() {
        let found = check(&Repository::of(&[
            FAILOVER,
            ("a.txt", "# also: failover.md section 9: twice, or never\n"),
            ("b.txt", "# also: failover.md sections 9, 16 and 23\n"),
            ("c.txt", "# also: failover.md section 24\n"),
            ("d.txt", "# also: failover.md section of wills\n"),
        ]));
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(
            found[0].starts_with("b.txt:1: ") && found[0].ends_with("\"16\""),
            "{found:?}"
        );
        assert!(
            found[1].starts_with("c.txt:1: ") && found[2].starts_with("d.txt:1: "),
            "{found:?}"
        );
    }

    #[test]
    fn a_document_that_is_gone_has_no_sections() {
        let script = ("a.txt", "# also: failover.md section 9\n");
        assert_eq!(check(&Repository::of(&[script])).len(), 1);
    }

    #[test]
    fn lists_of_sections_end_where_prose_begins() {
        assert_eq!(numbers(" 22, section 3.8.3.1"), ["22"]);
        assert_eq!(numbers("s 8 and 11), and what"), ["8", "11"]);
        assert_eq!(numbers("s 9, 16 and 23: node death"), ["9", "16", "23"]);
        assert_eq!(numbers("s 22 and 3.1.4"), ["22"]);
    }
}
