//! Selects the lists of templates that apply to a client, without reading the templates.
//!
//! The templates are divided by the names that they need, so a missing name or one that starts with
//! `$` affects all templates of a list alike.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::list::{Effect, Matching, Rule, RuleList};
use super::placeholders::{Names, Placeholder, has_placeholder};
use crate::config::Permission;

/// The names that a template contains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Needs {
    all: Vec<Placeholder>,
    /// The name that the filter starts with.
    leading: Option<Placeholder>,
}

/// Templates with the same needs.
#[derive(Debug)]
pub(super) struct Templates {
    needs: Needs,
    lists: Vec<Arc<RuleList>>,
    /// The [`covering_filter`] of each template that denies.
    covering: Vec<Arc<RuleList>>,
}

impl Needs {
    fn of(template: &str) -> Self {
        let mut all = Vec::from(Placeholder::ALL);
        all.retain(|placeholder| template.contains(placeholder.text()));
        let leading = Placeholder::at_start(template);
        Self { all, leading }
    }
}

impl Templates {
    /// Divides and indexes rules whose filters are all templates.
    pub(super) fn group(rules: &[Rule]) -> Vec<Self> {
        let mut by_needs: BTreeMap<Needs, Vec<Rule>> = BTreeMap::new();
        for rule in rules {
            let mut parts: BTreeMap<Needs, Vec<Box<str>>> = BTreeMap::new();
            for template in &*rule.filters {
                let part = parts.entry(Needs::of(template)).or_default();
                part.push(template.clone());
            }
            for (needs, templates) in parts {
                let filters = templates.into();
                let part = Rule { filters, ..*rule };
                by_needs.entry(needs).or_default().push(part);
            }
        }
        let groups = by_needs.into_iter();
        groups
            .map(|(needs, rules)| Self::new(needs, rules))
            .collect()
    }

    fn new(needs: Needs, rules: Vec<Rule>) -> Self {
        let denies = |rule: &&Rule| rule.effect.permission == Permission::Deny;
        let covering = rules.iter().filter(denies).map(|rule| Rule {
            position: rule.position,
            member: rule.member,
            effect: Effect {
                matching: Matching::Filter,
                ..rule.effect
            },
            filters: rule.filters.iter().map(|it| covering_filter(it)).collect(),
        });
        Self {
            needs,
            covering: RuleList::group(covering.collect()),
            lists: RuleList::group(rules),
        }
    }

    /// Returns the lists that apply to a client with these names.
    pub(super) fn lists_for(&self, names: &Names) -> Vec<Arc<RuleList>> {
        if self.needs.all.iter().any(|it| names.get(*it).is_none()) {
            return self.covering.clone();
        }
        // A name that starts with `$` must not reach `$SYS` or similar, unless the rule itself does.
        let leading = self.needs.leading.and_then(|it| names.get(it));
        if leading.is_some_and(|name| name.starts_with('$')) {
            let mut lists = self.lists.clone();
            lists.retain(|list| list.effect.permission == Permission::Deny);
            lists.extend_from_slice(&self.covering);
            return lists;
        }
        self.lists.clone()
    }
}

/// Returns a filter that covers every possible substitution of `%u` and `%c`.
pub(super) fn covering_filter(template: &str) -> Box<str> {
    let levels = template.split('/');
    let fixed = levels.take_while(|level| !has_placeholder(level));
    let levels: Vec<&str> = fixed.chain(["#"]).collect();
    levels.join("/").into()
}

#[cfg(test)]
mod tests {
    use codec::TopicName;

    use super::*;
    use crate::access::acl::tests::{rights, rule};
    use crate::config::Who;

    #[test]
    fn a_name_with_a_leading_dollar_sign_is_denied_but_not_allowed() {
        let allow = |topics| rule(Permission::Allow, Who::All, "s", topics);
        let receives = |rules: &[_], topic| {
            rights(rules, Some("$SYS"), &[]).may_receive(&TopicName::try_from(topic).unwrap())
        };
        assert!(!receives(&[allow(&["%u/#"])], "$SYS/a"));
        assert!(receives(&[allow(&["$SYS/%u"])], "$SYS/$SYS"));
        let deny = rule(Permission::Deny, Who::All, "s", &["%u/#"]);
        let rules = [deny, allow(&["#", "$SYS/#", "$other/#"])];
        assert!(!receives(&rules, "$SYS/a") && !receives(&rules, "a"));
        assert!(receives(&rules, "$other/a"));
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
