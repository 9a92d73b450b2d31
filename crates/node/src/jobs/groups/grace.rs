//! PURE. Times `mqtt.shared_grace` for a persistent member.
//!
//! The grace belongs to the member's oldest job. It starts when a connection first ends with that job, and a
//! reconnect does not start it again, so a member that keeps crashing on a job cannot keep the job.

use std::time::{Duration, Instant};

use raft_store::{Epoch, MemberWithLoans};

/// What a leader has observed of a member's oldest job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grace {
    position: u64,
    /// The connection with which the job was first seen.
    epoch: Epoch,
    started: Option<Instant>,
}

impl Grace {
    /// Updates the grace period `before`, or resets it if the member has finished that job.
    pub(super) fn after(before: Option<Self>, member: &MemberWithLoans, now: Instant) -> Self {
        // While the member is offline, its oldest job changes only because a part of its jobs has returned.
        let is_same = |it: &Self| {
            it.position == member.oldest || (!member.is_connected && it.epoch == member.epoch)
        };
        let mut grace = before.filter(is_same).unwrap_or(Self {
            position: member.oldest,
            epoch: member.epoch,
            started: None,
        });
        grace.position = member.oldest;
        if !member.is_connected || grace.was_resumed(member) {
            grace.started.get_or_insert(now);
        }
        grace
    }

    /// Returns whether the member has reconnected with the job.
    pub(super) fn was_resumed(&self, member: &MemberWithLoans) -> bool {
        self.epoch != member.epoch
    }

    pub(super) fn has_ended(&self, length: Duration, now: Instant) -> bool {
        self.started
            .is_some_and(|at| now.saturating_duration_since(at) >= length)
    }
}

#[cfg(test)]
mod tests {
    use codec::ClientId;

    use super::*;

    /// Returns the second in which a grace of 10 s ends. The function gives the member's epoch, whether it is
    /// connected, and its oldest job.
    fn end(state_at: impl Fn(u64) -> (u64, bool, u64)) -> Option<u64> {
        let (start, mut grace) = (Instant::now(), None);
        (0..100).find(|second| {
            let (epoch, is_connected, oldest) = state_at(*second);
            let member = MemberWithLoans {
                client_id: ClientId::new("c").unwrap(),
                epoch: Epoch(epoch),
                is_connected,
                oldest,
            };
            let now = start + Duration::from_secs(*second);
            let next = Grace::after(grace, &member, now);
            grace.insert(next).has_ended(Duration::from_secs(10), now)
        })
    }

    #[test]
    fn the_grace_runs_from_the_first_connection_that_ends_with_a_job() {
        assert_eq!(end(|_| (1, true, 7)), None);
        assert_eq!(end(|at| (1, at < 5, 7)), Some(15));
        assert_eq!(end(|at| (at / 3, true, 7)), Some(13));
        assert_eq!(end(|at| (at / 4, at % 4 < 2, at / 8)), None);
    }
}
