//! The newest connections of each shard, now and before the last pause of this node: by them a
//! CONNECT that was sent before a pause is told from a new one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_store::{Epoch, Shard, ShardId, Shards};

use crate::base::clock;
use crate::base::ticks;
use crate::cluster::broker::Broker;

/// How often the newest connections are noted.
const NOTE_EVERY: Duration = Duration::from_millis(50);
/// Who notes nothing for so long was paused.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// What was sent during a pause has been accepted so long after it.
const ACCEPTED_WITHIN: Duration = Duration::from_millis(250);

/// The newest connection of each shard, now and before the last pause of this node.
#[derive(Debug, Default)]
pub(crate) struct Epochs(Mutex<Noted>);

#[derive(Debug, Default)]
struct Noted {
    /// When `newest` was noted, as time since boot.
    at: Duration,
    newest: Vec<Epoch>,
    /// When the node went on after its last pause.
    woke_at: Duration,
    before_pause: Vec<Epoch>,
}

impl Noted {
    fn note(&mut self, now: Duration, newest: Vec<Epoch>) {
        let noted = std::mem::replace(&mut self.newest, newest);
        if noted.is_empty() {
            // The start ends a pause: sockets wait from before it, and clients may be elsewhere by
            // now.
            self.woke_at = now;
            self.before_pause = self.newest.clone();
        } else if now.saturating_sub(self.at) > PAUSE_MIN {
            self.woke_at = now;
            self.before_pause = noted;
        }
        self.at = now;
    }

    /// What was known before the pause in which a client may have sent what is accepted now.
    fn before(&self, now: Duration, accepted: Duration) -> Option<&[Epoch]> {
        if now.saturating_sub(self.at) > PAUSE_MIN {
            return Some(self.newest.as_slice());
        }
        let is_late = accepted < self.woke_at.saturating_add(ACCEPTED_WITHIN);
        is_late.then_some(self.before_pause.as_slice())
    }
}

impl Epochs {
    /// The newest connection of a shard when a client may have sent what was accepted then; `None`:
    /// the node was not paused since.
    pub(crate) fn before(&self, accepted: std::time::Instant, shard: ShardId) -> Option<Epoch> {
        let noted = self.0.lock();
        let now = clock::now();
        let before = noted.before(now, now.saturating_sub(accepted.elapsed()))?;
        before.get(usize::from(shard.0)).copied()
    }

    /// For the first time before the listeners are served, then by [`note_epochs`].
    pub(crate) fn note(&self, shards: &Shards) {
        let newest = shards
            .iter()
            .map(|shard| newest_epoch(Some(shard)))
            .collect();
        let mut noted = self.0.lock();
        noted.note(clock::now(), newest);
    }
}

/// The newest connection of a shard, as this node's replica knows it.
pub(crate) fn newest_epoch(shard: Option<&Shard>) -> Epoch {
    let newest = shard.map(|shard| shard.with_machine(|machine| machine.newest_epoch()));
    newest.unwrap_or(Epoch(0))
}

/// Notes the newest connections for ever.
pub(crate) async fn note_epochs(broker: Arc<Broker>) {
    let mut tick = ticks::every(NOTE_EVERY);
    loop {
        tick.tick().await;
        broker.epochs.note(&broker.shards);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// What is read after a pause may have been sent before it.
    #[test]
    fn a_pause_is_noticed_before_and_after_the_next_note() {
        let mut noted = Noted::default();
        noted.note(ms(5_000), vec![Epoch(1)]);
        noted.note(ms(5_200), vec![Epoch(2)]);
        assert_eq!(noted.before(ms(5_210), ms(5_010)), Some(&[Epoch(1)][..]));
        noted.note(ms(5_400), vec![Epoch(2)]);
        assert_eq!(noted.before(ms(5_410), ms(5_390)), None);
        assert_eq!(noted.before(ms(9_000), ms(9_000)), Some(&[Epoch(2)][..]));
        noted.note(ms(9_001), vec![Epoch(7)]);
        noted.note(ms(9_051), vec![Epoch(8)]);
        assert_eq!(noted.before(ms(9_060), ms(4_000)), Some(&[Epoch(2)][..]));
        assert_eq!(noted.before(ms(9_100), ms(9_100)), Some(&[Epoch(2)][..]));
        assert_eq!(noted.before(ms(9_090), ms(9_252)), None);
    }
}
