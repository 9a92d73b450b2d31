//! The rules of a shared list that apply to one client, and the searches in them.

use std::borrow::Cow;
use std::sync::Arc;

use router::{Candidates, Relation, covers, overlap};

use super::list::{Effect, Matching, Position, Rule, RuleList};
use super::placeholders::Names;

/// Some members of a pool, as one bit for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members(Arc<[u8]>);

impl Members {
    /// Returns the set of `numbers`.
    pub(super) fn new(numbers: impl Iterator<Item = usize>) -> Self {
        let mut bytes = Vec::new();
        for number in numbers {
            bytes.resize(bytes.len().max(number / 8 + 1), 0);
            if let Some(byte) = bytes.get_mut(number / 8) {
                *byte |= 1 << (number % 8);
            }
        }
        Self(bytes.into())
    }

    fn contains(&self, number: u32) -> bool {
        let byte = self.0.get(number as usize / 8);
        byte.is_some_and(|byte| byte & (1 << (number % 8)) != 0)
    }
}

/// Some or all rules of a list. Never empty.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) list: Arc<RuleList>,
    /// The members whose rules are selected, if the list belongs to a pool.
    members: Option<Members>,
}

impl Selection {
    /// Selects every rule of a list.
    pub(super) fn all(list: Arc<RuleList>) -> Self {
        let members = None;
        Self { list, members }
    }

    /// Selects the rules that some members have in a list of their pool, if there are any.
    pub(super) fn of(list: Arc<RuleList>, members: &Members) -> Option<Self> {
        if !list.rules().any(|rule| members.contains(rule.member)) {
            return None;
        }
        let members = Some(members.clone());
        Some(Self { list, members })
    }

    pub(super) fn effect(&self) -> Effect {
        self.list.effect
    }

    /// Returns whether the list has only rules of this client.
    pub(super) fn is_all(&self) -> bool {
        self.members.is_none()
    }

    /// Returns the selected rules in order.
    pub(super) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.list.rules().filter(|rule| self.selects(rule.member))
    }

    fn selects(&self, member: u32) -> bool {
        self.members.as_ref().is_none_or(|it| it.contains(member))
    }

    /// Returns whether two selections have the same rules, whatever their positions.
    pub(super) fn has_rules_of(&self, other: &Self) -> bool {
        if self.is_all() && other.is_all() {
            return self.list.content() == other.list.content();
        }
        if Arc::ptr_eq(&self.list, &other.list) && self.members == other.members {
            return true;
        }
        let filters = other.rules().map(|rule| &rule.filters);
        self.effect() == other.effect()
            && self.is_all() == other.is_all()
            && self.rules().map(|rule| &rule.filters).eq(filters)
    }

    /// Returns the first rule that decides on a topic, or on a whole filter.
    pub(super) fn first_covering(&self, wanted: &str, names: &Names) -> Option<Position> {
        match self.effect().matching {
            Matching::Filter | Matching::Template => self.first_reaching(wanted, names),
            Matching::Exact => self.first(wanted, names, Relation::Covers, |own| own == wanted),
        }
    }

    /// Returns the first rule with a filter whose subscription receives all of `wanted`.
    pub(super) fn first_reaching(&self, wanted: &str, names: &Names) -> Option<Position> {
        self.first(wanted, names, Relation::Covers, |own| covers(own, wanted))
    }

    /// Returns the first rule that decides on some topic of `wanted`.
    pub(super) fn first_overlapping(&self, wanted: &str, names: &Names) -> Option<Position> {
        let is_exact = self.effect().matching == Matching::Exact;
        self.first(wanted, names, Relation::Overlaps, |own| {
            let names_topics = !is_exact || !own.contains(['+', '#']);
            names_topics && overlap(own, wanted)
        })
    }

    /// Returns the filters that may have `relation` to `wanted`, in order.
    pub(super) fn candidates<'a>(
        &'a self,
        wanted: &str,
        names: &'a Names,
        relation: Relation,
    ) -> impl Iterator<Item = (Position, Cow<'a, str>)> + use<'a> {
        let mut search = self.list.search(wanted, names, relation);
        let found = std::iter::from_fn(move || self.next_selected(&mut search));
        found.filter_map(|(rule, filter)| Some((rule.position, rule.resolve(filter, names)?)))
    }

    /// Returns the next filter of a search that belongs to a selected rule. Passing over the rules of
    /// another member takes a few instructions, and reads none of them.
    fn next_selected(&self, search: &mut Candidates<'_>) -> Option<(&Rule, &str)> {
        loop {
            let filter = search.next()?;
            let run = self.list.run_of(filter);
            if self.selects(run.member) {
                return self.list.filter(filter);
            }
            search.skip_to(run.end as usize);
        }
    }

    fn first(
        &self,
        wanted: &str,
        names: &Names,
        relation: Relation,
        is_match: impl Fn(&str) -> bool,
    ) -> Option<Position> {
        let (position, _) = self
            .candidates(wanted, names, relation)
            .find(|(_, own)| is_match(own))?;
        Some(position)
    }
}
