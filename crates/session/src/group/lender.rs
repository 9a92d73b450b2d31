//! The queues' side of the protocol: its inputs, outputs and state.

use std::collections::{BTreeMap, BTreeSet};

use codec::Timestamp;

use super::declines::Declines;
use super::entries::Entries;
use super::members::{Account, Roster};
use super::protocol::{Group, Job, Loan, MemberId, Report};
use super::rows::{GroupRow, Phase, Policy, Row, RowError, Rows};

/// The queued jobs of all groups, which the lender's owner stores.
pub trait Queues {
    /// Returns whether a group has no queued job.
    fn is_empty(&self, group: &Group) -> bool;

    /// Removes the oldest job of a group, and returns it with its position. Positions increase. The lender
    /// takes over the reference to its body.
    fn pop(&mut self, group: &Group) -> Option<(u64, Job)>;

    /// Names the seat that has changed in a member's row, for an owner that stores each seat separately.
    /// The member is reported as changed too.
    fn seat_changed(&mut self, _member: MemberId, _group: &Group) {}

    /// Returns a position above those of all jobs that a group has had.
    fn end(&self, _group: &Group) -> u64 {
        u64::MAX
    }

    /// Returns whether a job is the dead letter of another job.
    fn is_dead_letter(&mut self, _job: &Job) -> bool {
        false
    }
}

/// An event that changes a lender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Creates a group, or changes its policy. The default policy ends a group without members or loans.
    SetPolicy(Group, Policy),
    /// Sets whether all groups are kept, because members may exist that have not reported yet.
    KeepAll(bool),
    /// The queue of a group has a new job.
    Queued(Group),
    /// A borrower's report.
    Report(MemberId, Report),
    /// A borrower is gone without a last report, so it may have sent any of its loans.
    Lost(MemberId),
    /// Drops the oldest job of a group that waits for a member, if its position is below `before`.
    DropOldest {
        /// The group.
        group: Group,
        /// The first position that is kept.
        before: u64,
        /// Why.
        loss: Loss,
    },
    /// The dead job at a position has been published to the dead-letter topic.
    Buried(Group, u64),
}

/// Why a job has not reached a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// Its Message Expiry Interval has passed [MQTT-3.3.2-5].
    Expired,
    /// It may have been sent at QoS 2 or 0 to a session that has ended [MQTT-4.8.2-5].
    SessionEnded,
    /// Its group has ended.
    NoMember,
    /// All members have declined it, and the group has no dead-letter topic.
    Declined,
    /// It has made room for a newer one.
    Overflow,
    /// An operator has purged it.
    Purged,
}

/// A result of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Pass a loan to a borrower.
    Lend(MemberId, Loan),
    /// The lender no longer refers to this body.
    Released(u64),
    /// Count a job as dropped.
    Dropped(Loss),
    /// The group is new. Create its queue.
    Started(Group),
    /// The group has ended. Drop its queue.
    Ended(Group),
    /// Store the row again, or delete it.
    Changed(Row),
}

/// The jobs of a group that have left its queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The jobs that wait for a member, which count toward the limits of the queue.
    pub waiting: u64,
    /// Their size.
    pub waiting_bytes: u64,
    /// The jobs that are lent.
    pub lent: u64,
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupState {
    pub(super) row: GroupRow,
    pub(super) declines: Declines,
    pub(super) roster: Roster,
    pub(super) entries: Entries,
}

/// The time, queues and outputs of one call.
pub(super) struct Step<'a> {
    pub(super) now: Timestamp,
    pub(super) queues: &'a mut dyn Queues,
    pub(super) out: &'a mut Vec<Output>,
}

/// Lends the jobs of all groups. Deterministic: equal lenders and inputs give equal outputs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lender {
    keeps_all: bool,
    /// Whether the rules of cluster version 8 have ended.
    pub(super) has_current_rules: bool,
    pub(super) groups: BTreeMap<Group, GroupState>,
    pub(super) accounts: BTreeMap<MemberId, Account>,
    /// The groups that may have a job to lend, by [`GroupRow::due`].
    pub(super) due: BTreeMap<u64, Group>,
    /// The members that have a free window and a parked seat.
    pub(super) unparking: BTreeSet<MemberId>,
    /// The waiting entries that expire or are reviewed.
    pub(super) timers: BTreeSet<(Timestamp, Group, u64)>,
    /// When the suspect jobs of a member stop counting.
    pub(super) suspect_timers: BTreeSet<(Timestamp, MemberId)>,
}

