//! Judges whether this node is slow or unsteady, from its heartbeats, its lease and its disk
//! (decision 0068).
//!
//! | This node is | If | Consequence |
//! |---|---|---|
//! | Distant | Another node is much closer to a majority | It avoids leading |
//! | Slow to write | Its log writes have recently been slow most of the time | It avoids leading, and is impaired |
//! | Unsteady | It repeatedly lost its lease, or its disk stalled | It avoids leading, and is impaired for a while after each time |
//! | Too slow | A majority that includes it could not keep a leader | It is impaired |
//!
//! An *impaired* node is unready while a peer can take its clients, and no majority counts on it.

mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use raft_store::{Command, NodeId, ShardId};

use self::writes::Writes;
use crate::base::clock;
use crate::cluster::disk_speed::{is_stalled, slow_write};
use crate::cluster::health::Check;
use crate::cluster::migration;
use crate::delivery::waiter::CommandWaiter;
use crate::resources::Resources;

/// The latency of a link or disk is the shortest of this period, so that load does not add to it.
const SAMPLE_PERIOD: Duration = Duration::from_secs(4);
/// A node is distant if its round trip exceeds the best one by this much, and is twice as long.
const DISTANCE_MIN: Duration = Duration::from_millis(25);
/// A node is unsteady while it has had this many lapses within [`LAPSE_PERIOD`].
const LAPSES_MIN: usize = 3;
const LAPSE_PERIOD: Duration = Duration::from_mins(1);
/// How long an unsteady node is impaired after a lapse.
const LAPSE_HOLD: Duration = Duration::from_secs(10);
/// How long a node declines leadership after any lapse.
const STEADY_PERIOD: Duration = Duration::from_secs(20);
/// How long a node stays distant or slow after it last was.
const SLOW_HOLD: Duration = Duration::from_secs(3);
/// The longest workable round trip, as a percentage of the upper election timeout or the lease. Both
/// leases must outlast two round trips and a heartbeat.
const ROUND_TRIP_PERCENT_MAX: u32 = 35;

/// The measurements of this node, and what follows from them.
#[derive(Debug, Default)]
pub(crate) struct Responsiveness {
    /// For each peer, when recent heartbeats returned and how long they took.
    samples: Mutex<BTreeMap<NodeId, VecDeque<(Duration, Duration)>>>,
    writes: Mutex<Writes>,
    judge: Mutex<Judge>,
}

/// What this node observes at one time.
#[derive(Clone, Copy, Debug, Default)]
struct Observation {
    now: Duration,
    /// The round trip to the nearest majority.
    round_trip: Option<Duration>,
    /// The shortest that a peer reports.
    best: Option<Duration>,
    round_trip_max: Duration,
    /// The median of the recent writes to the log.
    write: Duration,
    /// A longer write is slow.
    slow_write: Duration,
    /// The limit for a round trip and a write together, which is what a vote or an append takes.
    response_max: Duration,
    lease_losses: u64,
    is_stalled: bool,
}

/// The state that gives the verdicts their hysteresis.
#[derive(Debug, Default)]
struct Judge {
    last: Observation,
    /// The times of the latest lapses, oldest first.
    lapses: VecDeque<Duration>,
    distant_until: Duration,
    slow_until: Duration,
    /// Until when the disk counts as slow, and how long its writes took.
    slow_disk: (Duration, Duration),
}

impl Judge {
    fn observe(&mut self, seen: Observation) {
        let before = std::mem::replace(&mut self.last, seen);
        if seen.lease_losses > before.lease_losses || (seen.is_stalled && !before.is_stalled) {
            self.lapses.push_back(seen.now);
        }
        let is_old = |at: &Duration| seen.now.saturating_sub(*at) > LAPSE_PERIOD;
        while self.lapses.len() > LAPSES_MIN || self.lapses.front().is_some_and(is_old) {
            self.lapses.pop_front();
        }
        let divisor = if self.slow_write().is_some() { 2 } else { 1 };
        if seen.write > seen.slow_write / divisor {
            self.slow_disk = (seen.now + SLOW_HOLD, seen.write);
        }
        let Some(round_trip) = seen.round_trip else {
            return;
        };
        // A change of leader takes several writes in a row, and the node can lose its lease
        // meanwhile. A write therefore has a lower limit than a round trip.
        if seen.write > seen.slow_write
            || round_trip > seen.round_trip_max
            || round_trip + seen.write > seen.response_max
        {
            self.slow_until = seen.now + SLOW_HOLD;
        }
        let divisor = if self.is_distant() { 2 } else { 1 };
        let limit = seen
            .best
            .map(|best| best + best.max(DISTANCE_MIN) / divisor);
        if limit.is_some_and(|limit| round_trip > limit) {
            self.distant_until = seen.now + SLOW_HOLD;
        }
    }

