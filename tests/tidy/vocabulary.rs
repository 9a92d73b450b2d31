//! The product and its documentation avoid the phrases of the table in docs/dev/STYLE.md that have no
//! ordinary technical use.

use crate::repository::{Repository, is_test_file, place};

/// Each phrase, with the usual term.
const PHRASES: [(&str, &str); 16] = [
    ("folder", "directory"),
    ("folders", "directories"),
    ("whoever", "the caller, the client"),
    ("somebody", "the name of the actor"),
    ("everybody", "the name of the actors"),
    ("under way", "in flight, in progress"),
    ("for ever", "indefinitely"),
    ("for good", "permanently"),
    ("for people", "human-readable"),
    ("take part", "participate"),
    ("takes part", "participates"),
    ("takes no part", "does not participate"),
    ("carry out", "execute"),
    ("carries out", "executes"),
    ("carried out", "executed"),
    ("handed on", "forwarded"),
];
const CHECKED: [&str; 5] = ["README.md", "crates/", "deploy/", "docs/", "proto/"];
/// The table itself, and code of other projects.
const EXEMPT: [&str; 2] = ["docs/dev/STYLE.md", "crates/node/dashboard/vendor/"];

fn violations(repository: &Repository) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in repository.files() {
        let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if !is_below(&CHECKED) || is_below(&EXEMPT) || is_test_file(path) {
            continue;
        }
        let text = text.to_ascii_lowercase();
        for (phrase, usual) in PHRASES {
            for (at, _) in text.match_indices(phrase) {
                let is_whole = !text[..at].ends_with(char::is_alphanumeric)
                    && !text[at + phrase.len()..].starts_with(char::is_alphanumeric);
                if is_whole {
                    let place = place(path, &text, at);
                    found.push(format!("{place}: instead of {phrase:?}, use: {usual}"));
                }
            }
        }
    }
    found
}

#[test]
fn text_uses_the_usual_terms() {
    crate::assert_none(&violations(&Repository::read()));
}

#[test]
fn only_whole_phrases_are_found() {
    let text = "The data Folder.\nOnce for every node.\n";
    let found = violations(&Repository::of(&[("docs/a.md", text)]));
    assert_eq!(
        found,
        ["docs/a.md:1: instead of \"folder\", use: directory"]
    );
}
