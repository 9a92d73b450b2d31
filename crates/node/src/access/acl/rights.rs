//! Checks publishes, deliveries and subscriptions against the ACL rules of one connection.

use codec::{TopicFilter, TopicName};
use router::{covers, overlap};

use super::{Rule, Subject, compile};
use crate::config::{AclRule, Actions, Permission};

/// The permissions of one connection, valid until the ACL rules change.
#[derive(Debug)]
pub(crate) struct Rights {
    /// `None` if there are no ACL rules, which allows everything.
    rules: Option<Box<[Rule]>>,
}

/// The result of authorizing a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// Every matching message may be delivered.
    Full,
    /// Some matching topics are denied, and must be filtered out on delivery.
    Partial,
    /// The subscription is rejected.
    Denied,
}

impl Rights {
    /// Compiles the rules that apply to one client.
    pub(crate) fn new(rules: &[AclRule], subject: Subject<'_>) -> Self {
        Self {
            rules: (!rules.is_empty()).then(|| compile(rules, subject)),
        }
    }

    /// Returns whether there are any ACL rules to check.
    pub(crate) fn are_limited(&self) -> bool {
        self.rules.is_some()
    }

    /// Returns whether the client may publish to a topic, directly or with its Will Message.
    pub(crate) fn may_publish(&self, topic: &TopicName) -> bool {
        self.may(topic, |actions| actions.publish)
    }

    /// Returns whether the client may receive messages on a topic.
    pub(crate) fn may_receive(&self, topic: &TopicName) -> bool {
        self.may(topic, |actions| actions.subscribe)
    }

    fn may(&self, topic: &TopicName, has_action: impl Fn(Actions) -> bool) -> bool {
        let Some(rules) = &self.rules else {
            return true;
        };
        let topic = topic.as_str();
        let is_match = |rule: &&Rule| {
            has_action(rule.actions) && rule.filters.iter().any(|filter| covers(filter, topic))
        };
        rules
            .iter()
            .find(is_match)
            .is_some_and(|rule| rule.permission == Permission::Allow)
    }

