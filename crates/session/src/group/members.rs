//! The members of the groups: their reports, and the indexes by which a group chooses among them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use codec::ClientId;

use super::lender::{Lender, Output, Step};
use super::protocol::{Grant, Group, MemberId, Outcome, Report, Status};
use super::rows::{Entry, Focus, Member, Row, Seat};

/// A member and its loans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) member: Member,
    /// The group and position of each, by number.
    pub(super) loans: BTreeMap<u64, (Group, u64)>,
}

impl Account {
    pub(super) fn new(member: Member) -> Self {
        Self {
            member,
            loans: BTreeMap::new(),
        }
    }

    fn is_hungry(&self) -> bool {
        self.member.last < self.member.limit && self.member.focus == Focus::Free
    }
}

/// What a group needs to know about a member that is connected and not suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Active {
    /// The hash of its client ID.
    hash: u64,
    is_stalled: bool,
    /// If it may borrow now: its loans in this group, and its turn.
    rank: Option<(usize, u64)>,
}

/// The members of one group. Derived from their rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Roster {
    all: BTreeSet<MemberId>,
    active: BTreeMap<MemberId, Active>,
    /// The members that may borrow now, the next one first.
    hungry: BTreeSet<((usize, u64), MemberId)>,
}

/// The finalizer of SplitMix64. The owners of keys depend on it, so it must never change.
fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

fn hash(client_id: &ClientId) -> u64 {
    client_id
        .as_str()
        .bytes()
        .fold(1, |hash, byte| mix(hash ^ u64::from(byte)))
}

impl Roster {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.all.iter().copied()
    }

    pub(super) fn hungry(&self) -> impl Iterator<Item = MemberId> {
        self.hungry.iter().map(|(_, id)| *id)
    }

    /// Returns whether a member keeps the keys of its loans.
    pub(super) fn keeps_keys(&self, id: MemberId) -> bool {
        self.active.get(&id).is_some_and(|it| !it.is_stalled)
    }

    /// Returns whether there are active members, and all have declined an entry.
    pub(super) fn all_decline(&self, entry: &Entry) -> bool {
        !self.active.is_empty() && self.active.keys().all(|id| entry.decliners.contains(id))
    }

    /// Returns the owner of an entry with a key, by rendezvous hashing.
    pub(super) fn owner(&self, entry: &Entry) -> Option<MemberId> {
        self.best_of(entry, self.active.keys().copied())
    }

    /// Like [`Self::owner`], among some members.
    pub(super) fn best_of(
        &self,
        entry: &Entry,
        members: impl Iterator<Item = MemberId>,
    ) -> Option<MemberId> {
        let key = mix(entry.job.key?.into());
        let scores = members
            .filter(|id| !entry.decliners.contains(id))
            .filter_map(|id| {
                let active = self.active.get(&id)?;
                Some((!active.is_stalled, mix(active.hash ^ key), id))
            });
        scores.max().map(|(.., id)| id)
    }

    /// Replaces what is known of a member. Returns whether that changes the owners of keys.
    fn set(&mut self, id: MemberId, is_member: bool, active: Option<Active>) -> bool {
        match is_member {
            true => self.all.insert(id),
            false => self.all.remove(&id),
        };
        let before = match active {
            Some(active) => self.active.insert(id, active),
            None => self.active.remove(&id),
        };
        if let Some(rank) = before.and_then(|it| it.rank) {
            self.hungry.remove(&(rank, id));
        }
        self.hungry
            .extend(active.and_then(|it| Some((it.rank?, id))));
        before.map(|it| it.is_stalled) != active.map(|it| it.is_stalled)
    }
}

impl Lender {
    /// Brings a group's indexes up to date with a member's row and loans.
    pub(super) fn index_seat(&mut self, id: MemberId, group: &Group) {
        let Some(state) = self.groups.get_mut(group) else {
            return;
        };
        let seated = self
            .accounts
            .get(&id)
            .and_then(|it| Some((it, it.member.seats.get(group)?)));
        let active = seated
            .filter(|(it, seat)| it.member.status.has_connection() && !seat.grant.is_suspended);
        let active = active.map(|(account, seat)| Active {
            hash: state
                .roster
                .active
                .get(&id)
                .map_or_else(|| hash(&account.member.client_id), |it| it.hash),
            is_stalled: account.member.status == Status::Stalled,
            rank: account
                .is_hungry()
                .then(|| (state.entries.lent_to(id), seat.turn)),
        });
        if state.roster.set(id, seated.is_some(), active) {
            state.entries.reassign(id, &state.roster);
        }
    }

