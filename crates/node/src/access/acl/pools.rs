//! Indexes that cover many audiences, for the clients that belong to many.
//!
//! A check searches each list of its client, so one list per group would make a check slower with
//! each group. Instead, the audiences are divided among a few *pools*. A pool indexes all rules of its
//! audiences once, and a client holds only one bit for each audience.
//!
//! There are several pools, so that an ACL shares most of them with the ACL that it replaces.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::iter::zip;
use std::sync::Arc;

use super::audiences::Audience;
use super::placeholders::Names;
use super::selection::{Members, Selection};
use crate::config::{AclRule, Who};

/// The number of pools of an ACL.
pub(super) const POOLS: u8 = 8;

/// Some audiences of an ACL.
#[derive(Debug)]
pub(super) struct Pool {
    /// Ordered by their first rule.
    members: Vec<Arc<Audience>>,
    /// The rules of all members.
    merged: Audience,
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
    /// Indexes the rules of `members`, which are ordered by their first rule. `rules` is the whole ACL.
    pub(super) fn new(members: Vec<Arc<Audience>>, rules: &[AclRule]) -> Self {
        let mut numbered = Vec::new();
        for (member, audience) in zip(0.., &members) {
            for &index in &audience.indexes {
                numbered.extend(rules.get(index).map(|rule| (index, member, rule)));
            }
        }
        numbered.sort_unstable_by_key(|(index, ..)| *index);
        let merged = Audience::of_members(numbered.into_iter());
        Self { members, merged }
    }

    /// Returns whether the pool was built from exactly these audiences.
    pub(super) fn consists_of(&self, members: &[Arc<Audience>]) -> bool {
        self.members.len() == members.len()
            && zip(&self.members, members).all(|(own, other)| Arc::ptr_eq(own, other))
    }

    /// Returns the rules of `audiences`, which are some of the members.
    pub(super) fn select(&self, audiences: &[&Arc<Audience>], names: &Names) -> Vec<Selection> {
        let number_of = |audience: &&Arc<Audience>| {
            let first_rule = audience.indexes.first();
            let members = &self.members;
            members
                .binary_search_by_key(&first_rule, |it| it.indexes.first())
                .ok()
        };
        let members = Members::new(audiences.iter().filter_map(number_of));
        let lists = self.merged.lists_for(names).into_iter();
        lists
            .filter_map(|list| Selection::of(list, &members))
            .collect()
    }
}
