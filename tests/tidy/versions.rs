//! The binary and its packages, the image of the chart and the manifests, and the changelog have one version.
//! Otherwise a new image starts no rollout, or a cluster mixes releases. The chart has a version of its own.

use crate::repository::{Repository, place};

/// Each file, and the text that precedes every version in it.
const PLACES: [(&str, &str); 6] = [
    ("deploy/helm/holdfast/Chart.yaml", "\nappVersion: \""),
    ("deploy/helm/holdfast/ci/production-values.yaml", " tag: \""),
    ("deploy/helm/holdfast/README.md", ".com/holdfast:"),
    ("deploy/docker/Dockerfile", "-t holdfast:"),
    (
        "deploy/kubernetes/holdfast.yaml",
        "app.kubernetes.io/version: \"",
    ),
    ("deploy/kubernetes/holdfast.yaml", "image: \"holdfast:"),
];
const CHANGELOG: &str = "docs/CHANGELOG.md";

fn leading_version(text: &str) -> &str {
    let mut parts = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    parts.next().unwrap_or_default()
}

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let text_of = |path| repository.text(path).unwrap_or_default();
    let first_after = |path, before| {
        text_of(path)
            .split_once(before)
            .map_or("", |(_, rest)| leading_version(rest))
    };
    let version = first_after("Cargo.toml", "\nversion = \"");
    let mut violations = Vec::new();
    if first_after(CHANGELOG, "\n## ") != version {
        violations.push(format!("{CHANGELOG}: the first section is not {version}"));
    }
    for (path, before) in PLACES {
        let text = text_of(path);
        if !text.contains(before) {
            violations.push(format!("{path}: no version after {before:?}"));
        }
        for (at, _) in text.match_indices(before) {
            let at = at + before.len();
            if leading_version(&text[at..]) != version {
                violations.push(format!("{}: expected {version}", place(path, text, at)));
            }
        }
    }
    violations
}

#[test]
fn a_version_that_was_left_behind_is_found() {
    let repository = Repository::of(&[
        ("Cargo.toml", "\nversion = \"1.2.0\""),
        (CHANGELOG, "\n## Unreleased\n## 1.2.0"),
        (PLACES[0].0, "\nversion: 7.0.0\nappVersion: \"1.1.0\""),
    ]);
    let violations = check(&repository);
    assert!(violations[0].starts_with(CHANGELOG), "{violations:?}");
    assert!(
        violations[1].ends_with("Chart.yaml:3: expected 1.2.0"),
        "{violations:?}"
    );
}
