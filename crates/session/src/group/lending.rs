//! Chooses the member for each job, and decides what follows the end of a loan.

use std::collections::BTreeSet;

use codec::{Qos, Timestamp};

use super::lender::{Lender, Loss, Output, Queues, Step};
use super::owners::LOOKAHEAD;
use super::protocol::{Group, MemberId, Outcome};
use super::rows::{Entry, Focus, Phase, Row, Seat};

/// A unit of work is one change, or this many entries and members that are only examined.
const EXAMINED_PER_UNIT: u64 = 16;
/// Comparing this many claims to a key costs as much as examining one entry.
const CLAIMS_PER_EXAMINED: usize = 8;

/// The most units of work for making room in one group before its limits are applied.
const UNITS_FOR_ROOM_MAX: u64 = 16;

impl Entry {
    fn is_expired(&self, now: Timestamp) -> bool {
        self.job.body.expires_at.is_some_and(|at| at <= now)
    }
}

impl Lender {
    /// Handles the timers and lends jobs, one of each group in turn, until nothing is due or about `budget`
    /// units of work are spent. Returns the units spent.
    pub fn lend(
        &mut self,
        now: Timestamp,
        budget: u64,
        queues: &mut dyn Queues,
        out: &mut Vec<Output>,
    ) -> u64 {
        let (step, mut spent) = (&mut Step { now, queues, out }, 0_u64);
        while spent < budget {
            let (mut examined, has_unparked) = (0, self.unpark_one(step));
            if let Some((_, group, position)) =
                self.timers.first().filter(|(at, ..)| *at <= now).cloned()
            {
                self.review(&group, position, step);
            } else if let Some(&(_, id)) = self.suspect_timers.first().filter(|(at, _)| *at <= now)
            {
                self.stop_counting_suspects(id, step);
            } else if let Some(group) = self.due.values().next().cloned() {
                examined = self.take_turn(&group, step);
            } else if !has_unparked {
                break;
            }
            spent = spent.saturating_add(1 + examined / EXAMINED_PER_UNIT);
        }
        spent
    }

    /// Lends a few jobs of one group ahead of its turn, so that jobs for which a window is free do not count
    /// toward the limits of its queue. Returns the units spent.
    #[doc(hidden)]
    pub fn lend_from(
        &mut self,
        group: &Group,
        now: Timestamp,
        queues: &mut dyn Queues,
        out: &mut Vec<Output>,
    ) -> u64 {
        let (step, mut spent) = (&mut Step { now, queues, out }, 0_u64);
        while spent < UNITS_FOR_ROOM_MAX && self.group(group).is_some_and(|it| it.due.is_some()) {
            spent = spent.saturating_add(1 + self.take_turn(group, step) / EXAMINED_PER_UNIT);
        }
        spent
    }

    /// Serves a group that is due once. Returns the number of entries and members that were examined.
    fn take_turn(&mut self, group: &Group, step: &mut Step<'_>) -> u64 {
        let mut examined = 0;
        self.set_due(group, false, step);
        if self.remove_void_decline(group, &mut examined, step)
            || self.serve(group, &mut examined, step)
        {
            self.wake(group, step);
        }
        examined
    }

    /// Makes a group due if it has a job and a member that may have a free window, or void declines.
    pub(super) fn wake(&mut self, group: &Group, step: &mut Step<'_>) {
        let Some(state) = self.groups.get(group).filter(|it| it.row.due.is_none()) else {
            return;
        };
        let may_lend = state.roster.candidates().next().is_some()
            && (state.entries.ready_len() > 0 || !step.queues.is_empty(group));
        if may_lend || !state.declines.withdrawn_by.is_empty() {
            self.set_due(group, true, step);
        }
    }

    pub(super) fn set_due(&mut self, group: &Group, is_due: bool, step: &mut Step<'_>) {
        let Some(state) = self.groups.get_mut(group) else {
            return;
        };
        if let Some(place) = state.row.due.take() {
            self.due.remove(&place);
        }
        if is_due {
            let place = self
                .due
                .keys()
                .next_back()
                .map_or(0, |last| last.saturating_add(1));
            state.row.due = Some(place);
            self.due.insert(place, Group::clone(group));
        }
        step.out
            .push(Output::Changed(Row::Group(Group::clone(group))));
    }

    /// Lends one job of a group, parks a member, or takes a job from the queue. Returns whether it did any.
    fn serve(&mut self, group: &Group, examined: &mut u64, step: &mut Step<'_>) -> bool {
        let Some(state) = self.groups.get(group) else {
            return false;
        };
        let Some(first) = state.roster.candidates().next() else {
            return false;
        };
        let has_room = state.entries.ready_len() < LOOKAHEAD
            || (self.has_current_rules && state.entries.may_pass_restricted());
        if !self.is_hungry(first) {
            self.set_parked(first, group, true, step);
            return true;
        }
        if self.lend_one(group, examined, step) {
            return true;
        }
        let Some((position, job)) = has_room.then(|| step.queues.pop(group)).flatten() else {
            return false;
        };
        let entry = Entry {
            job,
            phase: Phase::Ready,
            failures: 0,
            decliners: BTreeSet::new(),
            kept_until: None,
            review_at: None,
        };
        self.index_entry(group, position, entry);
        step.out
            .push(Output::Changed(Row::Entry(Group::clone(group), position)));
        self.lend_one(group, examined, step);
        true
    }