    /// Changes a member's row, and updates its groups if that concerns them.
    pub(super) fn change_member(
        &mut self,
        id: MemberId,
        step: &mut Step<'_>,
        change: impl FnOnce(&mut Member),
    ) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };
        let before = (account.is_hungry(), account.member.status);
        change(&mut account.member);
        step.out.push(Output::Changed(Row::Member(id)));
        if before != (account.is_hungry(), account.member.status) {
            self.refresh_groups(id, step);
        }
    }

    /// Updates and wakes a member's groups, first the one that it has borrowed from least recently.
    fn refresh_groups(&mut self, id: MemberId, step: &mut Step<'_>) {
        let seats = self.member(id).into_iter().flat_map(|it| &it.seats);
        let mut groups =
            Vec::from_iter(seats.map(|(group, seat)| (seat.served, Group::clone(group))));
        groups.sort_unstable();
        for (_, group) in groups {
            self.index_seat(id, &group);
            self.wake(&group, step);
        }
    }

    pub(super) fn on_report(&mut self, id: MemberId, report: Report, step: &mut Step<'_>) {
        if let Some((client_id, _)) = &report.grants {
            self.accounts.entry(id).or_insert_with(|| {
                Account::new(Member {
                    client_id: client_id.clone(),
                    status: Status::Offline,
                    generation: 0,
                    limit: 0,
                    last: 0,
                    focus: Focus::Free,
                    seats: BTreeMap::new(),
                })
            });
        }
        let Some(account) = self.accounts.get(&id) else {
            return;
        };
        let is_new_generation = report.generation != account.member.generation;
        let unseen = account
            .loans
            .range(report.seen.saturating_add(1)..)
            .take_while(|_| is_new_generation);
        let unseen = Vec::from_iter(unseen.map(|(number, _)| (*number, Outcome::Unsent)));
        // Before the outcomes, so that a group that the member has left can end with its last loan.
        if let Some((_, grants)) = report.grants {
            self.set_grants(id, &grants, step);
        }
        self.change_member(id, step, |member| {
            (member.generation, member.limit, member.status) =
                (report.generation, report.limit, report.status);
            if is_new_generation {
                member.last = report.seen;
            }
        });
        for (number, outcome) in report.outcomes.into_iter().chain(unseen) {
            self.settle(id, number, outcome, step);
        }
        match report.status {
            Status::Ended => self.end_member(id, step),
            Status::Connected | Status::Stalled | Status::Offline => self.end_focus(id, step),
        }
    }

    fn set_grants(&mut self, id: MemberId, grants: &BTreeMap<Group, Grant>, step: &mut Step<'_>) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };
        let mut left = mem::take(&mut account.member.seats);
        for (group, &grant) in grants {
            let seat = left.remove(group).unwrap_or(Seat {
                grant,
                turn: 0,
                served: 0,
            });
            account
                .member
                .seats
                .insert(Group::clone(group), Seat { grant, ..seat });
        }
        for group in grants.keys() {
            self.start(group, step);
        }
        self.refresh_groups(id, step);
        for group in left.into_keys() {
            self.index_seat(id, &group);
            self.wake(&group, step);
            self.end_if_unused(&group, step);
        }
    }

    /// Removes a member, and fails its loans.
    pub(super) fn end_member(&mut self, id: MemberId, step: &mut Step<'_>) {
        self.set_grants(id, &BTreeMap::new(), step);
        while let Some(&number) = self.accounts.get(&id).and_then(|it| it.loans.keys().next()) {
            self.settle(id, number, Outcome::Failed, step);
        }
        if self.accounts.remove(&id).is_some() {
            step.out.push(Output::Changed(Row::Member(id)));
        }
    }

    /// Lets a member borrow again once it has no loans, first the job for which it has drained.
    fn end_focus(&mut self, id: MemberId, step: &mut Step<'_>) {
        let account = self.accounts.get(&id).filter(|it| it.loans.is_empty());
        let Some(focus) = account
            .map(|it| it.member.focus.clone())
            .filter(|it| *it != Focus::Free)
        else {
            return;
        };
        self.change_member(id, step, |member| member.focus = Focus::Free);
        if let Focus::Draining(group) = focus
            && let Some(state) = self.groups.get(&group)
            && state
                .roster
                .active
                .get(&id)
                .is_some_and(|it| it.rank.is_some())
            && let Some(position) = state.entries.first_for(id, &state.roster, &mut 0)
        {
            self.offer(&group, position, id, step);
        }
    }
}
