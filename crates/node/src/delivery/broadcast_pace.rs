//! Paces messages that have many subscribers on this node.
//!
//! Each delivery gives a connection work to do, and all tasks of the node take turns, heartbeats
//! included. After a round of deliveries, their publishers therefore wait until the subscribers have
//! had their turn. Publishers of other messages never wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// A message with at least this many local subscribers is a broadcast. Fewer tasks fit in a worker's
/// own queue, and delay the others only briefly.
const BROADCAST_SUBSCRIBERS_MIN: usize = 256;
/// Deliveries per round. More would lengthen a turn; fewer would mean more writes per message.
const ROUND_DELIVERIES: usize = 8192;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum pause after a round, so that a busy node still delivers broadcasts.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The broadcast deliveries of the current round.
#[derive(Debug, Default)]
pub(crate) struct BroadcastPace(Mutex<Round>);

#[derive(Debug, Default)]
struct Round {
    deliveries: usize,
    full_since: Option<Instant>,
}

impl BroadcastPace {
    /// Records a message's deliveries. Returns whether its publisher must wait for [`Self::ready`].
    pub(crate) fn record(&self, deliveries: usize) -> bool {
        if deliveries < BROADCAST_SUBSCRIBERS_MIN {
            return false;
        }
        let mut round = self.0.lock();
        round.deliveries = round.deliveries.saturating_add(deliveries);
        if round.deliveries >= ROUND_DELIVERIES {
            round.full_since.get_or_insert_with(Instant::now);
        }
        round.full_since.is_some()
    }

    /// Returns whether a message with this many deliveries belongs in a later round.
    pub(crate) fn must_wait(&self, deliveries: usize) -> bool {
        deliveries >= BROADCAST_SUBSCRIBERS_MIN && self.is_full()
    }

    /// Returns whether the round is full and its subscribers have not had their turn.
    pub(crate) fn is_full(&self) -> bool {
        let mut round = self.0.lock();
        let Some(paused) = round.full_since.map(|since| since.elapsed()) else {
            return false;
        };
        let is_idle = || Handle::current().metrics().global_queue_depth() == 0;
        if paused >= PAUSE_MAX || (paused >= POLL_INTERVAL && is_idle()) {
            *round = Round::default();
        }
        round.full_since.is_some()
    }

    /// Waits until a new round has started. Cancel-safe.
    pub(crate) async fn ready(&self) {
        while self.is_full() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_broadcasts_wait_and_only_after_a_full_round() {
        let pace = BroadcastPace::default();
        assert!(!pace.record(ROUND_DELIVERIES - 1));
        assert!(!pace.record(BROADCAST_SUBSCRIBERS_MIN - 1));
        assert!(!pace.is_full());
        assert!(pace.record(BROADCAST_SUBSCRIBERS_MIN));
        assert!(!pace.record(1));
        pace.ready().await;
        assert!(!pace.record(BROADCAST_SUBSCRIBERS_MIN));
    }
}