    fn is_distant(&self) -> bool {
        self.last.now < self.distant_until
    }

    fn slow_write(&self) -> Option<Duration> {
        let (until, write) = self.slow_disk;
        (self.last.now < until).then_some(write)
    }

    fn is_reluctant(&self) -> bool {
        self.is_distant() || self.slow_write().is_some() || self.lapses.len() == LAPSES_MIN
    }

    fn has_lapsed(&self) -> bool {
        self.lapses
            .back()
            .is_some_and(|at| self.last.now < *at + STEADY_PERIOD)
    }

    /// Returns why this node is impaired, if it is.
    fn impairment(&self) -> Option<&'static str> {
        let now = self.last.now;
        if now < self.slow_until && self.slow_write().is_some() {
            return Some("fsyncs take too long for cluster.election_timeout: check the disk");
        }
        if now < self.slow_until {
            return Some(
                "the round trip to a majority is too long for cluster.election_timeout and cluster.lease",
            );
        }
        let is_recent = self.lapses.back().is_some_and(|at| now < *at + LAPSE_HOLD);
        (is_recent && self.lapses.len() == LAPSES_MIN)
            .then_some("this node has repeatedly lost its lease or stalled on its disk")
    }
}

impl Responsiveness {
    /// Records the round trip of a heartbeat.
    pub(crate) fn record(&self, peer: NodeId, round_trip: Duration) {
        let now = clock::now();
        let mut all = self.samples.lock();
        let samples = all.entry(peer).or_default();
        samples.retain(|(at, _)| now.saturating_sub(*at) <= SAMPLE_PERIOD);
        samples.push_back((now, round_trip));
    }

    /// Returns the recent round trip to a peer; `None` if it has not responded.
    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        let (now, all) = (clock::now(), self.samples.lock());
        let recent = all.get(&peer)?.iter();
        let recent = recent.filter(|(at, _)| now.saturating_sub(*at) <= SAMPLE_PERIOD);
        recent.map(|(_, round_trip)| *round_trip).min()
    }

    /// Returns the round trip to the nearest majority, as of the last update.
    pub(crate) fn majority_round_trip(&self) -> Option<Duration> {
        self.judge.lock().last.round_trip
    }

    /// Returns how long a write to the log takes, while the disk is slow.
    pub(crate) fn slow_write(&self) -> Option<Duration> {
        self.judge.lock().slow_write()
    }
}

impl Resources {
    /// Returns whether a majority cannot depend on this node, although it may respond.
    pub(crate) fn is_impaired(&self) -> bool {
        let has_lost_lease =
            self.cluster.liveness.lease.losses() > 0 && !self.cluster.liveness.lease.is_held();
        has_lost_lease || self.responsiveness.judge.lock().impairment().is_some()
    }

    /// Judges this node anew, and applies the result to leadership, batching and readiness.
    pub(crate) fn update_responsiveness(&self) {
        let (members, cluster) = (self.cluster.members(), &self.cluster.config.cluster);
        let peers = members.counted().filter(|node| *node != self.cluster.node);
        let mut round_trips: Vec<_> = peers
            .filter_map(|peer| self.responsiveness.round_trip(peer))
            .collect();
        round_trips.sort_unstable();
        let nearest = self.cluster.majority().checked_sub(2);
        let timeout = cluster.election_timeout.1.min(cluster.lease);
        let seen = Observation {
            now: clock::now(),
            round_trip: nearest.and_then(|last| round_trips.get(last).copied()),
            best: self.cluster.reports.best_round_trip(cluster.link_timeout()),
            round_trip_max: timeout * ROUND_TRIP_PERCENT_MAX / 100,
            write: self.measure_writes(),
            slow_write: slow_write(&self.cluster),
            response_max: cluster.election_timeout.1 * ROUND_TRIP_PERCENT_MAX / 100,
            lease_losses: self.cluster.liveness.lease.losses(),
            is_stalled: is_stalled(&self.cluster),
        };
        let mut judge = self.responsiveness.judge.lock();
        let was_reluctant = judge.is_reluctant();
        judge.observe(seen);
        let (is_reluctant, impairment) = (judge.is_reluctant(), judge.impairment());
        self.cluster.shards.set_lapsed(judge.has_lapsed());
        drop(judge);
        if is_reluctant && !was_reluctant {
            let round_trip_ms = seen.round_trip.map(|round_trip| round_trip.as_millis());
            tracing::warn!(
                round_trip_ms,
                fsync_ms = seen.write.as_millis(),
                "this node is slow or unsteady; avoiding leadership"
            );
        }
        self.cluster
            .shards
            .set_reluctant(is_reluctant || migration::obstacle(&self.cluster).is_some());
        let shortest_write = self.responsiveness.writes.lock().shortest();
        for shard in self.cluster.shards.iter() {
            shard.set_io_latency(seen.round_trip.unwrap_or_default(), shortest_write);
        }
        match impairment {
            Some(reason) => self.cluster.health.fail(Check::Responsive, reason),
            None => self.cluster.health.pass(Check::Responsive),
        }
    }

