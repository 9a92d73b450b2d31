//! A doc comment is read in a tooltip, alone: "Both." or "The same, later." says nothing there.

use crate::repository::Repository;

/// What points at a neighbour that the reader of a tooltip does not see.
const POINTERS: [&str; 3] = ["The same", "Both", "Those"];

/// Doc comments in the crates' sources that say nothing when read alone.
fn violations(repository: &Repository) -> Vec<String> {
    let mut found = Vec::new();
    for (path, source) in repository.rust() {
        if !path.starts_with("crates/") || !path.contains("/src/") {
            continue;
        }
        let lines: Vec<&str> = source.comments.split_inclusive('\n').collect();
        let (mut offset, mut before_is_doc) = (0, false);
        for (index, line) in lines.iter().enumerate() {
            let is_doc = doc(line).is_some();
            if is_doc && !before_is_doc && !source.is_in_tests(offset) {
                let paragraph = first_paragraph(&lines[index..]);
                if says_nothing(&paragraph) {
                    found.push(format!("{path}:{}: {paragraph:?}", index + 1));
                }
            }
            before_is_doc = is_doc;
            offset += line.len();
        }
    }
    found
}

fn doc(line: &str) -> Option<&str> {
    line.trim().strip_prefix("///").map(str::trim)
}

fn first_paragraph(lines: &[&str]) -> String {
    let texts = lines.iter().map_while(|line| doc(line));
    let paragraph: Vec<&str> = texts.take_while(|text| !text.is_empty()).collect();
    paragraph.join(" ")
}

fn says_nothing(paragraph: &str) -> bool {
    POINTERS.iter().any(|pointer| {
        let rest = paragraph.strip_prefix(pointer);
        rest.is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
    })
}

#[test]
fn a_doc_comment_says_something_when_read_alone() {
    crate::assert_none(&violations(&Repository::read()));
}

#[test]
fn a_comment_that_points_elsewhere_is_found() {
    let text = "/// Both.\nfn a() {}\n/// The same, as it changes while people watch.\nfn b() {}\n\
                /// Bytes that wait to be sent.\nfn c() {}\n#[cfg(test)]\nmod tests {\n/// One.\nfn d() {}\n}\n";
    let found = violations(&Repository::of(&[("crates/codec/src/a.rs", text)]));
    assert_eq!(found.len(), 2, "{found:?}");
}
