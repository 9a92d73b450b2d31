//! Tracks when each peer was last heard from, and how long it has been continuously reachable.
//!
//! Silence is counted only while this node is running: after a pause of its own, it must not
//! conclude that all its peers are down.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft_store::NodeId;

use crate::Clock;

/// When each peer was last heard from.
#[derive(Debug)]
pub struct LastHeard {
    /// How long each peer has been silent, excluding pauses of this node.
    silent: Mutex<BTreeMap<NodeId, Duration>>,
    /// A longer silence ends a period of continuous reachability.
    gap_max: Duration,
    clock: Clock,
    reachable: Mutex<BTreeMap<NodeId, Reachable>>,
}

/// Since when a peer has been continuously reachable.
#[derive(Debug)]
struct Reachable {
    since: Duration,
    last_heard: Duration,
}

impl LastHeard {
    /// Creates a tracker that has not heard from any peer.
    pub(crate) fn new(gap_max: Duration, clock: Clock) -> Self {
        Self {
            silent: Mutex::new(BTreeMap::new()),
            gap_max,
            clock,
            reachable: Mutex::new(BTreeMap::new()),
        }
    }

    /// Records a request or response from a peer.
    pub(crate) fn heard(&self, peer: NodeId) {
        self.silent().insert(peer, Duration::ZERO);
        let now = (self.clock)();
        let mut all = self.reachable();
        let reachable = all.entry(peer).or_insert(Reachable {
            since: now,
            last_heard: now,
        });
        if now.saturating_sub(reachable.last_heard) > self.gap_max {
            reachable.since = now;
        }
        reachable.last_heard = now;
    }

    /// Returns how long the peer has been continuously reachable in elapsed time, or zero if it is
    /// unreachable now.
    pub fn reachable_for(&self, peer: NodeId) -> Duration {
        let (all, now) = (self.reachable(), (self.clock)());
        let reachable = all.get(&peer);
        reachable
            .filter(|reachable| now.saturating_sub(reachable.last_heard) <= self.gap_max)
            .map_or(Duration::ZERO, |reachable| {
                now.saturating_sub(reachable.since)
            })
    }

    /// Clears all silence counters, so that time before this node became leader does not count.
    pub(crate) fn reset(&self) {
        self.silent().clear();
    }

    /// Adds `period` to the peer's silence, and returns the total.
    pub(crate) fn tick(&self, peer: NodeId, period: Duration) -> Duration {
        let mut peers = self.silent();
        let silent = peers.entry(peer).or_default();
        *silent = silent.saturating_add(period);
        *silent
    }

    fn silent(&self) -> MutexGuard<'_, BTreeMap<NodeId, Duration>> {
        self.silent.lock()
    }

    fn reachable(&self) -> MutexGuard<'_, BTreeMap<NodeId, Reachable>> {
        self.reachable.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_counted_in_ticks_and_ends_when_the_peer_is_heard() {
        let mut peers = LastHeard::new(Duration::from_secs(60), Duration::default);
        let tick = Duration::from_millis(100);
        peers.tick(NodeId(2), tick);
        assert_eq!(peers.tick(NodeId(2), tick), 2 * tick);
        assert_eq!(peers.reachable_for(NodeId(2)), Duration::ZERO);
        peers.heard(NodeId(2));
        assert_eq!(peers.tick(NodeId(2), tick), tick);
        peers.clock = || Duration::from_secs(1);
        assert_eq!(peers.reachable_for(NodeId(2)), Duration::from_secs(1));
    }
}
