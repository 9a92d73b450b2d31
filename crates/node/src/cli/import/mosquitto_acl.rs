//! Converts a Mosquitto ACL file to `[[acl]]` tables.

use std::path::Path;

use super::mosquitto::{Keys, quoted, table};
use super::mosquitto_notes::{Note, Warning};
use crate::base::text_file;
use crate::config::{AclRule, RuleText};

/// The rules of the `topic` lines or of the `pattern` lines. In Mosquitto, deny rules take
/// precedence over allow rules, even across several sections for the same user.
#[derive(Debug, Default)]
struct Group {
    denied: Vec<RuleText>,
    allowed: Vec<RuleText>,
}

/// Converts an ACL file to TOML. The rules for anonymous clients and for users precede the
/// `pattern` rules, which apply to all clients.
pub(super) fn convert(path: &Path, text: &str, notes: &mut Vec<Note>) -> String {
    let mut who = "anonymous".to_owned();
    let mut users = Group::default();
    let mut patterns = Group::default();
    for (line, text) in text_file::lines(text) {
        let mut note = |warning: Warning| {
            notes.push(Note {
                file: path.display().to_string(),
                line,
                text: text.to_owned(),
                warning,
            });
        };
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let rest = rest.trim();
        match word {
            "user" => {
                who = format!("user:{}", rest.replace('*', "?"));
                if rest.contains('*') {
                    note(Warning::AclWildcardUser);
                    who.clear();
                }
            }
            "topic" | "pattern" => {
                let is_pattern = word == "pattern";
                if let Some(warning) = placeholder_mismatch(is_pattern, rest) {
                    note(warning);
                    continue;
                }
                let who = if is_pattern { "all" } else { &who };
                let Some(rule) = rule(who, rest) else {
                    note(Warning::AclRule);
                    continue;
                };
                let group = if is_pattern {
                    &mut patterns
                } else {
                    &mut users
                };
                if !who.is_empty() {
                    let rules = if rule.deny.is_empty() {
                        &mut group.allowed
                    } else {
                        &mut group.denied
                    };
                    rules.push(rule);
                }
            }
            _ => note(Warning::AclKeyword),
        }
    }
    let mut toml = String::new();
    for Group { denied, allowed } in [users, patterns] {
        for rule in denied.into_iter().chain(allowed) {
            table(&mut toml, "[[acl]]", &keys(&rule));
        }
    }
    toml
}

/// Returns a warning if `%c` or `%u` would have a different meaning in Holdfast.
fn placeholder_mismatch(is_pattern: bool, text: &str) -> Option<Warning> {
    let names = ["%c", "%u"];
    let is_within = |level: &str| {
        names
            .iter()
            .any(|name| level.contains(name) && level != *name)
    };
    if !is_pattern && names.iter().any(|name| text.contains(name)) {
        return Some(Warning::AclLiteralPlaceholder);
    }
    let topic = text.rsplit(char::is_whitespace).next().unwrap_or_default();
    // Mosquitto 2.0 expands them within a level, so skipping a deny rule would widen access.
    let is_deny = text.split_whitespace().next() == Some("deny");
    let is_partial = is_pattern && !is_deny && topic.split('/').any(is_within);
    is_partial.then_some(Warning::AclPartialPlaceholder)
}

fn rule(who: &str, text: &str) -> Option<RuleText> {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let (allow, deny, topic): (&[&str], &[&str], &str) = match word {
        "read" => (&["subscribe"], &[], rest),
        "write" => (&["publish"], &[], rest),
        "readwrite" => (&["publish", "subscribe"], &[], rest),
        "deny" => (&[], &["publish", "subscribe"], rest),
        _ => (&["publish", "subscribe"], &[], text),
    };
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let rule = RuleText {
        who: who.to_owned(),
        allow: words(allow),
        deny: words(deny),
        topics: vec![topic.trim().to_owned()],
    };
    let is_valid = who.is_empty() || AclRule::parse(&rule).is_ok();
    is_valid.then_some(rule)
}

fn keys(rule: &RuleText) -> Keys {
    let list = |words: &[String]| {
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        format!("[{}]", words.join(", "))
    };
    let mut keys = Keys::from([("who", quoted(&rule.who)), ("topics", list(&rule.topics))]);
    if rule.deny.is_empty() {
        keys.insert("allow", list(&rule.allow));
    } else {
        keys.insert("deny", list(&rule.deny));
    }
    keys
}
