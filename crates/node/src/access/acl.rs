//! Authorization: the ACL rules, compiled for one connection.
//!
//! Invariants:
//! - The first matching rule applies. If no rule matches, access is denied. If there are no rules
//!   at all, everything is allowed.
//! - A username or client identifier never widens a rule. If `%u` or `%c` would add a wildcard, a
//!   level or a leading `$` to a filter, an allow rule does not match, and a deny rule applies to
//!   every topic that the filter could stand for.
//! - A subscription is granted only if one allow rule covers every topic that it can match. Topics
//!   that an earlier rule denies are filtered out on delivery.
//! - Results are not cached per topic. The cost of a check is linear in the connection's rules.

mod rights;

use std::sync::Arc;

use codec::TopicFilter;

use crate::base::pattern::matches_pattern;
use crate::config::{AclRule, Actions, Permission, Who};

pub(crate) use rights::{Grant, Rights};

/// The client that the rules are compiled for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    /// The authenticated username.
    pub(crate) user: Option<&'a str>,
    /// The Client Identifier of the connection.
    pub(crate) client_id: &'a str,
    /// The groups from the client's token, or of its cluster user.
    pub(crate) groups: &'a [String],
}

/// A rule compiled for one connection.
#[derive(Debug)]
struct Rule {
    permission: Permission,
    actions: Actions,
    filters: Arc<[Box<str>]>,
}

/// Returns the rules that apply to a client, in order.
fn compile(rules: &[AclRule], subject: Subject<'_>) -> Box<[Rule]> {
    let applicable = rules.iter().filter(|rule| applies_to(&rule.who, subject));
    applicable
        .map(|rule| Rule {
            permission: rule.permission,
            actions: rule.actions,
            filters: filters(rule, subject),
        })
        .filter(|rule| !rule.filters.is_empty())
        .collect()
}

fn applies_to(who: &Who, subject: Subject<'_>) -> bool {
    match who {
        Who::All => true,
        Who::Anonymous => subject.user.is_none(),
        Who::User(pattern) => subject
            .user
            .is_some_and(|user| matches_pattern(pattern, user)),
        Who::Client(pattern) => matches_pattern(pattern, subject.client_id),
        Who::Group(name) => subject.groups.contains(name),
    }
}

/// Returns the filters of a rule for one client. All clients share them unless they contain `%u` or
/// `%c`.
fn filters(rule: &AclRule, subject: Subject<'_>) -> Arc<[Box<str>]> {
    let has_placeholder = |topic: &str| topic.contains("%u") || topic.contains("%c");
    if !rule.topics.iter().any(|topic| has_placeholder(topic)) {
        return Arc::clone(&rule.topics);
    }
    let own = rule.topics.iter().filter_map(|topic| {
        if !has_placeholder(topic) {
            return Some(topic.clone());
        }
        let own = substituted(topic, subject);
        match rule.permission {
            Permission::Allow => own,
            Permission::Deny => own.or_else(|| Some(covering_filter(topic))),
        }
    });
    own.collect()
}

/// Substitutes `%u` and `%c` in a filter. Returns `None` if a name is missing, or is not a literal
/// topic level.
fn substituted(topic: &str, subject: Subject<'_>) -> Option<Box<str>> {
    let mut filter = String::with_capacity(topic.len());
    let mut rest = topic;
    // Use a single pass, because a name may contain the text "%c".
    while let Some(at) = rest.find('%') {
        let (before, from) = rest.split_at(at);
        filter.push_str(before);
        let name = if from.starts_with("%u") {
            subject.user?
        } else if from.starts_with("%c") {
            subject.client_id
        } else {
            filter.push('%');
            rest = from.strip_prefix('%').unwrap_or_default();
            continue;
        };
        if name.is_empty() || name.contains(['+', '#', '/']) {
            return None;
        }
        filter.push_str(name);
        rest = from.get(2..).unwrap_or_default();
    }
    filter.push_str(rest);
    // A name that starts with `$` must not reach `$SYS` or similar, unless the rule itself does.
    let is_ordinary = !filter.starts_with('$') || topic.starts_with('$');
    (is_ordinary && TopicFilter::try_from(filter.as_str()).is_ok()).then(|| filter.into())
}

/// Returns a filter that covers every possible substitution of `%u` and `%c`.
fn covering_filter(topic: &str) -> Box<str> {
    let levels = topic.split('/');
    let fixed = levels.take_while(|level| !level.contains("%u") && !level.contains("%c"));
    let levels: Vec<&str> = fixed.chain(["#"]).collect();
    levels.join("/").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject<'a>(user: Option<&'a str>, client_id: &'a str) -> Subject<'a> {
        Subject {
            user,
            client_id,
            groups: &[],
        }
    }

    #[test]
    fn names_are_substituted_literally_or_not_at_all() {
        let whole = |user, client_id| substituted("a/%u-%c/100%/#", subject(user, client_id));
        assert_eq!(whole(Some("u"), "c").as_deref(), Some("a/u-c/100%/#"));
        assert_eq!(whole(Some("%c"), "c").as_deref(), Some("a/%c-c/100%/#"));
        assert_eq!(whole(Some("ü"), "c").as_deref(), Some("a/ü-c/100%/#"));
        assert_eq!(whole(None, "c"), None);
        for name in ["+", "#", "a/b", "", "x+"] {
            assert_eq!(whole(Some(name), "c"), None, "{name}");
            assert_eq!(whole(Some("u"), name), None, "{name}");
        }
        let first = |name| substituted("%u/#", subject(Some(name), "c"));
        assert_eq!(first("$SYS"), None);
        assert_eq!(first("$share"), None);
        let opened = substituted("$SYS/%u", subject(Some("$x"), "c"));
        assert_eq!(opened.as_deref(), Some("$SYS/$x"));
    }

    #[test]
    fn the_covering_filter_ends_before_the_first_placeholder() {
        for (topic, expected) in [
            ("a/%u/b", "a/#"),
            ("%c", "#"),
            ("a/b/x-%u", "a/b/#"),
            ("a/+/%c/#", "a/+/#"),
        ] {
            assert_eq!(&*covering_filter(topic), expected);
        }
    }
}
