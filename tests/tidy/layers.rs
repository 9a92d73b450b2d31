//! The layers of `crates/node/src`: a file uses its own folder and those below it. So a reader can
//! take each folder by itself, and no circle of imports leaves one.

use crate::repository::{Repository, is_test_file, place};
use crate::rust::Source;

const SOURCES: &str = "crates/node/src/";
/// Starts and stops the process and its parts; may use everything.
const TOP: [&str; 9] = [
    "main",
    "lib",
    "cli",
    "demo",
    "server",
    "listener",
    "reload",
    "signals",
    "open_files",
];
/// The layers below, from above; those in one row do not know each other.
const LAYERS: [&[&str]; 11] = [
    &["bridge"],
    &["connection", "admin"],
    &["cluster"],
    &["access"],
    &["delivery"],
    &["transport"],
    &["metrics"],
    &["trace"],
    &["error"],
    &["config"],
    &["base"],
];

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, source) in repository.rust() {
        let Some(module) = path
            .strip_prefix(SOURCES)
            .and_then(|path| path.strip_suffix(".rs"))
        else {
            continue;
        };
        let (own, depth) = (first(module), module.split('/').count());
        let Some(level) = level_of(own) else {
            violations.push(format!("{path}: {own} has no place among the layers"));
            continue;
        };
        if is_test_file(path) {
            continue;
        }
        for (at, used) in used(&source, depth) {
            // What is no layer is a function of lib.rs.
            let is_below = level_of(used).unwrap_or(0) > level;
            if used != own && !is_below && level > 0 {
                let place = place(path, &source.code, at);
                violations.push(format!("{place}: {own} must not use {used}"));
            }
        }
    }
    violations
}

fn first(module: &str) -> &str {
    module.split('/').next().unwrap_or(module)
}

/// 0 is the top; `None`: no layer of this name.
fn level_of(name: &str) -> Option<usize> {
    if TOP.contains(&name) {
        return Some(0);
    }
    let below = LAYERS.iter().position(|row| row.contains(&name));
    below.map(|row| row + 1)
}

/// What the code outside of unit tests takes from the root of the crate: `crate::NAME`,
/// `crate::{NAME, …}`, and `super::…::NAME` of a file so many folders deep.
fn used(source: &Source, depth: usize) -> Vec<(usize, &str)> {
    let to_root = "super::".repeat(depth);
    let mut found = Vec::new();
    for root in ["crate::", &to_root] {
        for (at, _) in source.code.match_indices(root) {
            let before = source.code[..at].chars().next_back();
            let continues = before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':');
            if continues || source.is_in_tests(at) {
                continue;
            }
            let names = &source.code[at + root.len()..];
            match names.strip_prefix('{') {
                None => found.push((at, word(names))),
                Some(group) => found.extend(names_of(group).map(|name| (at, name))),
            }
        }
    }
    found
}

fn word(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}

/// The first name of each path in a group, up to the brace that closes it.
fn names_of(group: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let mut starts = vec![0];
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => starts.push(at + 1),
            _ => {}
        }
    }
    let names = starts
        .into_iter()
        .map(|start| word(group[start..].trim_start()));
    names.filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_found(path: &str, code: &str, expected: &[&str]) {
        let found = check(&Repository::of(&[(&format!("{SOURCES}{path}"), code)]));
        let is_as_expected = found.len() == expected.len()
            && found
                .iter()
                .zip(expected)
                .all(|(found, expected)| found.ends_with(expected));
        assert!(is_as_expected, "{path}: {found:?}");
    }

    #[test]
    fn a_file_uses_its_own_folder_and_those_below() {
        let code =
            "use crate::cluster::broker::Broker;\nuse crate::base::clock;\nuse super::wire;\n";
        assert_found("connection/publish.rs", code, &[]);
        assert_found("cluster/lease.rs", code, &[]);
        let upwards = "delivery must not use cluster";
        assert_found("delivery/mailbox.rs", code, &[upwards]);
        assert_found("delivery.rs", "use crate::cluster::x;", &[upwards]);
        assert_found("server.rs", code, &[]);
    }

    #[test]
    fn every_way_to_name_a_layer_is_seen() {
        let expected = ["access must not use admin"];
        for code in [
            "fn f() { crate::admin::f() }",
            "use crate::{base::{clock, pem}, admin::x};",
            "use super::super::admin::x;",
            "use crate::{\n    admin,\n    config,\n};",
        ] {
            assert_found("access/acl.rs", code, &expected);
        }
        assert_found("access.rs", "use super::admin;", &expected);
        let others =
            "// crate::admin\nuse super::admin;\n#[cfg(test)]\nmod tests { use crate::admin; }";
        assert_found("access/acl.rs", others, &[]);
    }

    #[test]
    fn neighbours_do_not_know_each_other_and_nobody_uses_the_top() {
        let code = "use crate::connection::x;\nuse crate::server::y;\n";
        let expected = ["admin must not use connection", "admin must not use server"];
        assert_found("admin/clients.rs", code, &expected);
    }

    #[test]
    fn a_new_folder_must_be_given_a_place() {
        assert_found("misc/x.rs", "", &["misc has no place among the layers"]);
    }
}
