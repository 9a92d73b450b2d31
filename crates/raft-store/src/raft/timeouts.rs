//! Derives Raft's timeouts from `cluster.heartbeat` and `cluster.election_timeout`. Configuration
//! validation and startup use the same rules.
//!
//! openraft's followers wait for the leader's lease (its `election_timeout_max`), and then for a
//! random time between its two timeouts. Operators expect a single timeout, counted from the
//! leader's last message. So half of the configured maximum is the lease, and the rest is the
//! random time.

use std::time::Duration;

use crate::storage::config_error::TimeoutError;

/// Raft's timeouts, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Interval between a leader's heartbeats.
    pub(crate) heartbeat: u64,
    /// How long a follower refuses to grant votes after it has heard from its leader.
    pub(crate) lease: u64,
    /// The minimum time after the lease until a follower starts an election.
    pub(crate) vote: u64,
}

impl Timeouts {
    /// Derives Raft's timeouts from `cluster.heartbeat` and `cluster.election_timeout`.
    ///
    /// # Errors
    /// [`TimeoutError`] if the two settings are incompatible.
    pub fn new(
        heartbeat: Duration,
        election_timeout: (Duration, Duration),
    ) -> Result<Self, TimeoutError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let (lower, upper) = (millis(election_timeout.0), millis(election_timeout.1));
        let heartbeat = millis(heartbeat).max(1);
        if lower > upper {
            return Err(TimeoutError::Order);
        }
        if heartbeat >= lower {
            return Err(TimeoutError::Heartbeat);
        }
        // openraft requires heartbeat < vote < lease, in whole milliseconds.
        let least = heartbeat
            .saturating_mul(4)
            .max(heartbeat.saturating_add(2).saturating_mul(2));
        if upper < least {
            return Err(TimeoutError::Election { least });
        }
        let lease = upper / 2;
        let vote = (upper / 4).max(lower.saturating_sub(lease));
        Ok(Self {
            heartbeat,
            lease,
            vote: vote.clamp(heartbeat + 1, lease - 1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts(heartbeat: u64, lower: u64, upper: u64) -> Result<Timeouts, TimeoutError> {
        let ms = Duration::from_millis;
        Timeouts::new(ms(heartbeat), (ms(lower), ms(upper)))
    }

    #[test]
    fn an_election_starts_within_the_configured_time_after_the_last_heartbeat() {
        for (lower, upper) in [(500, 1000), (1000, 2000), (800, 1000), (400, 400)] {
            let raft = timeouts(100, lower, upper).unwrap();
            assert!(raft.lease * 2 <= upper, "{lower} {upper}");
            let earliest = raft.lease + raft.vote;
            assert!(earliest >= lower.min(upper - 1), "{lower} {upper}");
        }
    }

    #[test]
    fn a_vote_may_take_a_quarter_of_the_upper_election_timeout() {
        for upper in [1000, 2000, 4000, 60_000] {
            let raft = timeouts(100, upper / 2, upper).unwrap();
            assert_eq!(raft.vote, upper / 4);
        }
    }

    #[test]
    fn every_pair_is_refused_or_one_that_openraft_takes() {
        let mut taken = 0;
        for heartbeat in 0..30 {
            for lower in 0..70 {
                for upper in 0..130 {
                    let Ok(raft) = timeouts(heartbeat, lower, upper) else {
                        continue;
                    };
                    taken += 1;
                    assert!(
                        raft.heartbeat < raft.vote && raft.vote < raft.lease,
                        "{heartbeat} {lower} {upper}: {raft:?}"
                    );
                }
            }
        }
        assert!(taken > 1000);
    }

    #[test]
    fn timeouts_too_close_to_the_heartbeat_are_refused() {
        let least = |least| Err(TimeoutError::Election { least });
        assert_eq!(timeouts(100, 300, 399), least(400));
        assert_eq!(timeouts(300, 500, 1000), least(1200));
        assert_eq!(timeouts(1, 2, 4), least(6));
        assert_eq!(timeouts(600, 500, 1000), Err(TimeoutError::Heartbeat));
        assert_eq!(timeouts(100, 1000, 500), Err(TimeoutError::Order));
    }
}
