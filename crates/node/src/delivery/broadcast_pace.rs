//! Paces messages that have many subscribers on this node.
//!
//! Each delivery gives a connection work to do, and all tasks of the node take turns, heartbeats
//! included. After a round of deliveries, their publishers therefore wait until the subscribers have
//! had their turn. Publishers of other messages never wait.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::delivery::budget::Budget;

/// A message with at least this many local subscribers is a broadcast. Fewer tasks fit in a worker's
/// own queue, and delay the others only briefly.
const BROADCAST_SUBSCRIBERS_MIN: usize = 256;
/// Deliveries per round. More would lengthen a turn; fewer would mean more writes per message.
const ROUND_DELIVERIES: usize = 8192;
/// Bytes of a message that count as one more delivery, because they take as long to write.
const BYTES_PER_DELIVERY: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum pause after a round, so that a busy node still delivers broadcasts.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The broadcast deliveries of the current round.
#[derive(Debug)]
pub(crate) struct BroadcastPace {
    round: Mutex<Round>,
    budget: Arc<Budget>,
}

#[derive(Debug, Default)]
struct Round {
    deliveries: usize,
    full_since: Option<Instant>,
}

impl BroadcastPace {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            round: Mutex::default(),
            budget: Arc::clone(budget),
        }
    }

    /// Records the deliveries of a message of `bytes`. Returns whether its publisher must wait for
    /// [`Self::ready`].
    pub(crate) fn record(&self, deliveries: usize, bytes: usize) -> bool {
        if deliveries < BROADCAST_SUBSCRIBERS_MIN {
            return false;
        }
        let mut round = self.round.lock();
        let weight = deliveries.saturating_mul((bytes / BYTES_PER_DELIVERY).saturating_add(1));
        round.deliveries = round.deliveries.saturating_add(weight);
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
        let mut round = self.round.lock();
        let Some(paused) = round.full_since.map(|since| since.elapsed()) else {
            return false;
        };
        let is_idle = || {
            Handle::current().metrics().global_queue_depth() == 0
                && !self.budget.has_waiting_writers()
        };
        if paused >= POLL_INTERVAL && is_idle() {
            *round = Round::default();
        } else if paused >= PAUSE_MAX {
            // One large message can be the work of many rounds.
            round.deliveries = round.deliveries.saturating_sub(ROUND_DELIVERIES);
            round.full_since = (round.deliveries >= ROUND_DELIVERIES).then(Instant::now);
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
        let pace = BroadcastPace::new(&Budget::new(0));
        assert!(!pace.record(ROUND_DELIVERIES - 1, 0));
        assert!(!pace.record(BROADCAST_SUBSCRIBERS_MIN - 1, 1 << 20));
        assert!(!pace.is_full());
        assert!(pace.record(BROADCAST_SUBSCRIBERS_MIN, 0));
        assert!(!pace.record(1, 0));
        pace.ready().await;
        assert!(!pace.record(BROADCAST_SUBSCRIBERS_MIN, 0));
    }

    #[tokio::test]
    async fn a_round_of_large_messages_lasts_while_their_writers_wait() {
        let budget = Budget::new(0);
        let pace = BroadcastPace::new(&budget);
        let payload = budget.share_payload(&vec![0; 1 << 20].into());
        assert!(pace.record(1_000_000, payload.bytes.len()));
        let mut writers = Box::pin(futures::future::join_all((0..100).map(|_| payload.turn())));
        assert!(futures::poll!(writers.as_mut()).is_pending());
        let ready = tokio::time::timeout(2 * PAUSE_MAX, pace.ready());
        assert!(ready.await.is_err());
        writers.await;
        pace.ready().await;
    }
}
