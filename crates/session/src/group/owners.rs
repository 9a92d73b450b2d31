//! The ready entries of a sticky group, and the members that own their keys.
//!
//! Members that leave can return any number of entries, so only the oldest [`READY_ENTRIES_MAX`]
//! have an owner. That bounds the work for a change of the members.

use std::collections::{BTreeMap, BTreeSet};

use super::members::{Claim, Roster};
use super::protocol::MemberId;
use super::rows::Entry;

/// The most ready entries among which a group searches, and for which it takes more from its queue.
/// Beyond it, a slow owner of keys, or the only member that may receive a topic, sets the pace.
pub(super) const READY_ENTRIES_MAX: usize = 1_024;

/// The positions of the ready entries with a key. Derived from those entries and the roster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners {
    /// The key and the best claim of the oldest ones.
    oldest: BTreeMap<u64, (u32, Option<Claim>)>,
    later: BTreeSet<u64>,
    owned: BTreeSet<(MemberId, u64)>,
    /// The members of `owned` that are not parked.
    candidates: BTreeSet<MemberId>,
}

impl Owners {
    pub(super) fn len(&self) -> usize {
        self.oldest.len().saturating_add(self.later.len())
    }

    pub(super) fn first(&self) -> Option<&u64> {
        self.oldest.keys().next()
    }

    pub(super) fn candidates(&self) -> impl Iterator<Item = MemberId> {
        self.candidates.iter().copied()
    }

    /// Returns the positions that a member owns, ascending.
    pub(super) fn of(&self, member: MemberId) -> impl Iterator<Item = u64> {
        let owned = self.owned.range((member, 0)..=(member, u64::MAX));
        owned.map(|(_, position)| *position)
    }

    pub(super) fn insert(&mut self, position: u64, entry: &Entry, roster: &Roster) {
        if self.oldest.len() >= READY_ENTRIES_MAX
            && let Some(&last) = self.oldest.keys().next_back()
        {
            self.later.insert(position.max(last));
            if position > last {
                return;
            }
            self.disown(last, roster);
        }
        self.own(position, entry, roster);
    }

    /// Removes a position, if it is there. `entries` has the others.
    pub(super) fn remove(
        &mut self,
        position: u64,
        entries: &BTreeMap<u64, Entry>,
        roster: &Roster,
    ) {
        self.later.remove(&position);
        if self.disown(position, roster)
            && let Some(next) = self.later.pop_first()
            && let Some(entry) = entries.get(&next)
        {
            self.own(next, entry, roster);
        }
    }

    /// Updates the owners after a member has joined, left, stalled or recovered.
    pub(super) fn reassign(
        &mut self,
        changed: MemberId,
        entries: &BTreeMap<u64, Entry>,
        roster: &Roster,
    ) {
        let claim_to = roster.claims_of(changed);
        let mut moves = Vec::new();
        for (&position, &(key, best)) in &self.oldest {
            let claim = claim_to.as_ref().map(|claim_to| claim_to(key));
            let is_owner = best.is_some_and(|it| it.member == changed);
            if (is_owner || claim > best)
                && let Some(entry) = entries.get(&position)
                && !entry.decliners.contains(&changed)
            {
                let new = if claim > best {
                    claim
                } else {
                    roster.best_claim(entry)
                };
                moves.push((position, key, new));
            }
        }
        for (position, key, claim) in moves {
            self.disown(position, roster);
            self.assign(position, key, claim, roster);
        }
    }

    /// Brings `candidates` up to date with a member.
    pub(super) fn index_candidate(&mut self, member: MemberId, roster: &Roster) {
        if self.of(member).next().is_some() && roster.is_candidate(member) {
            self.candidates.insert(member);
        } else {
            self.candidates.remove(&member);
        }
    }

    fn own(&mut self, position: u64, entry: &Entry, roster: &Roster) {
        if let Some(key) = entry.job.key {
            self.assign(position, key, roster.best_claim(entry), roster);
        }
    }

    fn assign(&mut self, position: u64, key: u32, claim: Option<Claim>, roster: &Roster) {
        self.oldest.insert(position, (key, claim));
        if let Some(Claim { member, .. }) = claim {
            self.owned.insert((member, position));
            self.index_candidate(member, roster);
        }
    }

    /// Returns whether the position was among the oldest.
    fn disown(&mut self, position: u64, roster: &Roster) -> bool {
        let removed = self.oldest.remove(&position);
        if let Some((_, Some(Claim { member, .. }))) = removed {
            self.owned.remove(&(member, position));
            self.index_candidate(member, roster);
        }
        removed.is_some()
    }
}