impl Lender {
    /// Rebuilds a lender from its rows.
    ///
    /// # Errors
    /// A row is missing.
    pub fn restore(rows: Rows) -> Result<Self, RowError> {
        let mut lender = Self {
            keeps_all: rows.keeps_all,
            ..Self::default()
        };
        for (group, row) in rows.groups {
            lender
                .due
                .extend(row.due.map(|due| (due, Group::clone(&group))));
            lender.groups.insert(
                group,
                GroupState {
                    row,
                    ..GroupState::default()
                },
            );
        }
        for (id, member) in rows.members {
            if let Some(missing) = member
                .seats
                .keys()
                .find(|it| !lender.groups.contains_key(*it))
            {
                return Err(RowError(Row::Group(Group::clone(missing))));
            }
            let groups = Vec::from_iter(member.seats.keys().cloned());
            lender.accounts.insert(id, Account::new(member));
            groups.iter().for_each(|group| lender.index_seat(id, group));
            lender.index_member(id);
        }
        for ((group, position), entry) in rows.entries {
            if !lender.groups.contains_key(&group) {
                return Err(RowError(Row::Group(group)));
            }
            if let Phase::Lent { member, .. } = entry.phase
                && !lender.accounts.contains_key(&member)
            {
                return Err(RowError(Row::Member(member)));
            }
            lender.index_entry(&group, position, entry);
        }
        Ok(lender)
    }

    /// Applies one input. Call [`Self::lend`] afterward.
    pub fn apply(
        &mut self,
        now: Timestamp,
        input: Input,
        queues: &mut dyn Queues,
        out: &mut Vec<Output>,
    ) {
        let step = &mut Step { now, queues, out };
        match input {
            Input::SetPolicy(group, policy) => self.set_policy(&group, policy, step),
            Input::KeepAll(keeps_all) => {
                self.keeps_all = keeps_all;
                for group in Vec::from_iter(self.groups.keys().cloned()) {
                    self.end_if_unused(&group, step);
                }
            }
            Input::Queued(group) => self.wake(&group, step),
            Input::Report(member, report) => self.on_report(member, report, step),
            Input::Lost(member) => self.end_member(member, step),
            Input::DropOldest {
                group,
                before,
                loss,
            } => {
                if let Some(position) = self.oldest_waiting(&group).filter(|it| *it < before) {
                    self.finish(&group, position, Some(loss), step);
                    self.wake(&group, step);
                }
            }
            Input::Buried(group, position) => {
                if self
                    .entry(&group, position)
                    .is_some_and(|it| matches!(it.phase, Phase::Dead(_)))
                {
                    self.finish(&group, position, None, step);
                }
            }
        }
    }

    fn set_policy(&mut self, group: &Group, policy: Policy, step: &mut Step<'_>) {
        self.start(group, step).row.policy = policy;
        step.out
            .push(Output::Changed(Row::Group(Group::clone(group))));
        if policy.deliveries_max.is_none() {
            // Without a topic for them, they get another chance.
            for position in Vec::from_iter(self.dead(group).map(|(position, ..)| position)) {
                self.change_entry(group, position, step, |entry| entry.phase = Phase::Ready);
            }
        }
        self.wake(group, step);
        self.end_if_unused(group, step);
    }

    /// Returns a group, after creating it if necessary.
    pub(super) fn start(&mut self, group: &Group, step: &mut Step<'_>) -> &mut GroupState {
        self.groups.entry(Group::clone(group)).or_insert_with(|| {
            step.out.push(Output::Started(Group::clone(group)));
            step.out
                .push(Output::Changed(Row::Group(Group::clone(group))));
            GroupState::default()
        })
    }

    /// Ends a group that is not kept, and has neither a member nor a loan.
    pub(super) fn end_if_unused(&mut self, group: &Group, step: &mut Step<'_>) {
        let is_unused = |it: &&GroupState| {
            !self.keeps_all
                && !it.row.policy.is_kept
                && it.roster.is_empty()
                && it.entries.extent().lent == 0
        };
        let Some(state) = self.groups.get(group).filter(is_unused) else {
            return;
        };
        for position in Vec::from_iter(state.entries.positions()) {
            self.finish(group, position, Some(Loss::NoMember), step);
        }
        self.set_due(group, false, step);
        self.groups.remove(group);
        step.out
            .push(Output::Changed(Row::Group(Group::clone(group))));
        step.out.push(Output::Ended(Group::clone(group)));
    }
}
