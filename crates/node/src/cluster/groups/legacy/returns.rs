//! Asks a member with a clean session that is behind to return the messages that it has not sent.

use router::Strategy;

use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::registry::LocalMember;

/// A member of a round-robin group is behind if it needs more than this many checks for its messages.
const BEHIND_CHECKS: u64 = 3;

/// Spaces out the returns of a stalled member to other nodes. Each is exposed to the failure of the
/// holder, and achieves nothing while the other members are stalled too.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backoff {
    /// The number of members in the member's groups.
    members: u64,
    /// The checks since the stall began or that number changed.
    checks: u32,
}

impl Backoff {
    /// Returns whether a return is due at this check. The intervals double.
    fn check(&mut self, is_stalled: bool, members: u64) -> bool {
        if !is_stalled || members != self.members {
            *self = Self { members, checks: 0 };
        }
        self.checks = self.checks.saturating_add(is_stalled.into());
        self.checks.is_power_of_two()
    }
}

/// Checks one member. `rate` is its acknowledgements since the last check, if it owes another.
pub(crate) fn request_if_behind(
    local: &LocalIncarnation,
    member: &LocalMember,
    rate: Option<u64>,
    backoff: &mut Backoff,
) {
    let (load, routes) = (&member.mailbox.member, &local.routes);
    let sizes = || {
        member
            .groups
            .iter()
            .map(|it| routes.group_members(it).count())
    };
    load.set_remote_return_due(backoff.check(load.is_stalled(), sizes().sum()));
    let is_round_robin = || {
        let mut groups = member.groups.iter();
        groups.all(|it| routes.strategies.of(it) == Strategy::Turns)
    };
    let is_behind = rate.is_some_and(|rate| load.unsettled() > rate.saturating_mul(BEHIND_CHECKS));
    if is_behind && (load.is_stalled() || is_round_robin()) && sizes().all(|size| size > 1) {
        member.mailbox.request_return();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_become_rarer_until_the_stall_ends_or_the_group_changes() {
        let mut backoff = Backoff::default();
        let mut due = |is_stalled, members| {
            Vec::from_iter((1..=20).filter(|_| backoff.check(is_stalled, members)))
        };
        assert_eq!(due(true, 2), [1, 2, 4, 8, 16]);
        assert_eq!(due(true, 2), [12]);
        assert_eq!(due(true, 3), [1, 2, 4, 8, 16]);
        assert!(due(false, 3).is_empty());
        assert_eq!(due(true, 3), [1, 2, 4, 8, 16]);
    }
}
