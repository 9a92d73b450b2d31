//! Closes a connection during a node drain: at its scheduled time, and after a short grace period
//! for open handshakes, so that few messages are sent twice.
//!
//! From its scheduled time on, a connection neither accepts nor sends new QoS 1 or 2 PUBLISHes. It
//! closes as soon as all acknowledgements in flight have been exchanged.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::cluster::drain::{Drain, Stage};
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::session_store::SessionPlace;
use crate::metrics::causes::CloseCause;

/// How long a client has to acknowledge outstanding messages. The next node resends the rest.
const FINISH_WITHIN: Duration = Duration::from_secs(1);

/// A connection's progress in a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leaving {
    /// The connection is not being drained.
    No,
    /// The connection serves normally until this time.
    At(Instant),
    /// The connection is finishing open handshakes, and closes by this time.
    Finishing(Instant),
    /// The connection must close now.
    Over,
}

impl Leaving {
    /// Waits for a timer or a change of drain stage, and returns the next state. Cancel-safe.
    pub(super) async fn next(self, drain: &Drain, stage: &mut watch::Receiver<Stage>) -> Self {
        let until = match self {
            Self::No | Self::Over => None,
            Self::At(until) | Self::Finishing(until) => Some(until),
        };
        tokio::select! {
            // The sender lives as long as the broker.
            _ = stage.changed() => {}
            () = wait_until(until) => {
                return match self {
                    Self::At(_) => Self::Finishing(Instant::now() + FINISH_WITHIN),
                    Self::No | Self::Finishing(_) | Self::Over => Self::Over,
                };
            }
        }
        let stage = *stage.borrow_and_update();
        match (self, stage) {
            (_, Stage::AtOnce | Stage::Drained) => Self::Over,
            // Continue even if the drain is canceled: messages skipped in the meantime are resent
            // only on a new connection.
            (Self::Finishing(_) | Self::Over, _) => self,
            (_, Stage::Serving | Stage::Announced | Stage::Closed) => Self::No,
            (Self::No, Stage::Leaving { since }) => Self::At(drain.turn(since)),
            (Self::At(_), Stage::Leaving { .. }) => self,
        }
    }
}

async fn wait_until(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

impl Connection {
    /// Sets the drain state. When the time is up, input that has already arrived is still read.
    pub(super) fn leave(&mut self, leaving: Leaving) {
        self.leaving = leaving;
        if leaving == Leaving::Over {
            self.wire.look();
        }
    }

    /// Returns whether the connection is finishing open handshakes and must not start new ones.
    pub(super) fn is_finishing(&self) -> bool {
        matches!(self.leaving, Leaving::Finishing(_))
    }

    /// Returns the reason to close if the drained connection has finished or run out of time.
    pub(super) fn end_of_leave(&self) -> Option<End> {
        let is_over = match self.leaving {
            Leaving::No | Leaving::At(_) => false,
            Leaving::Finishing(_) => self.has_finished(),
            Leaving::Over => true,
        };
        is_over.then(|| End::Closed {
            reason_code: self.broker.leave_reason(),
            cause: CloseCause::Drain,
            rule: None,
        })
    }

    fn has_finished(&self) -> bool {
        self.outstanding == 0
            && self.has_taken_all()
            && self.publishes.is_empty()
            && self.wire.output.is_empty()
            && match &self.place {
                SessionPlace::Transient(session) => session.inflight_len() == 0,
                SessionPlace::Hosted(hosted) => {
                    let shard = self.broker.shards.shard(self.client.shard);
                    let oldest = shard.and_then(|shard| {
                        shard.with_machine(|machine| {
                            machine.oldest_in_flight(&self.client.client_id)
                        })
                    });
                    oldest.is_none_or(|position| position > hosted.sent_position)
                }
            }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::config::Config;

    /// Returns the state after `from` when the drain reaches `stage` before any timer expires.
    async fn next(from: Leaving, stage: Stage) -> Leaving {
        let drain = Drain::new(Config::default().shutdown, TaskTracker::new());
        let (sender, mut stages) = watch::channel(Stage::Serving);
        sender.send_replace(stage);
        from.next(&drain, &mut stages).await
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(3_600)
    }

    /// Skipped messages are resent only on a new connection.
    #[tokio::test]
    async fn a_connection_that_has_begun_to_leave_leaves_also_when_the_drain_is_called_off() {
        let since = Instant::now();
        for from in [Leaving::Finishing(later()), Leaving::Over] {
            let stages = [Stage::Serving, Stage::Announced, Stage::Closed];
            for stage in stages.into_iter().chain([Stage::Leaving { since }]) {
                assert_eq!(next(from, stage).await, from, "{stage:?}");
            }
            assert_eq!(next(from, Stage::Drained).await, Leaving::Over);
        }
    }

    /// No message has been skipped yet.
    #[tokio::test]
    async fn a_connection_whose_turn_has_not_come_stays_when_the_drain_is_called_off() {
        let from = Leaving::At(later());
        assert_eq!(next(from, Stage::Serving).await, Leaving::No);
        let since = Instant::now();
        assert_eq!(next(from, Stage::Leaving { since }).await, from);
        let told = next(Leaving::No, Stage::Leaving { since }).await;
        assert_eq!(told, Leaving::At(since), "the first goes at once");
    }

    #[tokio::test]
    async fn each_step_takes_its_time() {
        let drain = Drain::new(Config::default().shutdown, TaskTracker::new());
        let (_sender, mut stages) = watch::channel(Stage::Serving);
        let now = Instant::now();
        let turn = Leaving::At(now).next(&drain, &mut stages).await;
        assert!(matches!(turn, Leaving::Finishing(until) if until >= now + FINISH_WITHIN));
        let over = Leaving::Finishing(now).next(&drain, &mut stages).await;
        assert_eq!(over, Leaving::Over);
    }
}
