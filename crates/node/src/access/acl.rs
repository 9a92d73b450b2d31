//! Authorization: the ACL rules, compiled for one connection.
//!
//! Invariants:
//! - The first matching rule applies. If no rule matches, access is denied. If there are no rules
//!   at all, `auth.acl_default` decides.
//! - A username or client identifier never widens a rule. If `%u` or `%c` would add a wildcard, a
//!   level or a leading `$` to a filter, an allow rule does not match, and a deny rule applies to
//!   every topic that the filter could stand for.
//! - A subscription is granted only if one allow rule covers every topic that it can match, or with
//!   `auth.acl_wide_subscriptions` any of them. Denied topics are filtered out on delivery.
//! - Results are not cached per topic. The cost of a check is linear in the connection's rules.

mod compare;
mod history;
mod rights;

use std::sync::Arc;

use codec::TopicFilter;

use crate::base::pattern::matches_pattern;
use crate::config::{AclDefault, AclRule, Actions, Permission, Who, WideSubscriptions};

pub(crate) use crate::config::{ClientRule, QosSet, RuleTopic};
pub(crate) use compare::RightsChange;
pub(crate) use history::{AclHistory, EarlierRights, Withholding};
pub(crate) use rights::{Grant, Rights};

/// The ACL rules of a node in evaluation order, with the settings that affect their decisions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Acl {
    pub(crate) rules: Vec<AclRule>,
    pub(crate) default: AclDefault,
    pub(crate) wide_subscriptions: WideSubscriptions,
}

impl Acl {
    /// Returns an ACL that allows nothing.
    pub(crate) fn deny_all() -> Self {
        Self {
            rules: Vec::new(),
            default: AclDefault::Deny,
            wide_subscriptions: WideSubscriptions::Reject,
        }
    }

    /// Returns an ACL with the default settings.
    #[cfg(test)]
    pub(crate) fn of(rules: Vec<AclRule>) -> Self {
        Self {
            rules,
            default: AclDefault::AllowIfEmpty,
            ..Self::deny_all()
        }
    }

    /// Returns whether there is nothing to enforce.
    pub(crate) fn allows_everything(&self) -> bool {
        self.rules.is_empty() && self.default == AclDefault::AllowIfEmpty
    }
}

/// The client that the rules are compiled for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    /// The authenticated username.
    pub(crate) user: Option<&'a str>,
    /// The Client Identifier of the connection.
    pub(crate) client_id: &'a str,
    /// The groups from the client's token, or of its cluster user.
    pub(crate) groups: &'a [String],
    /// The rules from `auth.http` for this client, which are evaluated before all others.
    pub(crate) rules: &'a [ClientRule],
}

/// A rule compiled for one connection.
#[derive(Debug, PartialEq, Eq)]
struct Rule {
    permission: Permission,
    actions: Actions,
    filters: Arc<[Box<str>]>,
    matching: Matching,
    qos: QosSet,
    retain: Option<bool>,
}

/// How the filters of a rule are compared with a topic or a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Matching {
    /// As topic filters.
    Filter,
    /// As plain text.
    Exact,
}

/// Returns the rules that apply to a client, in order.
fn compile(rules: &[AclRule], subject: Subject<'_>) -> Box<[Rule]> {
    let own = subject.rules.iter().map(|rule| {
        let (matching, filter) = match &rule.topic {
            RuleTopic::Filter(filter) => (Matching::Filter, filter),
            RuleTopic::Exact(text) => (Matching::Exact, text),
        };
        Rule {
            permission: rule.permission,
            actions: rule.actions,
            filters: [filter.clone()].into(),
            matching,
            qos: rule.qos,
            retain: rule.retain,
        }
    });
    let applicable = rules.iter().filter(|rule| applies_to(&rule.who, subject));
    let general = applicable.map(|rule| Rule {
        permission: rule.permission,
        actions: rule.actions,
        filters: filters(rule, subject),
        matching: Matching::Filter,
        qos: QosSet::ALL,
        retain: None,
    });
    own.chain(general)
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
    let own = rule.topics.iter().flat_map(|topic| {
        if !has_placeholder(topic) {
            return [Some(topic.clone()), None];
        }
        let own = substituted(topic, subject);
        // A name that starts with `$` must not reach `$SYS` or similar, unless the rule itself does.
        let is_ordinary = own
            .as_ref()
            .is_some_and(|own| !own.starts_with('$') || topic.starts_with('$'));
        match rule.permission {
            _ if is_ordinary => [own, None],
            Permission::Allow => [None, None],
            Permission::Deny => [own, Some(covering_filter(topic))],
        }
    });
    own.flatten().collect()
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
    TopicFilter::try_from(filter.as_str())
        .is_ok()
        .then(|| filter.into())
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

    pub(super) fn rule(
        permission: Permission,
        who: Who,
        actions: &str,
        topics: &[&str],
    ) -> AclRule {
        AclRule {
            who,
            permission,
            actions: Actions {
                publish: actions.contains('p'),
                subscribe: actions.contains('s'),
            },
            topics: topics.iter().map(|topic| Box::from(*topic)).collect(),
        }
    }

    pub(super) fn rights(rules: &[AclRule], user: Option<&str>, groups: &[&str]) -> Rights {
        let groups: Vec<String> = groups.iter().map(|name| (*name).to_owned()).collect();
        let subject = Subject {
            user,
            client_id: "c1",
            groups: &groups,
            rules: &[],
        };
        Rights::new(&Acl::of(rules.to_vec()), subject)
    }

    pub(super) fn subject<'a>(user: Option<&'a str>, client_id: &'a str) -> Subject<'a> {
        Subject {
            user,
            client_id,
            groups: &[],
            rules: &[],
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
    }

    #[test]
    fn a_name_with_a_leading_dollar_sign_is_denied_but_not_allowed() {
        let of = |permission, topic| {
            filters(
                &rule(permission, Who::All, "s", &[topic]),
                subject(Some("$SYS"), "c"),
            )
            .join(" ")
        };
        assert_eq!(of(Permission::Allow, "%u/#"), "");
        assert_eq!(of(Permission::Deny, "%u/#"), "$SYS/# #");
        assert_eq!(of(Permission::Allow, "$SYS/%u"), "$SYS/$SYS");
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
