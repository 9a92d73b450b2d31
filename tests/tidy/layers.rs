//! The top-level directories of `node` and `raft-store` are layers: a file imports only from its
//! own layer and from lower ones, so no import cycle crosses a directory.

use crate::repository::{Repository, is_test_file, place};
use crate::rust::Source;

/// The layers of one crate.
struct Layers {
    sources: &'static str,
    /// Modules that may import everything, including each other.
    top: &'static [&'static str],
    /// The remaining layers, highest first. Modules in the same row must not import each other.
    rows: &'static [&'static [&'static str]],
}

const NODE: Layers = Layers {
    sources: "crates/node/src/",
    top: &[
        "main",
        "lib",
        "cli",
        "demo",
        "server",
        "listener",
        "reload",
        "signals",
        "open_files",
    ],
    rows: &[
        &["sink"],
        &["bridge"],
        &["connection", "admin"],
        &["broker", "peer_service"],
        &["jobs", "liveness"],
        &["membership"],
        &["authentication", "connectors", "resources"],
        &["cluster"],
        &["access"],
        &["delivery"],
        &["transport"],
        &["metrics"],
        &["trace"],
        &["error"],
        &["config"],
        &["api"],
        &["base"],
    ],
};

const RAFT_STORE: Layers = Layers {
    sources: "crates/raft-store/src/",
    top: &["lib", "tests"],
    rows: &[
        &["maintenance", "propose"],
        &["raft"],
        &["transport"],
        &["replica"],
        &["storage"],
        &["machine"],
        &["model"],
        // Generated code, declared in lib.rs.
        &["proto"],
    ],
};

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, source) in repository.rust() {
        for layers in [NODE, RAFT_STORE] {
            layers.check(path, &source, &mut violations);
        }
    }
    violations
}

impl Layers {
    fn check(&self, path: &str, source: &Source, violations: &mut Vec<String>) {
        let module = path.strip_prefix(self.sources);
        let Some(module) = module.and_then(|path| path.strip_suffix(".rs")) else {
            return;
        };
        let own = module.split('/').next().unwrap_or(module);
        let Some(level) = self.level_of(own) else {
            violations.push(format!("{path}: {own} is not assigned to a layer"));
            return;
        };
        if level == 0 || is_test_file(path) {
            return;
        }
        for (at, used) in used(source, module.split('/').count()) {
            // Any other name is an item or a re-export of lib.rs, which is at the top.
            if used != own && self.level_of(used).unwrap_or(0) <= level {
                let place = place(path, &source.code, at);
                violations.push(format!("{place}: {own} must not use {used}"));
            }
        }
    }

    /// Returns the level of a module, where 0 is the top.
    fn level_of(&self, name: &str) -> Option<usize> {
        if self.top.contains(&name) {
            return Some(0);
        }
        let row = self.rows.iter().position(|row| row.contains(&name));
        row.map(|row| row + 1)
    }
}

/// Returns the names that non-test code imports from the crate root: `crate::NAME`,
/// `crate::{NAME, …}`, and `super::…::NAME` in a file `depth` levels deep.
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
        let found = check(&Repository::of(&[(
            &format!("{}{path}", NODE.sources),
            code,
        )]));
        let is_as_expected = found.len() == expected.len()
            && found
                .iter()
                .zip(expected)
                .all(|(found, expected)| found.ends_with(expected));
        assert!(is_as_expected, "{path}: {found:?}");
    }

    #[test]
    fn a_file_uses_its_own_directory_and_those_below() {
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
    fn siblings_and_the_top_cannot_be_imported() {
        let code = "use crate::connection::x;\nuse crate::server::y;\n";
        let expected = ["admin must not use connection", "admin must not use server"];
        assert_found("admin/clients.rs", code, &expected);
    }

    #[test]
    fn raft_store_imports_point_down_and_cannot_hide_behind_a_re_export() {
        let found = |code| {
            check(&Repository::of(&[(
                "crates/raft-store/src/storage/db.rs",
                code,
            )]))
        };
        assert_eq!(found("use crate::model::ids::ShardId;").len(), 0);
        assert_eq!(found("use crate::raft::shard::Shard;").len(), 1);
        assert_eq!(found("use crate::Shard;").len(), 1);
    }

    #[test]
    fn a_new_directory_must_be_assigned_to_a_layer() {
        assert_found("misc/x.rs", "", &["misc is not assigned to a layer"]);
    }
}
