//! The rules that differ at cluster version 8, where every replica must decide as release 0.2.0
//! does: a suspect job is lent alone, and a decline expires.

use std::time::Duration;

use super::lender::{Context, Lender};
use super::protocol::{Group, MemberId};
use super::rows::{Isolation, Phase};

/// How long a decline remains in effect.
const DECLINE_TIMEOUT: Duration = Duration::from_secs(5);

impl Lender {
    /// Returns a declined job, which ends once the connected members have declined it.
    pub(super) fn decline_version_8(
        &mut self,
        group: &Group,
        position: u64,
        id: MemberId,
        keep: Duration,
        context: &mut Context<'_>,
    ) {
        let now = context.now;
        self.change_entry(group, position, context, |entry| {
            entry.phase = Phase::Ready;
            entry.decliners.insert(id);
            entry.kept_until = entry.kept_until.max(Some(now.plus(keep)));
            if entry.review_at.is_none_or(|at| at <= now) {
                entry.review_at = Some(now.plus(DECLINE_TIMEOUT));
            }
        });
        if let Some(state) = self.groups.get(group)
            && let Some(entry) = state.entries.get(position)
            && state.roster.all_decline(entry)
            && entry.kept_until <= Some(now)
        {
            self.end_declined(group, position, context);
        }
    }

    /// Lets a member borrow again once it has no loans, first the job for which it has drained.
    pub(super) fn end_isolation(&mut self, id: MemberId, context: &mut Context<'_>) {
        let Some(account) = self.accounts.get(&id) else {
            return;
        };
        if !account.loans.is_empty() || account.member.focus == Isolation::Free {
            return;
        }
        let focus = account.member.focus.clone();
        self.change_member(id, context, |member| member.focus = Isolation::Free);
        if let Isolation::Draining(group) = focus
            && let Some(state) = self.groups.get(&group)
            && state.roster.active().any(|it| it == id)
            && self.has_credit(id)
            && let Some(position) = state.entries.first_for_version_8(id, &state.roster, &mut 0)
        {
            self.offer(&group, position, id, context);
        }
    }
}
