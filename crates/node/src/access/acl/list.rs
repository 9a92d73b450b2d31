//! Indexed lists of ACL rules. The rules of one list have the same effect, so a check needs only the
//! first one that matches.

use std::borrow::Cow;
use std::sync::Arc;

use router::{Candidates, FilterIndex, Relation};
use sha2::{Digest as _, Sha256};

use super::placeholders::{Names, Placeholder, VariableLevels, has_placeholder};
use crate::config::{Actions, Permission, QosSet};

/// The place of a rule in the order of evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    /// An index into the client's rules from `auth.http`.
    Own(usize),
    /// An index into the rules of the ACL.
    General(usize),
}

/// What a rule decides, apart from its topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Effect {
    pub(super) permission: Permission,
    pub(super) actions: Actions,
    pub(super) matching: Matching,
    pub(super) qos: QosSet,
    pub(super) retain: Option<bool>,
}

/// How the filters of a rule are compared with a topic or a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Matching {
    /// As topic filters.
    Filter,
    /// As topic filters, once their `%u` and `%c` are substituted.
    Template,
    /// As plain text.
    Exact,
}

/// A rule, or those of its filters that are compared in the same way.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    pub(super) position: Position,
    pub(super) effect: Effect,
    /// In a pool, the number of the member that the rule belongs to. Otherwise 0.
    pub(super) member: u32,
    pub(super) filters: Arc<[Box<str>]>,
}

impl Rule {
    /// Returns the filters that the rule has for a client.
    pub(super) fn filters_for<'a>(
        &'a self,
        names: &'a Names,
    ) -> impl Iterator<Item = Cow<'a, str>> {
        let filters = self.filters.iter();
        filters.filter_map(|filter| self.resolve(filter, names))
    }

    /// Returns what one of its filters stands for.
    pub(super) fn resolve<'a>(&self, filter: &'a str, names: &Names) -> Option<Cow<'a, str>> {
        match self.effect.matching {
            Matching::Template => names.substitute(filter).map(Cow::Owned),
            Matching::Filter | Matching::Exact => Some(Cow::Borrowed(filter)),
        }
    }
}

/// Rules with the same effect, in order.
#[derive(Debug)]
pub(super) struct RuleList {
    pub(super) effect: Effect,
    /// Each rule, after the number of filters that precede it in the list.
    rules: Box<[(usize, Rule)]>,
    index: FilterIndex,
    /// The run of each filter. Empty if all rules belong to member 0.
    runs: Box<[Run]>,
    /// Set for a list of templates.
    variable_levels: Option<VariableLevels>,
    /// Identifies the filters of each rule, regardless of its position.
    digest: [u8; 32],
}

/// Consecutive filters of a list that belong to one member of a pool.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) member: u32,
    /// The number of the first filter after the run.
    pub(super) end: u32,
}

/// Returns the run of each filter of the numbered rules of a list.
fn runs_of(rules: &[(usize, Rule)]) -> Box<[Run]> {
    let mut runs = Vec::new();
    if rules.iter().any(|(_, rule)| rule.member != 0) {
        for of_member in rules.chunk_by(|(_, one), (_, other)| one.member == other.member) {
            let Some((before, last)) = of_member.last() else {
                continue;
            };
            let filters = before + last.filters.len();
            let (member, end) = (last.member, u32::try_from(filters).unwrap_or(u32::MAX));
            runs.resize(filters, Run { member, end });
        }
    }
    runs.into()
}

impl RuleList {
    /// Returns one list for each effect. Rules without filters are omitted.
    pub(super) fn group(mut rules: Vec<Rule>) -> Vec<Arc<Self>> {
        rules.retain(|rule| !rule.filters.is_empty());
        rules.sort_by_key(|rule| rule.position);
        let mut lists = Vec::new();
        while let Some(effect) = rules.first().map(|rule| rule.effect) {
            let same = rules.extract_if(.., |rule| rule.effect == effect);
            lists.push(Arc::new(Self::new(effect, same)));
        }
        lists
    }

    fn new(effect: Effect, rules: impl Iterator<Item = Rule>) -> Self {
        let (mut numbered, mut count, mut digest) = (Vec::new(), 0, Sha256::new());
        for rule in rules {
            let filters = rule.filters.len();
            digest.update(filters.to_be_bytes());
            for filter in &*rule.filters {
                digest.update(filter.len().to_be_bytes());
                digest.update(filter.as_bytes());
            }
            numbered.push((count, rule));
            count += filters;
        }
        let filters = numbered.iter().flat_map(|(_, rule)| &*rule.filters);
        let filters: Vec<&str> = filters.map(|filter| &**filter).collect();
        let has_templates = effect.matching == Matching::Template;
        Self {
            effect,
            index: FilterIndex::new(&filters),
            runs: runs_of(&numbered),
            variable_levels: has_templates.then(|| VariableLevels::of(&filters)),
            rules: numbered.into(),
            digest: digest.finalize().into(),
        }
    }

    /// Returns a value that is equal for lists with the same rules, whatever their positions.
    pub(super) fn content(&self) -> (Effect, [u8; 32]) {
        (self.effect, self.digest)
    }

    pub(super) fn rules(&self) -> impl ExactSizeIterator<Item = &Rule> {
        self.rules.iter().map(|(_, rule)| rule)
    }

    /// Returns whether a template of the list contains `placeholder`.
    pub(super) fn uses(&self, placeholder: Placeholder) -> bool {
        let levels = self.variable_levels.as_ref();
        levels.is_some_and(|levels| levels.placeholders.contains(&placeholder))
    }

    /// Returns the number of rules that are evaluated before `position`.
    pub(super) fn count_before(&self, position: Position) -> usize {
        self.rules
            .partition_point(|(_, rule)| rule.position < position)
    }

    /// Returns a filter and its rule. The filters of a list are numbered from 0.
    pub(super) fn filter(&self, number: usize) -> Option<(&Rule, &str)> {
        let after = self.rules.partition_point(|(before, _)| *before <= number);
        let (before, rule) = self.rules.get(after.checked_sub(1)?)?;
        Some((rule, rule.filters.get(number - before)?))
    }

    /// Returns the run that contains a filter.
    pub(super) fn run_of(&self, filter: usize) -> Run {
        let whole_list = Run {
            member: 0,
            end: u32::MAX,
        };
        self.runs.get(filter).copied().unwrap_or(whole_list)
    }

    /// Returns the numbers of the filters that may have `relation` to `wanted`, in order.
    pub(super) fn search(&self, wanted: &str, names: &Names, relation: Relation) -> Candidates<'_> {
        let spellings = |level| self.spellings(level, names);
        self.index.candidates_spelled(wanted, relation, spellings)
    }

    /// Returns the ways in which the filters of this list can write a literal level.
    fn spellings<'a>(&'a self, level: &'a str, names: &Names) -> Vec<&'a str> {
        let Some(variable_levels) = &self.variable_levels else {
            return vec![level];
        };
        let mut spellings = variable_levels.standing_for(level, names);
        if !has_placeholder(level) {
            spellings.push(level);
        }
        spellings
    }
}
