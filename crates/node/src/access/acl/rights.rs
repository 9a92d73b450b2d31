//! Checks publishes, deliveries and subscriptions against the ACL rules of one connection.

use codec::{Qos, TopicFilter, TopicName, Will};
use router::{covers, overlap};

use super::{Acl, Matching, QosSet, Rule, Subject, compile};
use crate::config::{Actions, Permission, RuleText, WideSubscriptions};

/// The permissions of one connection, valid until the ACL rules change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rights {
    /// `None` allows everything.
    pub(super) rules: Option<Box<[Rule]>>,
    wide_subscriptions: WideSubscriptions,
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
    /// Permissions without any limit.
    pub(crate) const ALL: Self = Self {
        rules: None,
        wide_subscriptions: WideSubscriptions::Reject,
    };

    /// Compiles the rules that apply to one client.
    pub(crate) fn new(acl: &Acl, subject: Subject<'_>) -> Self {
        if acl.allows_everything() && subject.rules.is_empty() {
            return Self::ALL;
        }
        Self {
            rules: Some(compile(&acl.rules, subject)),
            wide_subscriptions: acl.wide_subscriptions,
        }
    }

    /// Returns whether anything may be denied.
    pub(crate) fn are_limited(&self) -> bool {
        self.rules.is_some()
    }

    /// Returns whether the client may publish a message.
    pub(crate) fn may_publish(&self, topic: &TopicName, qos: Qos, retain: bool) -> bool {
        let Some(rules) = &self.rules else {
            return true;
        };
        let is_match = |rule: &&Rule| {
            rule.actions.publish
                && rule.qos.contains(qos)
                && rule.retain.is_none_or(|wanted| wanted == retain)
                && rule.covers(topic.as_str())
        };
        let first = rules.iter().find(is_match);
        first.is_some_and(|rule| rule.permission == Permission::Allow)
    }

    /// Returns whether the client may publish a Will Message.
    pub(crate) fn may_publish_will(&self, Will { message, .. }: &Will) -> bool {
        self.may_publish(&message.topic, message.qos, message.retain)
    }

    /// Returns whether the client may receive messages on a topic, which it may if it can subscribe
    /// to them at any QoS.
    pub(crate) fn may_receive(&self, topic: &TopicName) -> bool {
        let Some(rules) = &self.rules else {
            return true;
        };
        let topic = topic.as_str();
        let mut undecided = QosSet::ALL;
        for rule in rules.iter().filter(|rule| rule.actions.subscribe) {
            match rule.permission {
                Permission::Allow if rule.reaches(topic) && rule.qos.intersects(undecided) => {
                    return true;
                }
                Permission::Deny if rule.covers(topic) => undecided = undecided.without(rule.qos),
                Permission::Allow | Permission::Deny => {}
            }
            if undecided.is_empty() {
                break;
            }
        }
        false
    }

    /// Returns `false` if no rule allows the client to receive anything.
    pub(crate) fn may_receive_some(&self) -> bool {
        let allows = |rule: &Rule| rule.actions.subscribe && rule.permission == Permission::Allow;
        self.rules
            .as_ref()
            .is_none_or(|rules| rules.iter().any(allows))
    }

    /// Authorizes a subscription. A shared subscription is checked by the filter after its share
    /// name, and is never granted partially: a filtered message would be lost to the other members.
    pub(crate) fn grant(&self, filter: &TopicFilter, qos: Qos) -> Grant {
        let Some((_, inner)) = filter.share() else {
            return self.grant_ordinary(filter.as_str(), qos);
        };
        match self.grant_ordinary(inner.as_str(), qos) {
            Grant::Full => Grant::Full,
            Grant::Partial | Grant::Denied => Grant::Denied,
        }
    }

    /// Returns the filters of the first rule that denies one of `actions` on a topic or a filter.
    pub(crate) fn denying_filters(&self, actions: Actions, topic: &str) -> Option<&[Box<str>]> {
        let mut rules = self.rules.iter().flatten();
        Some(&rules.find(|rule| rule.denies(actions, topic))?.filters)
    }

    fn grant_ordinary(&self, filter: &str, qos: Qos) -> Grant {
        let Some(rules) = &self.rules else {
            return Grant::Full;
        };
        let (mut has_allowed_part, mut has_denied_part) = (false, false);
        let applies = |rule: &&Rule| rule.actions.subscribe && rule.qos.contains(qos);
        for rule in rules.iter().filter(applies) {
            match (rule.permission, rule.covers(filter)) {
                (Permission::Allow, true) if has_denied_part => return Grant::Partial,
                (Permission::Allow, true) => return Grant::Full,
                (Permission::Deny, true) => break,
                (Permission::Allow, false) => has_allowed_part |= rule.overlaps(filter),
                (Permission::Deny, false) => has_denied_part |= rule.overlaps(filter),
            }
        }
        match self.wide_subscriptions {
            WideSubscriptions::Filter if has_allowed_part => Grant::Partial,
            WideSubscriptions::Filter | WideSubscriptions::Reject => Grant::Denied,
        }
    }
}

