//! Tracks the newest connection epoch of each shard, both now and before this node's last pause.
//! This distinguishes a CONNECT that was sent before a pause from a new one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_store::{Epoch, Shard, ShardId, Shards};

use crate::base::{clock, ticks};
use crate::cluster::Cluster;

/// Interval at which the newest epochs are recorded.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// A longer gap between two samples means that the node was paused.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Connections opened during a pause are assumed to be accepted within this time after it.
const ACCEPT_WINDOW: Duration = Duration::from_millis(250);

/// The newest epoch of each shard, now and before this node's last pause.
#[derive(Debug, Default)]
pub(crate) struct Epochs(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    /// When `newest` was recorded, as time since boot.
    at: Duration,
    newest: Vec<Epoch>,
    /// When the node resumed after its last pause.
    resumed_at: Duration,
    before_pause: Vec<Epoch>,
}

impl Samples {
    fn record(&mut self, now: Duration, newest: Vec<Epoch>) {
        let previous = std::mem::replace(&mut self.newest, newest);
        if previous.is_empty() {
            // Startup counts as the end of a pause: sockets may have been queued before it, and
            // their clients may have connected elsewhere since.
            self.resumed_at = now;
            self.before_pause = self.newest.clone();
        } else if now.saturating_sub(self.at) > PAUSE_MIN {
            self.resumed_at = now;
            self.before_pause = previous;
        }
        self.at = now;
    }

    /// Returns the epochs from before the last pause, if a connection accepted at `accepted` may
    /// have been opened during that pause.
    fn before(&self, now: Duration, accepted: Duration) -> Option<&[Epoch]> {
        if now.saturating_sub(self.at) > PAUSE_MIN {
            return Some(self.newest.as_slice());
        }
        let is_late = accepted < self.resumed_at.saturating_add(ACCEPT_WINDOW);
        is_late.then_some(self.before_pause.as_slice())
    }
}

impl Epochs {
    /// Returns the newest epoch of a shard before the pause during which a connection accepted at
    /// `accepted` may have been opened, or `None` if no pause affects the connection.
    pub(crate) fn before(&self, accepted: std::time::Instant, shard: ShardId) -> Option<Epoch> {
        let samples = self.0.lock();
        let now = clock::now();
        let before = samples.before(now, now.saturating_sub(accepted.elapsed()))?;
        before.get(usize::from(shard.0)).copied()
    }

    /// Records the newest epochs. Called once before the listeners start, then periodically by
    /// [`record_epochs`].
    pub(crate) fn record(&self, shards: &Shards) {
        let newest = shards
            .iter()
            .map(|shard| newest_epoch(Some(shard)))
            .collect();
        let mut samples = self.0.lock();
        samples.record(clock::now(), newest);
    }
}

/// Returns the newest epoch of a shard, according to the local replica.
pub(crate) fn newest_epoch(shard: Option<&Shard>) -> Epoch {
    let newest = shard.map(|shard| shard.with_machine(|machine| machine.newest_epoch()));
    newest.unwrap_or(Epoch(0))
}

/// Records the newest epochs periodically until the node stops.
pub(crate) async fn record_epochs(cluster: Arc<Cluster>) {
    let mut tick = ticks::every(SAMPLE_INTERVAL);
    loop {
        tick.tick().await;
        cluster.epochs.record(&cluster.shards);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Data read after a pause may have been sent before it.
    #[test]
    fn a_pause_is_noticed_before_and_after_the_next_sample() {
        let mut samples = Samples::default();
        samples.record(ms(5_000), vec![Epoch(1)]);
        samples.record(ms(5_200), vec![Epoch(2)]);
        assert_eq!(samples.before(ms(5_210), ms(5_010)), Some(&[Epoch(1)][..]));
        samples.record(ms(5_400), vec![Epoch(2)]);
        assert_eq!(samples.before(ms(5_410), ms(5_390)), None);
        assert_eq!(samples.before(ms(9_000), ms(9_000)), Some(&[Epoch(2)][..]));
        samples.record(ms(9_001), vec![Epoch(7)]);
        samples.record(ms(9_051), vec![Epoch(8)]);
        assert_eq!(samples.before(ms(9_060), ms(4_000)), Some(&[Epoch(2)][..]));
        assert_eq!(samples.before(ms(9_100), ms(9_100)), Some(&[Epoch(2)][..]));
        assert_eq!(samples.before(ms(9_090), ms(9_252)), None);
    }
}
