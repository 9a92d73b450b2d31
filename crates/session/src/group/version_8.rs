//! The rules that differ at cluster version 8, where every replica must decide as release 0.2.0 does:
//! a suspect job is lent alone, and a decline expires.

use std::time::Duration;

use super::lender::{Lender, Step};
use super::protocol::{Group, MemberId};
use super::rows::{Focus, Phase};

/// How long a decline stands.
const DECLINE_TIMEOUT: Duration = Duration::from_secs(5);

impl Lender {
    /// Returns a declined job, which ends once the connected members have declined it.
    pub(super) fn decline_for_a_while(
        &mut self,
        group: &Group,
        position: u64,
        (id, keep): (MemberId, Duration),
        step: &mut Step<'_>,
    ) {
        let now = step.now;
        self.change_entry(group, position, step, |entry| {
            entry.phase = Phase::Ready;
            entry.decliners.insert(id);
            entry.kept_until = entry.kept_until.max(Some(now.plus(keep)));
            entry.review_at = entry
                .review_at
                .filter(|at| *at > now)
                .or_else(|| Some(now.plus(DECLINE_TIMEOUT)));
        });
        let found = self.groups.get(group).zip(self.entry(group, position));
        if found.is_some_and(|(state, entry)| {
            state.roster.all_decline(entry) && entry.kept_until <= Some(now)
        }) {
            self.end_declined(group, position, step);
        }
    }

    /// Lets a member borrow again once it has no loans, first the job for which it has drained.
    pub(super) fn end_focus(&mut self, id: MemberId, step: &mut Step<'_>) {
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
            && state.roster.active().any(|it| it == id)
            && self.is_hungry(id)
            && let Some(position) = state.entries.first_for_version_8(id, &state.roster, &mut 0)
        {
            self.offer(&group, position, id, step);
        }
    }
}