impl Acl {
    /// Returns a sentence about the rule that has denied one of `actions` on a topic or a filter.
    /// Compiles every rule, so it must not run for every message.
    pub(crate) fn explain_denial(
        &self,
        subject: Subject<'_>,
        actions: Actions,
        topic: &str,
    ) -> String {
        let denies = |rule: &Rule| rule.denies(actions, topic);
        if compile(&[], subject).iter().any(denies) {
            return "denied by a rule from auth.http".to_owned();
        }
        let subject = Subject {
            rules: &[],
            ..subject
        };
        let mut rules = self.rules.iter();
        match rules.find(|rule| {
            compile(std::slice::from_ref(rule), subject)
                .iter()
                .any(denies)
        }) {
            Some(rule) => {
                let RuleText {
                    who, deny, topics, ..
                } = RuleText::of(rule);
                format!(
                    "denied by the ACL rule: deny {} on {topics:?} for {who}",
                    deny.join(" and ")
                )
            }
            None => "no ACL rule allows it".to_owned(),
        }
    }
}

impl Rule {
    fn denies(&self, actions: Actions, topic: &str) -> bool {
        let shared = topic.strip_prefix("$share/").filter(|_| actions.subscribe);
        let shared = shared.and_then(|rest| rest.split_once('/'));
        let has_action = (self.actions.publish && actions.publish)
            || (self.actions.subscribe && actions.subscribe);
        // A shared subscription is rejected if any part of it is denied.
        self.permission == Permission::Deny
            && has_action
            && shared.map_or_else(|| self.covers(topic), |(_, filter)| self.overlaps(filter))
    }

    /// Returns whether the rule decides on a topic, or on a whole filter.
    fn covers(&self, wanted: &str) -> bool {
        match self.matching {
            Matching::Filter => self.reaches(wanted),
            Matching::Exact => self.filters.iter().any(|own| **own == *wanted),
        }
    }

    /// Returns whether a subscription with one of the rule's filters receives all of `wanted`.
    fn reaches(&self, wanted: &str) -> bool {
        self.filters.iter().any(|own| covers(own, wanted))
    }

