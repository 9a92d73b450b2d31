//! What a lender remembers about a member beyond its row.

use std::collections::{BTreeMap, BTreeSet};

use codec::Timestamp;

use super::declines::Declines;
use super::lender::{Context, Lender, Output, Queues};
use super::protocol::{Group, MemberId};
use super::rows::{Isolation, Row};

/// A member's recent failures and declines. The lender's owner stores it with the member's row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The suspect jobs that the member has acknowledged since its last failure.
    pub acknowledged_suspects: u32,
    /// The numbers of the loans that count toward the member's limit on suspect jobs.
    pub suspects: BTreeSet<u64>,
    /// When those loans stop counting.
    pub counted_until: Option<Timestamp>,
    /// Whether that time has passed once since the member's last failure.
    pub has_kept_suspect: bool,
    /// Whether any job has failed since the member's last loan. The failures of one crash may
    /// arrive in several reports.
    pub has_failed: bool,
    /// Whether one of those jobs was suspect.
    pub has_failed_suspect: bool,
    /// Whether the member has declined a job since its declines were last withdrawn.
    pub has_declined: bool,
}

impl Lender {
    /// Changes from the rules of cluster version 8, with which every lender starts, to the current
    /// ones.
    pub fn start_current_rules(
        &mut self,
        now: Timestamp,
        queues: &mut dyn Queues,
        out: &mut Vec<Output>,
    ) {
        let context = &mut Context { now, queues, out };
        self.index_for_current_rules();
        for id in Vec::from_iter(self.accounts.keys().copied()) {
            self.change_member(id, context, |member| member.focus = Isolation::Free);
            self.wake_groups_of(id, context);
        }
    }

    /// Completes [`Self::restore`] for a lender that had started the current rules.
    pub fn restore_current_rules(
        &mut self,
        histories: BTreeMap<MemberId, History>,
        declines: &BTreeMap<Group, Declines>,
    ) {
        self.index_for_current_rules();
        for (group, state) in &mut self.groups {
            state.declines = declines.get(group).cloned().unwrap_or_default();
        }
        for (id, stored) in histories {
            self.change_history(id, &mut Vec::new(), |history| *history = stored);
        }
    }

    fn index_for_current_rules(&mut self) {
        self.has_current_rules = true;
        for state in self.groups.values_mut() {
            state.entries.separate_declined(&state.roster);
        }
        for id in Vec::from_iter(self.unparking.iter().copied()) {
            self.index_member(id);
        }
    }

    /// Returns the history of a member.
    #[must_use]
    pub fn history(&self, id: MemberId) -> Option<&History> {
        self.accounts.get(&id).map(|it| &it.history)
    }

    /// Changes the history of a member, and the indexes that are derived from it.
    pub(super) fn change_history(
        &mut self,
        id: MemberId,
        out: &mut Vec<Output>,
        change: impl FnOnce(&mut History),
    ) {
        let Some(history) = self.accounts.get_mut(&id).map(|it| &mut it.history) else {
            return;
        };
        if let Some(at) = history.counted_until {
            self.suspect_timers.remove(&(at, id));
        }
        change(history);
        if let Some(at) = history.counted_until {
            self.suspect_timers.insert((at, id));
        }
        out.push(Output::Changed(Row::Member(id)));
    }

    pub(super) fn wake_groups_of(&mut self, id: MemberId, context: &mut Context<'_>) {
        let Some(member) = self.member(id) else {
            return;
        };
        for group in Vec::from_iter(member.seats.keys().cloned()) {
            self.wake(&group, context);
        }
    }
}
