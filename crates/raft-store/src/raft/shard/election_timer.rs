//! Pauses openraft's election timer after each failed election, for longer each time. A slow voter's
//! response would otherwise always arrive after the candidate has moved on to the next term.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Shard;

/// The longest pause after an election starts, in leases.
const BACKOFF_LEASES_MAX: u32 = 4;

/// The elections that this node has started since it last knew a leader.
#[derive(Debug, Default)]
struct Backoff {
    elections: u32,
    /// The term of the last one, and when the next may start.
    last: Option<(u64, Instant)>,
}

impl Backoff {
    /// Returns how long a candidate in this term must still wait. The first election has no pause.
    fn left(&mut self, term: u64, lease: Duration, now: Instant) -> Option<Duration> {
        if self.last.is_none_or(|(last, _)| last != term) {
            let leases = (2_u32.saturating_pow(self.elections) - 1).min(BACKOFF_LEASES_MAX);
            self.elections = self.elections.saturating_add(1);
            self.last = Some((term, now + lease.saturating_mul(leases)));
        }
        let left = self.last?.1.saturating_duration_since(now);
        (!left.is_zero()).then_some(left)
    }
}

impl Shard {
    /// Pauses and resumes the election timer, until the group or the node stops.
    pub(crate) async fn manage_election_timer(&self, stop: &CancellationToken) {
        // See `Timeouts` for why this is the lease.
        let lease = Duration::from_millis(self.raft.config().election_timeout_max);
        let mut server = self.server.clone();
        let mut backoff = Backoff::default();
        loop {
            let (state, term, leader) = {
                let server = server.borrow_and_update();
                (
                    server.state,
                    server.vote.leader_id.term,
                    server.current_leader,
                )
            };
            if leader.is_some() {
                backoff = Backoff::default();
            }
            let pause = if state == ServerState::Candidate {
                backoff.left(term, lease, Instant::now())
            } else {
                None
            };
            self.raft.runtime_config().elect(pause.is_none());
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                changed = server.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_election_lengthens_the_pause_up_to_a_limit() {
        let (mut backoff, lease) = (Backoff::default(), Duration::from_secs(1));
        let now = Instant::now();
        let pauses =
            [1, 2, 2, 3, 4, 5].map(|term| backoff.left(term, lease, now).map(|it| it.as_secs()));
        assert_eq!(pauses, [None, Some(1), Some(1), Some(3), Some(4), Some(4)]);
    }
}