    /// Authorizes a subscription. A shared subscription is checked by the filter after its share
    /// name, and is never granted partially: a filtered message would be lost to the other members.
    pub(crate) fn grant(&self, filter: &TopicFilter) -> Grant {
        let Some(rules) = &self.rules else {
            return Grant::Full;
        };
        let inner = filter.share().map(|(_, inner)| inner);
        let is_shared = inner.is_some();
        let filter = inner.as_ref().unwrap_or(filter).as_str();
        let mut granted = Grant::Full;
        for rule in rules.iter().filter(|rule| rule.actions.subscribe) {
            let is_covered = rule.filters.iter().any(|own| covers(own, filter));
            match rule.permission {
                Permission::Allow if is_covered => {
                    let is_refused = is_shared && granted == Grant::Partial;
                    return if is_refused { Grant::Denied } else { granted };
                }
                Permission::Deny if is_covered => return Grant::Denied,
                Permission::Deny if rule.filters.iter().any(|own| overlap(own, filter)) => {
                    granted = Grant::Partial;
                }
                Permission::Allow | Permission::Deny => {}
            }
        }
        Grant::Denied
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Who;

    fn rule(permission: Permission, who: Who, actions: &str, topics: &[&str]) -> AclRule {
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

    fn rights(rules: &[AclRule], user: Option<&str>, groups: &[&str]) -> Rights {
        let groups: Vec<String> = groups.iter().map(|name| (*name).to_owned()).collect();
        let subject = Subject {
            user,
            client_id: "c1",
            groups: &groups,
        };
        Rights::new(rules, subject)
    }

    fn topic(text: &str) -> TopicName {
        TopicName::try_from(text).unwrap()
    }

    fn grant(rights: &Rights, filter: &str) -> Grant {
        rights.grant(&TopicFilter::try_from(filter).unwrap())
    }

    use Permission::{Allow, Deny};

    #[test]
    fn the_default_is_allow_without_rules_and_deny_with_rules() {
        let open = rights(&[], None, &[]);
        assert!(!open.are_limited() && open.may_publish(&topic("a")));
        assert_eq!(grant(&open, "#"), Grant::Full);
        let rules = [rule(Allow, Who::User("alice".to_owned()), "p", &["a/#"])];
        let alice = rights(&rules, Some("alice"), &[]);
        assert!(alice.may_publish(&topic("a/b")) && !alice.may_publish(&topic("b")));
        assert!(!alice.may_receive(&topic("a/b")));
        assert_eq!(grant(&alice, "a/b"), Grant::Denied);
        for other in [Some("bob"), None] {
            assert!(!rights(&rules, other, &[]).may_publish(&topic("a/b")));
        }
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let rules = [
            rule(Deny, Who::All, "ps", &["a/secret/#"]),
            rule(Allow, Who::All, "ps", &["a/#"]),
            rule(Deny, Who::All, "ps", &["a/late"]),
        ];
        let rights = rights(&rules, None, &[]);
        assert!(!rights.may_publish(&topic("a/secret/x")));
        assert!(rights.may_publish(&topic("a/x")) && rights.may_publish(&topic("a/late")));
        assert!(!rights.may_receive(&topic("a/secret")) && rights.may_receive(&topic("a")));
        for (filter, expected) in [
            ("a/x", Grant::Full),
            ("a/late", Grant::Full),
            ("a/+", Grant::Partial),
            ("a/#", Grant::Partial),
            ("a/secret/+", Grant::Denied),
            ("#", Grant::Denied),
            ("$share/g/a/x", Grant::Full),
            ("$share/g/a/#", Grant::Denied),
            ("$share/g/a/secret/x", Grant::Denied),
        ] {
            assert_eq!(grant(&rights, filter), expected, "{filter}");
        }
    }

    #[test]
    fn rules_apply_to_users_clients_and_groups() {
        let rules = [
            rule(Allow, Who::User("s-*".to_owned()), "ps", &["of/%u/#"]),
            rule(Allow, Who::Client("c*".to_owned()), "p", &["clients/%c"]),
            rule(Allow, Who::Group("ops".to_owned()), "s", &["#", "$SYS/#"]),
        ];
        let sensor = rights(&rules, Some("s-1"), &[]);
        assert!(sensor.may_publish(&topic("of/s-1/t")) && !sensor.may_publish(&topic("of/s-2/t")));
        assert!(sensor.may_publish(&topic("clients/c1")));
        assert_eq!(grant(&sensor, "of/s-1/#"), Grant::Full);
        assert_eq!(grant(&sensor, "of/+/t"), Grant::Denied);
        let operator = rights(&rules, Some("olga"), &["dev", "ops"]);
        assert_eq!(grant(&operator, "#"), Grant::Full);
        assert_eq!(grant(&operator, "$SYS/broker/#"), Grant::Full);
        assert_eq!(grant(&sensor, "$SYS/broker/#"), Grant::Denied);
        // A username that contains a wildcard is not expanded, and matches nothing.
        let attacker = rights(&rules, Some("s-+"), &[]);
        assert!(
            !attacker.may_publish(&topic("of/s-1x/t")) && !attacker.may_publish(&topic("of/s-1/t"))
        );
        assert_eq!(grant(&attacker, "of/+/t"), Grant::Denied);
    }

    #[test]
    fn a_deny_rule_that_cannot_be_substituted_covers_every_substitution() {
        let rules = [
            rule(Deny, Who::All, "ps", &["private/%u/#"]),
            rule(Allow, Who::All, "ps", &["#"]),
        ];
        let attacker = rights(&rules, Some("a/b"), &[]);
        assert!(
            !attacker.may_receive(&topic("private/a/b"))
                && !attacker.may_receive(&topic("private/x"))
        );
        assert!(attacker.may_receive(&topic("public")));
        let alice = rights(&rules, Some("alice"), &[]);
        assert!(
            !alice.may_receive(&topic("private/alice")) && alice.may_receive(&topic("private/x"))
        );
    }
}