    /// Returns whether the rule decides on some topic of `wanted`.
    fn overlaps(&self, wanted: &str) -> bool {
        let names_topics =
            |own: &str| self.matching == Matching::Filter || !own.contains(['+', '#']);
        self.filters
            .iter()
            .any(|own| names_topics(own) && overlap(own, wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::tests::{rights, rule, subject};
    use crate::config::{Actions, ClientRule, RuleTopic, Who};

    fn topic(text: &str) -> TopicName {
        TopicName::try_from(text).unwrap()
    }

    fn grant(rights: &Rights, filter: &str) -> Grant {
        rights.grant(&TopicFilter::try_from(filter).unwrap(), Qos::AtLeastOnce)
    }

    use Permission::{Allow, Deny};

    #[test]
    fn the_default_is_allow_without_rules_and_deny_with_rules() {
        let open = rights(&[], None, &[]);
        assert!(!open.are_limited() && open.may_publish(&topic("a"), Qos::AtMostOnce, false));
        assert_eq!(grant(&open, "#"), Grant::Full);
        let rules = [rule(Allow, Who::User("alice".to_owned()), "p", &["a/#"])];
        let alice = rights(&rules, Some("alice"), &[]);
        assert!(
            alice.may_publish(&topic("a/b"), Qos::AtMostOnce, false)
                && !alice.may_publish(&topic("b"), Qos::AtMostOnce, false)
        );
        assert!(!alice.may_receive(&topic("a/b")));
        assert_eq!(grant(&alice, "a/b"), Grant::Denied);
        for other in [Some("bob"), None] {
            assert!(!rights(&rules, other, &[]).may_publish(&topic("a/b"), Qos::AtMostOnce, false));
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
        assert!(!rights.may_publish(&topic("a/secret/x"), Qos::AtMostOnce, false));
        assert!(
            rights.may_publish(&topic("a/x"), Qos::AtMostOnce, false)
                && rights.may_publish(&topic("a/late"), Qos::AtMostOnce, false)
        );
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
        assert!(
            sensor.may_publish(&topic("of/s-1/t"), Qos::AtMostOnce, false)
                && !sensor.may_publish(&topic("of/s-2/t"), Qos::AtMostOnce, false)
        );
        assert!(sensor.may_publish(&topic("clients/c1"), Qos::AtMostOnce, false));
        assert_eq!(grant(&sensor, "of/s-1/#"), Grant::Full);
        assert_eq!(grant(&sensor, "of/+/t"), Grant::Denied);
        let operator = rights(&rules, Some("olga"), &["dev", "ops"]);
        assert_eq!(grant(&operator, "#"), Grant::Full);
        assert_eq!(grant(&operator, "$SYS/broker/#"), Grant::Full);
        assert_eq!(grant(&sensor, "$SYS/broker/#"), Grant::Denied);
        // A username that contains a wildcard is not expanded, and matches nothing.
        let attacker = rights(&rules, Some("s-+"), &[]);
        assert!(
            !attacker.may_publish(&topic("of/s-1x/t"), Qos::AtMostOnce, false)
                && !attacker.may_publish(&topic("of/s-1/t"), Qos::AtMostOnce, false)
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

    #[test]
    fn an_explicit_default_denies_everything_without_rules() {
        let closed = Rights::new(&Acl::deny_all(), subject(Some("alice"), "c"));
        assert!(!closed.may_publish(&topic("a"), Qos::AtMostOnce, false));
        assert!(!closed.may_receive(&topic("a")) && !closed.may_receive_some());
        assert_eq!(grant(&closed, "a"), Grant::Denied);
    }

    #[test]
    fn a_wide_subscription_can_be_filtered_instead_of_rejected() {
        let acl = Acl {
            wide_subscriptions: WideSubscriptions::Filter,
            ..Acl::of(vec![
                rule(Deny, Who::All, "s", &["a/secret/#"]),
                rule(Allow, Who::All, "s", &["a/#"]),
                rule(Allow, Who::All, "p", &["b/#"]),
            ])
        };
        let rights = Rights::new(&acl, subject(None, "c"));
        for (filter, expected) in [
            ("#", Grant::Partial),
            ("+/x", Grant::Partial),
            ("a/x", Grant::Full),
            ("a/secret/#", Grant::Denied),
            ("b/#", Grant::Denied),
            ("$SYS/#", Grant::Denied),
            ("$share/g/#", Grant::Denied),
        ] {
            assert_eq!(grant(&rights, filter), expected, "{filter}");
        }
    }

    #[test]
    fn the_rules_of_a_client_can_be_exact_and_depend_on_qos_and_retain() {
        let own = |permission, topic, qos: &[Qos], retain| ClientRule {
            permission,
            actions: Actions {
                publish: true,
                subscribe: true,
            },
            topic,
            qos: qos.iter().copied().collect(),
            retain,
        };
        let any = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];
        let rules = [
            own(Deny, RuleTopic::Exact("a/#".into()), &any, None),
            own(
                Deny,
                RuleTopic::Filter("a/q".into()),
                &[Qos::AtLeastOnce],
                None,
            ),
            own(Allow, RuleTopic::Filter("a/#".into()), &any, Some(false)),
            own(Allow, RuleTopic::Exact("b/+".into()), &any, None),
        ];
        let subject = Subject {
            rules: &rules,
            ..subject(None, "c")
        };
        let rights = Rights::new(&Acl::of(Vec::new()), subject);
        for (filter, expected) in [
            ("a/#", Grant::Denied),
            ("a/x/#", Grant::Full),
            ("a/q", Grant::Denied),
            ("b/+", Grant::Full),
            ("b/x", Grant::Denied),
        ] {
            assert_eq!(grant(&rights, filter), expected, "{filter}");
        }
        assert!(rights.may_receive(&topic("a/q")) && rights.may_receive(&topic("b/x")));
        assert!(rights.may_publish(&topic("a/q"), Qos::AtMostOnce, false));
        assert!(!rights.may_publish(&topic("a/q"), Qos::AtLeastOnce, false));
        assert!(!rights.may_publish(&topic("a/x"), Qos::AtMostOnce, true));
        assert!(!rights.may_publish(&topic("b/x"), Qos::AtMostOnce, false));
    }
}
