//! The rules of an ACL by their `who`, so that a login finds its rules without reading the others.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::list::{Effect, Matching, Position, Rule, RuleList};
use super::{Subject, has_placeholder};
use crate::base::pattern::matches_pattern;
use crate::config::{AclRule, QosSet, Who};

/// The rules for one value of `who`.
#[derive(Debug)]
pub(super) struct Audience {
    /// The filters without `%u` and `%c`, which all clients share.
    pub(super) shared: Vec<Arc<RuleList>>,
    /// The other filters, before their substitution.
    pub(super) templates: Vec<Rule>,
}

/// All audiences of an ACL.
#[derive(Debug, Default)]
pub(super) struct Audiences {
    everyone: Option<Audience>,
    anonymous: Option<Audience>,
    users: Patterns,
    clients: Patterns,
    groups: HashMap<String, Audience>,
}

/// Audiences that are selected by a pattern. A name is compared only with the patterns whose text
/// before the first `*` it starts with.
#[derive(Debug, Default)]
struct Patterns {
    by_prefix: HashMap<String, Vec<(String, Audience)>>,
    prefix_lengths: BTreeSet<usize>,
}

impl Audiences {
    pub(super) fn new(rules: &[AclRule]) -> Self {
        let mut by_who: HashMap<&Who, Vec<(usize, &AclRule)>> = HashMap::new();
        for (index, rule) in rules.iter().enumerate() {
            by_who.entry(&rule.who).or_default().push((index, rule));
        }
        let mut audiences = Self::default();
        for AclRule { who, .. } in rules {
            let Some(rules) = by_who.remove(who) else {
                continue;
            };
            let audience = Audience::new(&rules);
            match who {
                Who::All => audiences.everyone = Some(audience),
                Who::Anonymous => audiences.anonymous = Some(audience),
                Who::User(pattern) => audiences.users.insert(pattern, audience),
                Who::Client(pattern) => audiences.clients.insert(pattern, audience),
                Who::Group(name) => drop(audiences.groups.insert(name.clone(), audience)),
            }
        }
        audiences
    }

    /// Returns each audience that a client belongs to, once.
    pub(super) fn of(&self, subject: Subject<'_>) -> Vec<&Audience> {
        let mut found = Vec::from_iter(&self.everyone);
        match subject.user {
            Some(user) => found.extend(self.users.matching(user)),
            None => found.extend(&self.anonymous),
        }
        found.extend(self.clients.matching(subject.client_id));
        let groups = BTreeSet::from_iter(subject.groups);
        found.extend(groups.into_iter().filter_map(|name| self.groups.get(name)));
        found
    }
}

impl Audience {
    fn new(rules: &[(usize, &AclRule)]) -> Self {
        let (mut shared, mut templates) = (Vec::new(), Vec::new());
        for &(index, rule) in rules {
            let with_filters = |filters| Rule {
                position: Position::General(index),
                effect: Effect {
                    permission: rule.permission,
                    actions: rule.actions,
                    matching: Matching::Filter,
                    qos: QosSet::ALL,
                    retain: None,
                },
                filters,
            };
            if rule.topics.iter().any(|topic| has_placeholder(topic)) {
                let (variable, fixed): (Vec<_>, Vec<_>) = rule
                    .topics
                    .iter()
                    .cloned()
                    .partition(|topic| has_placeholder(topic));
                templates.push(with_filters(variable.into()));
                shared.push(with_filters(fixed.into()));
            } else {
                shared.push(with_filters(Arc::clone(&rule.topics)));
            }
        }
        Self {
            shared: RuleList::group(shared),
            templates,
        }
    }
}

impl Patterns {
    fn insert(&mut self, pattern: &str, audience: Audience) {
        let prefix = pattern.split('*').next().unwrap_or_default();
        self.prefix_lengths.insert(prefix.len());
        let same_prefix = self.by_prefix.entry(prefix.to_owned()).or_default();
        same_prefix.push((pattern.to_owned(), audience));
    }

    fn matching(&self, name: &str) -> Vec<&Audience> {
        let lengths = self.prefix_lengths.range(..=name.len());
        let candidates = lengths.filter_map(|length| self.by_prefix.get(name.get(..*length)?));
        let matching = candidates
            .flatten()
            .filter(|(pattern, _)| matches_pattern(pattern, name));
        matching.map(|(_, audience)| audience).collect()
    }
}
