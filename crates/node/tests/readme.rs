//! The commands in README.md are the ones that CI runs.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking; clippy takes helpers outside of #[test] for production code"
)]

use std::path::Path;

fn file(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let path = root.join(name);
    std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// The lines of the README's shell blocks, in order.
fn commands() -> Vec<String> {
    let mut is_shell = false;
    let mut commands = Vec::new();
    for line in file("README.md").lines() {
        if let Some(language) = line.strip_prefix("```") {
            is_shell = language == "sh";
        } else if is_shell {
            commands.push(line.to_owned());
        }
    }
    commands
}

/// The beginnings of the README's commands that a script looks up and runs: `$(readme '…')`.
fn looked_up(script: &str) -> Vec<String> {
    let after = script.split("$(readme '").skip(1);
    after
        .map(|rest| {
            let (start, _) = rest.split_once('\'').expect("a closing quote");
            start.to_owned()
        })
        .collect()
}

#[test]
fn the_readme_starts_with_the_two_commands() {
    let commands = commands();
    let first_two: Vec<&str> = commands.iter().take(2).map(String::as_str).collect();
    assert_eq!(first_two, ["make run", "make test"]);
}

#[test]
fn every_command_of_the_readme_is_run_by_ci() {
    let ci = file(".ci/run");
    assert!(ci.contains("scripts/try_demo.sh"), "CI tries the demo");
    let looked_up = looked_up(&file("scripts/try_demo.sh"));
    for command in commands() {
        let by_ci = ci.contains(&command);
        let by_script = looked_up.iter().any(|start| command.starts_with(start));
        assert!(by_ci || by_script, "CI never runs {command:?}");
    }
    let commands = commands();
    for start in looked_up {
        let exists = commands.iter().any(|command| command.starts_with(&start));
        assert!(exists, "README.md has no command {start:?}");
    }
}
