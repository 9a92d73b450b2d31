//! Operators filter logs by target, so each target of a release must still exist: as a module that
//! logs, or in the table of moved modules.

use std::collections::{BTreeMap, BTreeSet};

use crate::repository::Repository;
use crate::rust::Source;

const RELEASED: &str = "tests/fixtures/log-targets.txt";
const MOVED: &str = "crates/node/src/config/log_targets.rs";
const MACROS: [&str; 5] = ["error!(", "warn!(", "info!(", "debug!(", "trace!("];

fn violations(repository: &Repository) -> Vec<String> {
    let table = Source::parse(repository.text(MOVED).unwrap());
    let end = table.code.find("];").unwrap();
    let strings = table.strings.iter().filter(|(at, _)| *at < end);
    let strings: Vec<&str> = strings.map(|(_, text)| text.as_str()).collect();
    let moved: BTreeMap<&str, &str> = strings.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    let modules: Vec<String> = repository
        .rust()
        .filter(|(_, source)| MACROS.iter().any(|name| source.code.contains(name)))
        .filter_map(|(path, _)| module_of(path))
        .collect();
    let targets: BTreeSet<&str> = modules
        .iter()
        .map(|module| moved.get(module.as_str()).copied().unwrap_or(module))
        .collect();
    let released = repository.text(RELEASED).unwrap().lines();
    released
        .filter(|target| !targets.contains(target))
        .map(|target| format!("nothing logs as {target}: add the module that took over to {MOVED}"))
        .collect()
}

fn module_of(path: &str) -> Option<String> {
    let (krate, file) = path.strip_prefix("crates/")?.split_once("/src/")?;
    let krate = krate.replace('-', "_");
    Some(match file.strip_suffix(".rs")? {
        "lib" => krate,
        module => format!("{krate}::{}", module.replace('/', "::")),
    })
}

#[test]
fn released_log_targets_still_exist() {
    crate::assert_none(&violations(&Repository::read()));
}

#[test]
fn a_moved_module_needs_an_entry() {
    let found = violations(&Repository::of(&[
        (RELEASED, "node::a\nnode::b\n"),
        (
            MOVED,
            r#"const KEPT: &[(&str, &str)] = &[("node::x::a", "node::a")];"#,
        ),
        ("crates/node/src/x/a.rs", "fn f() { info!(\"a\") }"),
        ("crates/node/src/x/b.rs", "fn f() { info!(\"b\") }"),
    ]));
    assert!(
        found.len() == 1 && found[0].contains("node::b"),
        "{found:?}"
    );
}