    /// Offers a ready job to the member with the fewest loans that may take one, or parks one that the search
    /// meets. Returns whether it did either.
    fn lend_one(&mut self, group: &Group, examined: &mut u64, step: &mut Step<'_>) -> bool {
        let Some(state) = self.groups.get(group) else {
            return false;
        };
        let mut examine = |member: MemberId| {
            *examined = examined.saturating_add(1);
            if !self.is_hungry(member) {
                return Some((member, None));
            }
            let position = if self.has_current_rules {
                let history = self.history(member)?;
                state
                    .entries
                    .first_for(member, history, &state.roster, examined)?
            } else {
                state
                    .entries
                    .first_for_version_8(member, &state.roster, examined)?
            };
            Some((member, Some(position)))
        };
        let found = match state.entries.sole_takers() {
            Some(mut owners) => owners.find_map(&mut examine),
            None => state.roster.candidates().find_map(&mut examine),
        };
        if let Some((_, Some(position))) = found
            && state
                .entries
                .get(position)
                .is_some_and(|it| it.job.key.is_some())
        {
            // The entry that takes its place needs an owner.
            let cost = state.roster.active_len() / CLAIMS_PER_EXAMINED;
            *examined = examined.saturating_add(cost.try_into().unwrap_or(u64::MAX));
        }
        match found {
            Some((member, Some(position))) => self.offer(group, position, member, step),
            Some((member, None)) => self.set_parked(member, group, true, step),
            None => {}
        }
        found.is_some()
    }

    /// Lends a job to a member that may take it, unless it has expired or must be lent alone.
    pub(super) fn offer(
        &mut self,
        group: &Group,
        position: u64,
        id: MemberId,
        step: &mut Step<'_>,
    ) {
        let (Some(entry), Some(account)) = (self.entry(group, position), self.accounts.get(&id))
        else {
            return;
        };
        if entry.is_expired(step.now) {
            return self.finish(group, position, Some(Loss::Expired), step);
        }
        let is_suspect = entry.is_suspect();
        let is_lent_alone = is_suspect && !self.has_current_rules;
        if is_lent_alone && !account.loans.is_empty() {
            return self.change_member(id, step, |it| {
                it.focus = Focus::Draining(Group::clone(group))
            });
        }
        let granted = account
            .member
            .seats
            .get(group)
            .map_or(Qos::AtMostOnce, |it| it.grant.qos);
        let (number, qos) = (
            account.member.last.saturating_add(1),
            entry.job.qos.min(granted),
        );
        let focus = if is_lent_alone {
            Focus::Alone
        } else {
            Focus::Free
        };
        let turn = self.groups.get_mut(group).map_or(0, |state| {
            state.row.turns = state.row.turns.saturating_add(1);
            state.row.turns
        });
        step.out
            .push(Output::Changed(Row::Group(Group::clone(group))));
        self.change_member(id, step, |it| (it.last, it.focus) = (number, focus));
        if self.has_current_rules {
            self.record_loan(id, number, is_suspect, step);
        }
        self.change_seat(id, group, step, |seat| {
            Some(Seat {
                turn,
                served: number,
                ..seat?
            })
        });
        self.change_entry(group, position, step, |it| {
            it.phase = Phase::Lent {
                member: id,
                number,
                qos,
            }
        });
        step.out.extend(
            self.loan(group, position)
                .map(|loan| Output::Lend(id, loan)),
        );
    }

    /// Ends a loan. A job that returns keeps its position.
    pub(super) fn settle(
        &mut self,
        id: MemberId,
        number: u64,
        outcome: Outcome,
        step: &mut Step<'_>,
    ) {
        let Some((group, position)) = self
            .accounts
            .get(&id)
            .and_then(|it| it.loans.get(&number))
            .cloned()
        else {
            return;
        };
        let may_repeat = self
            .loan(&group, position)
            .is_some_and(|it| it.job.qos == Qos::AtLeastOnce);
        let is_suspect = self.entry(&group, position).is_some_and(Entry::is_suspect);
        let blame = self.blame(id, number, is_suspect);
        if self.has_current_rules {
            self.record_outcome(id, (number, outcome), is_suspect, step);
        }
        match outcome {
            Outcome::Done => self.finish(&group, position, None, step),
            Outcome::Unsent => {
                self.change_entry(&group, position, step, |it| it.phase = Phase::Ready)
            }
            Outcome::Failed if may_repeat => self.fail(&group, position, blame, step),
            Outcome::Failed => self.finish(&group, position, Some(Loss::SessionEnded), step),
            Outcome::Declined { keep } if self.has_current_rules => {
                self.decline(&group, position, (id, keep), step)
            }
            Outcome::Declined { keep } => {
                self.decline_for_a_while(&group, position, (id, keep), step)
            }
        }
        self.wake(&group, step);
        self.end_if_unused(&group, step);
    }

    /// Handles the timer of a waiting entry.
    fn review(&mut self, group: &Group, position: u64, step: &mut Step<'_>) {
        if self
            .entry(group, position)
            .is_some_and(|it| it.is_expired(step.now))
        {
            self.finish(group, position, Some(Loss::Expired), step);
        } else {
            self.change_entry(group, position, step, |entry| {
                (entry.phase, entry.review_at) = (Phase::Ready, None);
                entry.decliners.clear();
            });
        }
        self.wake(group, step);
    }
}
