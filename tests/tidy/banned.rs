//! Calls that have no place: channels without bound, tests that sleep instead of waiting for what
//! they want to see, and tests that fail on a slow machine because they limit a measured time.

use crate::repository::{Repository, is_test_file, place};
use crate::rust::Source;

/// Nothing grows without bound (G9).
const UNBOUNDED: [&str; 4] = [
    "unbounded_channel",
    "unbounded",
    "UnboundedSender",
    "UnboundedReceiver",
];
/// The one place where tests wait.
const WAITING: &str = "tests/support/wait.rs";
/// Files with so many more calls, each with the reason.
const SLEEPS: [(&str, usize, &str); 3] = [
    (
        "tests/support/process.rs",
        1,
        "polls a process's end, with a deadline",
    ),
    (
        "tests/support/client.rs",
        1,
        "the pause of a client that tries address after address, with a deadline",
    ),
    (
        "crates/raft-store/tests/common/cluster.rs",
        3,
        "its own waiting, with deadlines",
    ),
];

pub(crate) fn check(repository: &Repository) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, source) in repository
        .rust()
        .filter(|(path, _)| !path.starts_with("tests/tidy/"))
    {
        for (at, word) in source.words().filter(|(_, word)| UNBOUNDED.contains(word)) {
            violations.push(format!(
                "{}: {word} has no bound",
                place(path, &source.code, at)
            ));
        }
        let sleeps = sleeps_in_tests(path, &source);
        let allowed = SLEEPS
            .iter()
            .find(|(file, ..)| *file == path)
            .map_or(0, |(_, count, _)| *count);
        if path != WAITING && sleeps.len() > allowed {
            violations.extend(sleeps.into_iter().skip(allowed).map(|at| {
                let place = place(path, &source.code, at);
                format!("{place}: a test waits for a condition (`wait_until`), not for a time")
            }));
        }
        if path != WAITING {
            violations.extend(time_limits_in_tests(path, &source).into_iter().map(|at| {
                let place = place(path, &source.code, at);
                format!(
                    "{place}: a test records a duration (`testkit::timing`), and does not limit it"
                )
            }));
        }
    }
    violations
}

/// Calls of any function called `sleep`, or of its kin.
fn sleeps_in_tests(path: &str, source: &Source) -> Vec<usize> {
    let is_call = |at: usize, word: &str| {
        ["sleep", "sleep_until", "sleep_ms"].contains(&word)
            && source.code[at + word.len()..].starts_with('(')
    };
    let in_tests = |at: usize| is_test_file(path) || source.is_in_tests(at);
    source
        .words()
        .filter(|(at, word)| is_call(*at, word) && in_tests(*at))
        .map(|(at, _)| at)
        .collect()
}

/// Places where an `assert!` puts an upper bound on `elapsed()`, or on a variable that holds it.
fn time_limits_in_tests(path: &str, source: &Source) -> Vec<usize> {
    let code = &source.code;
    let variables: Vec<&str> = code.split(';').filter_map(elapsed_variable).collect();
    let is_asserted = |at: usize| {
        let statement = code[..at].rsplit([';', '{', '}']).next();
        statement.is_some_and(|statement| statement.contains("assert!("))
    };
    source
        .words()
        .filter(|(_, word)| *word == "elapsed" || variables.contains(word))
        .filter(|(at, _)| is_test_file(path) || source.is_in_tests(*at))
        .filter(|(at, word)| is_less_than(&code[at + word.len()..]) && is_asserted(*at))
        .map(|(at, _)| at)
        .collect()
}

/// The variable of a statement of the form `let NAME = ….elapsed()`.
fn elapsed_variable(statement: &str) -> Option<&str> {
    let (_, binding) = statement.strip_suffix(".elapsed()")?.rsplit_once("let ")?;
    Some(binding.split_once(" =")?.0)
}

/// Whether `<` or `<=` follows a value, after any calls without arguments, such as `.as_secs()`.
fn is_less_than(after_value: &str) -> bool {
    let mut rest = after_value.trim_start_matches("()").trim_start();
    while let Some(call) = rest.strip_prefix('.') {
        let after_name = call.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let Some(after_call) = after_name.strip_prefix("()") else {
            return false;
        };
        rest = after_call.trim_start();
    }
    rest.starts_with('<')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_asserted_upper_bound_on_a_measured_time_is_found() {
        let test = "tests/process/a.rs";
        for (path, text, wanted) in [
            (test, "assert!(began.elapsed() < LIMIT);", 1),
            (test, "assert!(a && began.elapsed().as_secs() <= 2);", 1),
            (
                test,
                "let took = began.elapsed(); assert!(took < LIMIT);",
                1,
            ),
            (
                test,
                "let took = began.elapsed(); assert!(took >= DELAY);",
                0,
            ),
            (test, "let took = count(); assert!(took < LIMIT);", 0),
            (test, "assert!(a); while began.elapsed() < LENGTH {}", 0),
            (WAITING, "assert!(began.elapsed() < limit);", 0),
            ("crates/node/src/a.rs", "assert!(a.elapsed() < LIMIT);", 0),
        ] {
            let found = check(&Repository::of(&[(path, text)]));
            assert_eq!(found.len(), wanted, "{path}: {text}");
        }
    }

    #[test]
    fn a_channel_without_bound_is_found_in_any_code() {
        let files = [(
            "crates/node/src/a.rs",
            "let (a, b) = mpsc::unbounded_channel();",
        )];
        assert_eq!(check(&Repository::of(&files)).len(), 1);
    }

    #[test]
    fn a_sleep_is_found_in_test_files_and_in_unit_tests_only() {
        let sleep = "async fn f() { tokio::time::sleep(x).await }";
        let unit = format!("{sleep}\n#[cfg(test)]\nmod tests {{ {sleep} }}\n");
        for (path, text, wanted) in [
            ("crates/node/src/a.rs", sleep, 0),
            ("crates/node/src/a.rs", unit.as_str(), 1),
            ("crates/node/tests/a.rs", sleep, 1),
            ("tests/process/a.rs", sleep, 1),
            ("tests/process/a.rs", "fn asleep() { fall_asleep(1) }", 0),
            (WAITING, sleep, 0),
        ] {
            assert_eq!(
                check(&Repository::of(&[(path, text)])).len(),
                wanted,
                "{path}: {text}"
            );
        }
    }

    #[test]
    fn an_exception_covers_what_it_was_given_for_and_no_more() {
        let (path, count, _) = SLEEPS[0];
        let text = "fn f() { sleep(x) }\n".repeat(count + 1);
        assert_eq!(check(&Repository::of(&[(path, &text)])).len(), 1);
    }
}
