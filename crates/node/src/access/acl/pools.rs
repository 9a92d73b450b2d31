//! Indexes that cover many audiences, for the clients that belong to many.
//!
//! A check searches each list of its client, so one list per group would make a check slower with
//! each group. Instead, the audiences are divided among a few *pools*. A pool indexes all rules of its
//! audiences once, and a client holds only the numbers of the rules that apply to it.
//!
//! A pool is indexed when the first client needs it. There are several, so that an ACL shares most of
//! its pools with the ACL that it replaces.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::iter::zip;
use std::sync::{Arc, OnceLock};

use super::audiences::Audience;
use super::placeholders::Names;
use super::selection::Selection;
use crate::config::{AclRule, Who};

/// The number of pools of an ACL.
pub(super) const POOLS: u8 = 8;

/// Some audiences of an ACL.
#[derive(Debug, Default)]
pub(super) struct Pool {
    pub(super) members: Vec<Arc<Audience>>,
    /// The rules of all members.
    merged: OnceLock<Audience>,
}

/// Returns the number of the pool for `who`, or `None` if a client can match only one `who` of its kind.
pub(super) fn pool_number(who: &Who) -> Option<u8> {
    let is_one_of_many = match who {
        Who::All | Who::Anonymous => false,
        Who::User(pattern) | Who::Client(pattern) => pattern.contains('*'),
        Who::Group(_) => true,
    };
    if !is_one_of_many {
        return None;
    }
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(who);
    u8::try_from(hash % u64::from(POOLS)).ok()
}

impl Pool {
    /// Returns whether two pools have the same rules at the same positions.
    pub(super) fn has_members_of(&self, other: &Self) -> bool {
        self.members.len() == other.members.len()
            && zip(&self.members, &other.members).all(|(own, other)| Arc::ptr_eq(own, other))
    }

    /// Returns the rules of `audiences`, which are some of the members. `rules` is the whole ACL.
    pub(super) fn select(
        &self,
        audiences: &[&Arc<Audience>],
        rules: &[AclRule],
        names: &Names,
    ) -> Vec<Selection> {
        let merged = self.merged.get_or_init(|| {
            let indexes = indexes_of(&self.members).into_iter();
            let numbered = indexes.filter_map(|index| Some((index, rules.get(index)?)));
            Audience::new(&Vec::from_iter(numbered))
        });
        let selected = indexes_of(audiences.iter().copied());
        let lists = merged.lists_for(names).into_iter();
        lists
            .filter_map(|list| Selection::of(list, &selected))
            .collect()
    }
}

/// Returns the indexes that the rules of some audiences have in the ACL, in ascending order.
fn indexes_of<'a>(audiences: impl IntoIterator<Item = &'a Arc<Audience>>) -> Vec<usize> {
    let mut indexes = Vec::new();
    for audience in audiences {
        indexes.extend_from_slice(&audience.indexes);
    }
    indexes.sort_unstable();
    indexes
}
