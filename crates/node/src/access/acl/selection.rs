//! The rules of a shared list that apply to one client, and the searches in them.

use std::borrow::Cow;
use std::sync::Arc;

use router::internal::{Candidates, Relation};
use router::{covers, overlap};

use super::list::{Effect, Matching, Position, Rule, RuleList};
use super::placeholders::Names;

/// Some or all rules of a list. Never empty.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) list: Arc<RuleList>,
    /// The numbers of the selected rules in ascending order. `None` selects all.
    numbers: Option<Arc<[u32]>>,
}

impl Selection {
    /// Selects every rule of a list.
    pub(super) fn all(list: Arc<RuleList>) -> Self {
        let numbers = None;
        Self { list, numbers }
    }

    /// Selects the rules that have one of the ascending `indexes` in the ACL, if there are any.
    pub(super) fn of(list: Arc<RuleList>, indexes: &[usize]) -> Option<Self> {
        let mut numbers = Vec::new();
        for index in indexes {
            let position = Position::General(*index);
            let number = list.count_before(position);
            if list
                .rule(number)
                .is_some_and(|(_, rule)| rule.position == position)
            {
                numbers.extend(u32::try_from(number));
            }
        }
        if numbers.is_empty() {
            return None;
        }
        let numbers = Some(numbers.into());
        Some(Self { list, numbers })
    }

    pub(super) fn effect(&self) -> Effect {
        self.list.effect
    }

    /// Returns whether the list has only rules of this client.
    pub(super) fn is_all(&self) -> bool {
        self.numbers.is_none()
    }

    /// Returns the selected rules in order.
    pub(super) fn rules(&self) -> impl Iterator<Item = &Rule> {
        let count = match &self.numbers {
            Some(numbers) => numbers.len(),
            None => self.list.rules().len(),
        };
        (0..count).filter_map(|place| {
            let number = match &self.numbers {
                Some(numbers) => *numbers.get(place)? as usize,
                None => place,
            };
            self.list.rule(number).map(|(_, rule)| rule)
        })
    }

    /// Returns whether two selections have the same rules, whatever their positions.
    pub(super) fn has_rules_of(&self, other: &Self) -> bool {
        if self.is_all() && other.is_all() {
            return self.list.content() == other.list.content();
        }
        let filters = other.rules().map(|rule| &rule.filters);
        self.effect() == other.effect()
            && self.is_all() == other.is_all()
            && self.rules().map(|rule| &rule.filters).eq(filters)
    }

    /// Saves memory if `other` selects the same numbers.
    pub(super) fn share_numbers_with(&mut self, other: &Self) {
        if self.numbers == other.numbers {
            self.numbers.clone_from(&other.numbers);
        }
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

    /// Returns the next filter of a search that belongs to a selected rule. The search skips all rules
    /// of other clients up to the next selected rule at once.
    fn next_selected(&self, search: &mut Candidates<'_>) -> Option<(&Rule, &str)> {
        loop {
            let filter = search.next()?;
            let mut number = self.list.rule_with_filter(filter);
            if let Some(numbers) = &self.numbers {
                let place = numbers.partition_point(|selected| (*selected as usize) < number);
                number = *numbers.get(place)? as usize;
            }
            let (first_filter, rule) = self.list.rule(number)?;
            if filter >= first_filter {
                return Some((rule, rule.filters.get(filter - first_filter)?));
            }
            search.skip_to(first_filter);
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
