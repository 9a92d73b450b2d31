//! What Raft makes of `cluster.heartbeat` and `cluster.election_timeout`, and which pairs it can
//! work with: the configuration is checked by the same rules that a start needs.
//!
//! openraft's followers wait for the leader's lease (its `election_timeout_max`) and then for a
//! random time between its two timeouts. Operators know one time from elsewhere, counted from the
//! last message of the leader: half of the upper one is the lease here, the rest is that random
//! time.
//!
//! openraft gives a vote as long as its `election_timeout_min` takes, from the request to the
//! answer. The voter syncs its vote before it answers, and its disk may be at another write: so
//! this is a fixed part of what the operator has set, and who has slow disks sets more.

use std::time::Duration;

/// Raft's times, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Between two heartbeats of a leader.
    pub(crate) heartbeat: u64,
    /// So long a follower grants nobody a vote after it has heard its leader.
    pub(crate) lease: u64,
    /// After the lease, the least time until a follower stands for election; and how long the
    /// answer to a request for a vote may take.
    pub(crate) vote: u64,
}

/// Why two settings don't fit together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeoutError {
    /// The second is below the first.
    #[error("the shorter election_timeout comes first")]
    Order,
    /// Heartbeats come less often than followers want to hear one.
    #[error(
        "heartbeat must be less than the shorter election_timeout, or a living leader is voted out"
    )]
    Heartbeat,
    /// One lost heartbeat would be enough for an election.
    #[error(
        "the longer election_timeout must be at least {least}ms with this heartbeat: four heartbeats, \
         or a living leader is voted out when one is lost"
    )]
    Election {
        /// What the longer one must be, in milliseconds.
        least: u64,
    },
}

impl Timeouts {
    /// Raft's times for `cluster.heartbeat` and `cluster.election_timeout`.
    ///
    /// # Errors
    /// [`TimeoutError`]: no node can start with these two.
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
        // openraft wants heartbeat < vote < lease, in whole milliseconds.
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