    /// Returns the median of the recent writes to the log, and causes another one if that is needed.
    fn measure_writes(&self) -> Duration {
        let storage = self.cluster.shards.storage_health();
        let mut writes = self.responsiveness.writes.lock();
        writes.observe(clock::now(), &storage);
        if writes.take_probe(slow_write(&self.cluster))
            && let Some(local) = self.cluster.dispatch.incarnation()
        {
            local.propose(ShardId::ZERO, &Command::Barrier, CommandWaiter::None);
        }
        writes.median()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64, round_trip_ms: u64, best_ms: u64) -> Observation {
        Observation {
            now: Duration::from_secs(second),
            round_trip: Some(Duration::from_millis(round_trip_ms)),
            best: Some(Duration::from_millis(best_ms)),
            round_trip_max: Duration::from_millis(350),
            slow_write: Duration::from_millis(125),
            response_max: Duration::from_millis(350),
            ..Observation::default()
        }
    }

    #[test]
    fn distance_is_relative_and_ends_later_than_it_starts() {
        let mut judge = Judge::default();
        let mut is_reluctant = |seen| {
            judge.observe(seen);
            judge.is_reluctant()
        };
        assert!(!is_reluctant(at(1, 25, 1)));
        assert!(!is_reluctant(at(2, 150, 80)));
        assert!(is_reluctant(at(3, 30, 1)));
        assert!((4..20).all(|second| is_reluctant(at(second, 20, 1))));
        assert!(is_reluctant(at(21, 1, 1)));
        assert!(!is_reluctant(at(22, 1, 1)));
    }

    #[test]
    fn a_round_trip_above_the_limit_impairs_the_node() {
        let mut judge = Judge::default();
        judge.observe(at(1, 350, 350));
        assert!(judge.impairment().is_none());
        judge.observe(at(2, 351, 351));
        assert!(judge.impairment().is_some());
    }

    #[test]
    fn a_write_adds_to_the_round_trip() {
        let mut judge = Judge::default();
        for (second, write_ms, is_impaired) in [(1, 50, false), (2, 51, true)] {
            judge.observe(Observation {
                write: Duration::from_millis(write_ms),
                ..at(second, 300, 300)
            });
            assert_eq!(judge.impairment().is_some(), is_impaired);
        }
    }

    #[test]
    fn a_slow_disk_impairs_the_node_and_keeps_it_from_leading_for_longer() {
        let mut judge = Judge::default();
        let mut verdict = |second, write_ms| {
            judge.observe(Observation {
                write: Duration::from_millis(write_ms),
                ..at(second, 50, 50)
            });
            (judge.is_reluctant(), judge.impairment().is_some())
        };
        assert_eq!(verdict(1, 125), (false, false));
        assert_eq!([verdict(4, 126), verdict(6, 70)], [(true, true); 2]);
        assert!((7..20).all(|second| verdict(second, 70) == (true, false)));
        assert_eq!(verdict(22, 1), (false, false));
    }

    #[test]
    fn a_node_declines_leadership_until_it_has_been_steady() {
        let mut judge = Judge::default();
        let mut declines = |second, lease_losses| {
            judge.observe(Observation {
                lease_losses,
                ..at(second, 1, 1)
            });
            judge.has_lapsed()
        };
        assert!(!declines(1, 0) && declines(2, 1) && declines(10, 2) && declines(29, 2));
        assert!(!declines(30, 2));
    }

    #[test]
    fn the_third_lapse_in_a_minute_makes_the_node_unsteady() {
        let mut judge = Judge::default();
        let mut verdict = |second, lease_losses| {
            judge.observe(Observation {
                lease_losses,
                ..at(second, 1, 1)
            });
            (judge.is_reluctant(), judge.impairment().is_some())
        };
        assert_eq!([verdict(10, 1), verdict(20, 2)], [(false, false); 2]);
        assert_eq!([verdict(30, 3), verdict(39, 3)], [(true, true); 2]);
        assert_eq!(verdict(40, 3), (true, false));
        assert_eq!(verdict(71, 3), (false, false));
    }
}
