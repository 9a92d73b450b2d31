//! The members of the groups: their reports, and the indexes by which a group chooses among them.

use std::collections::{BTreeMap, BTreeSet};

use codec::ClientId;

use super::history::History;
use super::lender::{Lender, Output, Step};
use super::protocol::{Grant, Group, MemberId, Outcome, Report, Status};
use super::rows::{Entry, Focus, Member, Row, Seat};

/// A member and its loans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) member: Member,
    pub(super) history: History,
    /// The group and position of each, by number.
    pub(super) loans: BTreeMap<u64, (Group, u64)>,
    /// The parked seats, by [`Seat::served`].
    parked: BTreeSet<(u64, Group)>,
}

impl Account {
    pub(super) fn new(member: Member) -> Self {
        let parked = member.seats.iter().filter(|(_, seat)| seat.is_parked);
        Self {
            parked: parked
                .map(|(group, seat)| (seat.served, Group::clone(group)))
                .collect(),
            member,
            history: History::default(),
            loans: BTreeMap::new(),
        }
    }

    pub(super) fn is_hungry(&self) -> bool {
        self.member.last < self.member.limit && self.member.focus == Focus::Free
    }
}

/// What a group needs to know about a member that is connected and not suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Active {
    /// The hash of its client ID.
    hash: u64,
    is_stalled: bool,
    /// Unless it is parked: its loans in this group, and its turn.
    rank: Option<(usize, u64)>,
}

/// The greatest claim to a key owns it (rendezvous hashing).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    is_fit: bool,
    score: u64,
    pub(super) member: MemberId,
}

impl Active {
    fn claim(&self, member: MemberId, key: u32) -> Claim {
        Claim {
            is_fit: !self.is_stalled,
            score: mix(self.hash ^ mix(key.into())),
            member,
        }
    }
}

