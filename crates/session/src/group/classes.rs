//! Sorts the entries of a group by the members that may take them, so that a search passes any
//! number of suspect or declined jobs at once.

use std::collections::{BTreeMap, BTreeSet};

use super::protocol::MemberId;
use super::rows::{Entry, Phase};

/// What restricts the members that may take an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    is_suspect: bool,
    decliners: BTreeSet<MemberId>,
}

/// Positions by class. Derived from the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Classes {
    /// The ready entries without a key that any member may take.
    unrestricted: BTreeSet<u64>,
    /// The other ready entries without a key.
    restricted: BTreeMap<Class, BTreeSet<u64>>,
    /// The number of those entries plus the number of their declines, which measures their memory.
    restricted_weight: usize,
    /// The suspect or declined entries that have a key or are not ready.
    others: BTreeMap<Class, BTreeSet<u64>>,
}

fn is_ready_without_key(entry: &Entry) -> bool {
    entry.phase == Phase::Ready && entry.job.key.is_none()
}

fn class_of(entry: &Entry) -> Option<Class> {
    if !entry.is_suspect() && entry.decliners.is_empty() {
        return None;
    }
    Some(Class {
        is_suspect: entry.is_suspect(),
        decliners: entry.decliners.clone(),
    })
}

impl Classes {
    pub(super) fn insert(&mut self, position: u64, entry: &Entry) {
        let positions = match (class_of(entry), is_ready_without_key(entry)) {
            (None, false) => return,
            (None, true) => &mut self.unrestricted,
            (Some(class), false) => self.others.entry(class).or_default(),
            (Some(class), true) => {
                self.restricted_weight += 1 + class.decliners.len();
                self.restricted.entry(class).or_default()
            }
        };
        positions.insert(position);
    }

    pub(super) fn remove(&mut self, position: u64, entry: &Entry) {
        let Some(class) = class_of(entry) else {
            self.unrestricted.remove(&position);
            return;
        };
        let mut classes = &mut self.others;
        if is_ready_without_key(entry) {
            self.restricted_weight -= 1 + class.decliners.len();
            classes = &mut self.restricted;
        }
        if let Some(positions) = classes.get_mut(&class) {
            positions.remove(&position);
            if positions.is_empty() {
                classes.remove(&class);
            }
        }
    }

    /// Returns the number of ready entries without a key, counting each restricted class as one.
    pub(super) fn search_len(&self) -> usize {
        self.unrestricted.len() + self.restricted.len()
    }

    pub(super) fn restricted_weight(&self) -> usize {
        self.restricted_weight
    }

    /// Returns the oldest ready entry without a key that a member may take.
    pub(super) fn first_for(
        &self,
        member: MemberId,
        admits_suspect: bool,
        examined: &mut u64,
    ) -> Option<u64> {
        let mut oldest = self.unrestricted.first();
        for (class, positions) in &self.restricted {
            *examined = examined.saturating_add(1);
            let may_take =
                (admits_suspect || !class.is_suspect) && !class.decliners.contains(&member);
            if may_take && (oldest.is_none() || positions.first() < oldest) {
                oldest = positions.first();
            }
        }
        oldest.copied()
    }

    /// Returns each set of members that has declined some entry.
    pub(super) fn decliners(&self) -> impl Iterator<Item = &BTreeSet<MemberId>> {
        self.restricted
            .keys()
            .chain(self.others.keys())
            .map(|it| &it.decliners)
    }

    /// Returns an entry that a member has declined.
    pub(super) fn declined_by(&self, member: MemberId, examined: &mut u64) -> Option<u64> {
        for (class, positions) in self.restricted.iter().chain(&self.others) {
            *examined = examined.saturating_add(1);
            if class.decliners.contains(&member) {
                return positions.first().copied();
            }
        }
        None
    }
}
