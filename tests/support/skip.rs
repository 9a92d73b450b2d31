//! Reporting of skipped tests. Only tests on the allow list may be skipped.

use std::io::Write;

/// One name per line; lines that start with `#` are comments.
const ALLOWED: &str = include_str!("../allowed_skips");

/// Prints `SKIP: name: reason`, bypassing output capture. The caller then returns.
///
/// # Panics
/// When `name` is not in `tests/allowed_skips`.
pub fn skip(name: &str, reason: &str) {
    assert!(
        is_allowed(name),
        "{name} wants to be skipped ({reason}) but is not in tests/allowed_skips"
    );
    report(&format!("SKIP: {name}: {reason}"));
}

/// Prints one line, bypassing output capture, for figures that are useful even if the test passes.
pub fn report(line: &str) {
    // A closed stderr only loses the line.
    drop(writeln!(std::io::stderr(), "{line}"));
}

fn is_allowed(name: &str) -> bool {
    ALLOWED
        .lines()
        .map(str::trim)
        .any(|line| !line.starts_with('#') && line == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_test_can_not_be_skipped() {
        assert!(!is_allowed("no such test"));
        assert!(!is_allowed("# paho_mqtt_works_against_the_cluster"));
        assert!(is_allowed("paho_mqtt_works_against_the_cluster"));
    }
}