/// The members of one group. Derived from their rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Roster {
    all: BTreeSet<MemberId>,
    active: BTreeMap<MemberId, Active>,
    /// The active members that are not parked, the next one first. Their windows may be full.
    candidates: BTreeSet<((usize, u64), MemberId)>,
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

    pub(super) fn active(&self) -> impl Iterator<Item = MemberId> {
        self.active.keys().copied()
    }

    pub(super) fn candidates(&self) -> impl Iterator<Item = MemberId> {
        self.candidates.iter().map(|(_, id)| *id)
    }

    pub(super) fn is_candidate(&self, id: MemberId) -> bool {
        self.active.get(&id).is_some_and(|it| it.rank.is_some())
    }

    /// Returns whether a member keeps the keys of its loans.
    pub(super) fn keeps_keys(&self, id: MemberId) -> bool {
        self.active.get(&id).is_some_and(|it| !it.is_stalled)
    }

    /// Returns whether there are active members, and all have declined an entry.
    pub(super) fn all_decline(&self, entry: &Entry) -> bool {
        !self.active.is_empty() && self.active.keys().all(|id| entry.decliners.contains(id))
    }

    /// Returns the claim of the owner of an entry with a key. O(members).
    pub(super) fn best_claim(&self, entry: &Entry) -> Option<Claim> {
        let key = entry.job.key?;
        let claims = self.active.iter().map(|(id, it)| it.claim(*id, key));
        claims
            .filter(|it| !entry.decliners.contains(&it.member))
            .max()
    }

    /// Returns the claims of a member by key, if it is active.
    pub(super) fn claims_of(&self, id: MemberId) -> Option<impl Fn(u32) -> Claim> {
        let active = *self.active.get(&id)?;
        Some(move |key| active.claim(id, key))
    }

    pub(super) fn active_len(&self) -> usize {
        self.active.len()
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
            self.candidates.remove(&(rank, id));
        }
        self.candidates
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
            rank: (!seat.is_parked).then(|| (state.entries.lent_to(id), seat.turn)),
        });
        let moves_keys = state.roster.set(id, seated.is_some(), active);
        state.entries.index_member(id, moves_keys, &state.roster);
    }

    /// Returns whether a member may borrow now.
    pub(super) fn is_hungry(&self, id: MemberId) -> bool {
        self.accounts.get(&id).is_some_and(Account::is_hungry)
    }

    /// Brings `unparking` up to date with a member.
    pub(super) fn index_member(&mut self, id: MemberId) {
        match self
            .accounts
            .get(&id)
            .is_some_and(|it| it.is_hungry() && !it.parked.is_empty())
        {
            true => self.unparking.insert(id),
            false => self.unparking.remove(&id),
        };
    }

    /// Changes a member's row, apart from its seats. Only a new status concerns its groups.
    pub(super) fn change_member(
        &mut self,
        id: MemberId,
        step: &mut Step<'_>,
        change: impl FnOnce(&mut Member),
    ) {
        let Some(account) = self.accounts.get_mut(&id) else {
            return;
        };
        let before = account.member.status;
        change(&mut account.member);
        step.out.push(Output::Changed(Row::Member(id)));
        let seats = (before != account.member.status).then_some(&account.member.seats);
        for group in Vec::from_iter(seats.into_iter().flat_map(BTreeMap::keys).cloned()) {
            self.index_seat(id, &group);
            self.wake(&group, step);
        }
        self.index_member(id);
    }

    /// Adds, changes or removes a seat.
    pub(super) fn change_seat(
        &mut self,
        id: MemberId,
        group: &Group,
        step: &mut Step<'_>,
        change: impl FnOnce(Option<Seat>) -> Option<Seat>,
    ) {
        let Some(Account { member, parked, .. }) = self.accounts.get_mut(&id) else {
            return;
        };
        let before = member.seats.get(group).copied();
        if let Some(seat) = before.filter(|it| it.is_parked) {
            parked.remove(&(seat.served, Group::clone(group)));
        }
        if let Some(seat) = change(before) {
            member.seats.insert(Group::clone(group), seat);
            parked.extend(seat.is_parked.then(|| (seat.served, Group::clone(group))));
        } else {
            member.seats.remove(group);
        }
        step.out.push(Output::Changed(Row::Member(id)));
        step.queues.seat_changed(id, group);
        self.index_seat(id, group);
        self.index_member(id);
    }

    pub(super) fn set_parked(
        &mut self,
        id: MemberId,
        group: &Group,
        is_parked: bool,
        step: &mut Step<'_>,
    ) {
        self.change_seat(id, group, step, |seat| Some(Seat { is_parked, ..seat? }));
    }

    /// Offers one member with a free window to the group that it has borrowed from least recently. Returns
    /// whether there is one.
    pub(super) fn unpark_one(&mut self, step: &mut Step<'_>) -> bool {
        let next = self.unparking.first().and_then(|id| {
            let (_, group) = self.accounts.get(id)?.parked.first()?;
            Some((*id, Group::clone(group)))
        });
        if let Some((id, group)) = &next {
            self.set_parked(*id, group, false, step);
            self.wake(group, step);
        }
        next.is_some()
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
        let withdraws = self.has_current_rules && report.grants.is_some();
        if self.has_current_rules
            && account.member.status == Status::Stalled
            && !report.status.has_connection()
        {
            self.await_return(id, step);
        }
        // Before the grants, so that no decline stays in a group that the member leaves.
        if withdraws {
            self.withdraw_declines(id, &report.outcomes, step);
        }
        // Before the outcomes, so that a group that the member has left can end with its last loan.
        for (group, grant) in report.grants.into_iter().flat_map(|(_, it)| it) {
            self.set_grant(id, &group, grant, step);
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

    fn set_grant(
        &mut self,
        id: MemberId,
        group: &Group,
        grant: Option<Grant>,
        step: &mut Step<'_>,
    ) {
        if grant.is_some() {
            self.start(group, step);
        }
        self.change_seat(id, group, step, |seat| {
            let grant = grant?;
            let new = Seat {
                grant,
                turn: 0,
                served: 0,
                is_parked: false,
            };
            Some(seat.map_or(new, |seat| Seat { grant, ..seat }))
        });
        if self.has_current_rules && grant.is_none_or(|it| it.is_suspended) {
            self.review_declines(group, step);
        }
        self.wake(group, step);
        self.end_if_unused(group, step);
    }

    /// Removes a member, and fails its loans.
    pub(super) fn end_member(&mut self, id: MemberId, step: &mut Step<'_>) {
        while let Some(group) = self
            .member(id)
            .and_then(|it| it.seats.keys().next().cloned())
        {
            self.set_grant(id, &group, None, step);
        }
        while let Some(&number) = self.accounts.get(&id).and_then(|it| it.loans.keys().next()) {
            self.settle(id, number, Outcome::Failed, step);
        }
        self.change_history(id, step.out, |history| *history = History::default());
        self.accounts.remove(&id);
    }
}
