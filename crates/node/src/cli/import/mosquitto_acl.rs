//! Converts a Mosquitto ACL file to `[[acl]]` tables.

use std::collections::BTreeSet;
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

/// The result of a conversion.
#[derive(Debug)]
pub(super) struct Rules {
    pub(super) toml: String,
    /// Whether a client with a username may be denied something that an anonymous client may do.
    pub(super) favor_anonymous: bool,
}

/// Converts an ACL file to TOML. The rules for anonymous clients and for users precede the
/// `pattern` rules.
pub(super) fn convert(path: &Path, text: &str, notes: &mut Vec<Note>) -> Rules {
    let mut who = "anonymous".to_owned();
    let mut is_wildcard = false;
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
                who = format!("user:{rest}");
                is_wildcard = rest.contains('*');
                if is_wildcard {
                    note(Warning::AclWildcardUser);
                }
            }
            "topic" | "pattern" => {
                let (who, group) = match word {
                    "pattern" => ("all", &mut patterns),
                    _ => (who.as_str(), &mut users),
                };
                let Some(mut rule) = rule(who, rest) else {
                    note(Warning::AclRule);
                    continue;
                };
                let is_literal = word == "topic" && has_placeholder(rest);
                if is_literal {
                    note(Warning::AclLiteralPlaceholder);
                    rule.topics = rule.topics.iter().map(|topic| widened(topic)).collect();
                }
                // Mosquitto skips this line for an anonymous client. Holdfast would deny that client
                // every topic that the filter could stand for.
                if word == "pattern" && !rule.deny.is_empty() && rest.contains("%u") {
                    "user:*".clone_into(&mut rule.who);
                }
                // Skipping a deny rule would widen access.
                if !rule.deny.is_empty() {
                    group.denied.push(rule);
                } else if word == "pattern" || !(is_literal || is_wildcard) {
                    group.allowed.push(rule);
                }
            }
            _ => note(Warning::AclKeyword),
        }
    }
    let favor_anonymous = favors_anonymous(&users, &patterns);
    patterns
        .denied
        .extend(deny_names_with_wildcards(&patterns.allowed));
    let mut toml = String::new();
    for Group { denied, allowed } in [users, patterns] {
        for rule in denied.into_iter().chain(allowed) {
            table(&mut toml, "[[acl]]", &keys(&rule));
        }
    }
    Rules {
        toml,
        favor_anonymous,
    }
}

/// Computes [`Rules::favor_anonymous`] from the `topic` lines and the `pattern` lines.
fn favors_anonymous(users: &Group, patterns: &Group) -> bool {
    let is_anonymous = |rule: &RuleText| rule.who == "anonymous";
    let denies_by_name = users.denied.iter().any(|rule| !is_anonymous(rule))
        || patterns
            .denied
            .iter()
            .flat_map(|rule| &rule.topics)
            .any(|it| it.contains("%u"));
    users.allowed.iter().any(is_anonymous) || (denies_by_name && !patterns.allowed.is_empty())
}

/// Returns the rules that withhold the `allowed` patterns from a client whose username or client ID
/// contains `+` or `#`, as Mosquitto does.
fn deny_names_with_wildcards(allowed: &[RuleText]) -> Vec<RuleText> {
    let mut rules = Vec::new();
    for (kind, placeholder) in [("user", "%u"), ("client", "%c")] {
        // A filter that needs such a name matches nothing anyway.
        let topics: BTreeSet<&String> = allowed
            .iter()
            .flat_map(|rule| &rule.topics)
            .filter(|topic| !topic.contains(placeholder))
            .collect();
        if topics.is_empty() {
            continue;
        }
        for wildcard in ['+', '#'] {
            rules.push(RuleText {
                who: format!("{kind}:*{wildcard}*"),
                allow: Vec::new(),
                deny: vec!["publish".to_owned(), "subscribe".to_owned()],
                topics: topics.iter().copied().cloned().collect(),
            });
        }
    }
    rules
}

pub(super) fn has_placeholder(text: &str) -> bool {
    text.contains("%c") || text.contains("%u")
}

/// Replaces each level that contains a placeholder with `+`.
pub(super) fn widened(topic: &str) -> String {
    let levels = topic.split('/');
    let levels = levels.map(|level| if has_placeholder(level) { "+" } else { level });
    levels.collect::<Vec<_>>().join("/")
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
    AclRule::parse(&rule).is_ok().then_some(rule)
}

pub(super) fn keys(rule: &RuleText) -> Keys {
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
