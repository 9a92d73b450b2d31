//! Adaptive batching: under load, a batch waits until it is about as large as the previous ones.
//!
//! Clients that get a response from an entry soon send again: a publisher its next message, a
//! subscriber its acknowledgement. A batch that is sent with the first of these leaves the rest to
//! the next batch, and an entry costs about a hundred times as much as a command in it. So the next
//! batch waits in two cases:
//!
//! - It waits for as many nodes as contributed to the last batch, until [`GAP`] after that batch
//!   was sent.
//! - After a large batch, it waits until it reaches its target: three quarters of the larger of the
//!   last two batches. This wait is limited to the duration of the last batch and to
//!   [`LINGER_MAX`].
//!
//! A single command is sent immediately. Where every commit is slow because of the network or the
//! disks, waiting for the previous batch would double the latency. Batches then overlap instead, at
//! fixed fractions of the commit time ([`Pipelining`]).

use std::time::Duration;

use tokio::time::Instant;

/// Minimum weight of a large batch. After a smaller one there is no target, because the added
/// latency would outweigh the work saved.
const LARGE: usize = 64;
/// The longest wait for a target; less than an fsync takes on a busy disk.
const LINGER_MAX: Duration = Duration::from_millis(8);
/// Interval between entries while several nodes contribute to each: two or three commits.
const GAP: Duration = Duration::from_millis(3);
/// Entries overlap only if even the fastest recent one took this long, and a round trip or an fsync
/// alone takes half as long. Otherwise the CPU is the bottleneck, and more entries would add to it.
const OVERLAP_FROM: Duration = Duration::from_millis(3);
/// The fastest duration rises by this fraction of the difference to each slower one.
const FASTEST_RISE_DIVISOR: u32 = 64;
/// Overlapping batches of one proposer are at least this fraction of the fastest duration apart.
const BATCHES_PER_COMMIT: u32 = 8;
/// Overlapping entries are at least this fraction of the fastest duration apart.
const ENTRIES_PER_COMMIT: u32 = 3;

/// The size of an actual or prospective entry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// The total weight of its commands.
    pub(crate) weight: usize,
    /// How many nodes they come from.
    pub(crate) sources: usize,
}

/// How soon a batch may follow one that is not committed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pipelining {
    /// At a proposer.
    pub(crate) between_batches: Duration,
    /// At the leader: about one fsync.
    pub(crate) between_entries: Duration,
}

/// The batching state of one sequence of batches.
#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// The larger weight of the last two batches.
    recent_weight: usize,
    last: Load,
    /// The shortest recent duration of a batch.
    fastest: Duration,
    /// Whether the network or the disk is slow enough to explain a slow batch.
    has_slow_io: bool,
    /// The deadlines for waiting for more sources, and for more weight.
    until: Option<(Instant, Instant)>,
}

impl Linger {
    /// Records a completed batch; `took` is the time from sending it to its response. `io_latency`
    /// is [`Shard::io_latency`](super::shard::Shard::io_latency).
    pub(crate) fn record(&mut self, load: Load, took: Duration, io_latency: Duration) {
        self.has_slow_io = io_latency >= OVERLAP_FROM / 2;
        self.record_at(load, took, Instant::now());
    }

    fn record_at(&mut self, load: Load, took: Duration, now: Instant) {
        // The steps of QoS 2 alternate between heavy and light ones.
        self.recent_weight = self.last.weight.max(load.weight);
        self.last = load;
        let rise = took.saturating_sub(self.fastest).min(2 * OVERLAP_FROM) / FASTEST_RISE_DIVISOR;
        self.fastest = took.min(self.fastest + rise);
        let sources_until = now + GAP.saturating_sub(took);
        self.until = Some((sources_until, now + took.min(LINGER_MAX)));
    }

    /// Returns until when to wait for more commands, or `None` if the batch should be sent now.
    pub(crate) fn wait(&self, waiting: Load) -> Option<Instant> {
        self.wait_at(waiting, Instant::now())
    }

    fn wait_at(&self, waiting: Load, now: Instant) -> Option<Instant> {
        let (sources_until, weight_until) = self.until?;
        let lacks_sources = waiting.sources < self.last.sources && waiting.weight < LARGE;
        let lacks_weight = self.target().is_some_and(|target| waiting.weight < target);
        let sources = (lacks_sources && now < sources_until).then_some(sources_until);
        let weight = (lacks_weight && now < weight_until).then_some(weight_until);
        sources.max(weight)
    }

    /// Returns the intervals at which batches overlap, or `None` if they do not.
    pub(crate) fn pipelining(&self) -> Option<Pipelining> {
        (self.has_slow_io && self.fastest >= OVERLAP_FROM).then(|| Pipelining {
            between_batches: self.fastest / BATCHES_PER_COMMIT,
            between_entries: self.fastest / ENTRIES_PER_COMMIT,
        })
    }

    /// Returns the shortest recent duration of a batch, or `None` if batches overlap.
    pub(crate) fn serial_commit_time(&self) -> Option<Duration> {
        match self.pipelining() {
            Some(_) => None,
            None => Some(self.fastest),
        }
    }

    /// Returns the weight that ends a wait.
    pub(crate) fn enough(&self) -> usize {
        self.target().unwrap_or(1)
    }

    /// Returns the target weight. It is less than the recent weight because, at a steady rate,
    /// batches vary slightly in size, and each would otherwise wait longer than the one before.
    fn target(&self) -> Option<usize> {
        (self.recent_weight >= LARGE).then_some(self.recent_weight / 4 * 3)
    }
}

#[cfg(test)]
impl Linger {
    /// Returns a linger that waits almost indefinitely for this weight.
    pub(crate) fn waiting_for(weight: usize) -> Self {
        let until = Instant::now() + Duration::from_secs(600);
        Self {
            recent_weight: weight,
            last: Load { weight, sources: 1 },
            until: Some((until, until)),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_millis(2);

    fn load(weight: usize, sources: usize) -> Load {
        Load { weight, sources }
    }

    #[test]
    fn only_a_large_batch_makes_the_next_one_linger_until_its_target_or_the_time_is_up() {
        let now = Instant::now();
        let mut linger = Linger::default();
        assert_eq!(linger.wait_at(load(1, 1), now), None);
        linger.record_at(load(LARGE - 1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);

        linger.record_at(load(LARGE, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + TOOK));
        assert_eq!(linger.wait_at(load(LARGE, 1), now), None);
        assert_eq!(linger.wait_at(load(1, 1), now + TOOK), None);

        assert_eq!(linger.wait_at(load(LARGE / 4 * 3, 1), now), None);
        // A light one after a heavy one: the next may be heavy again.
        linger.record_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(LARGE / 2, 1), now), Some(now + TOOK));
        linger.record_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);

        linger.record_at(load(LARGE, 1), LINGER_MAX * 2, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + LINGER_MAX));
    }

    #[test]
    fn an_entry_waits_for_the_nodes_that_had_something_for_the_last_one() {
        let now = Instant::now();
        let mut linger = Linger::default();
        linger.record_at(load(2, 2), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + GAP - TOOK));
        assert_eq!(linger.wait_at(load(2, 2), now), None);
        assert_eq!(linger.wait_at(load(LARGE, 1), now), None);
        assert_eq!(linger.wait_at(load(1, 1), now + GAP - TOOK), None);
        // After an entry from a single node, there is no wait for other nodes.
        linger.record_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);
    }

    #[test]
    fn entries_overlap_only_while_every_commit_is_slow() {
        let mut linger = Linger::default();
        let mut spacing_after = |times_ms: &[u64]| {
            for took_ms in times_ms.repeat(100) {
                linger.record(Load::default(), Duration::from_millis(took_ms), TOOK);
            }
            linger.pipelining().map(|it| it.between_entries)
        };
        assert_eq!(spacing_after(&[1, 50, 50, 50, 50]), None);
        assert!(spacing_after(&[6]).is_some_and(|it| it <= Duration::from_millis(2)));
        assert_eq!(spacing_after(&[1]), None);
    }

    #[test]
    fn entries_do_not_overlap_if_only_load_makes_them_slow() {
        let mut linger = Linger::default();
        let mut overlaps = |io_latency_us| {
            let io_latency = Duration::from_micros(io_latency_us);
            for _ in 0..100 {
                linger.record(load(LARGE, 1), 4 * OVERLAP_FROM, io_latency);
            }
            linger.pipelining().is_some()
        };
        assert_eq!([1_499, 1_500, 300].map(&mut overlaps), [false, true, false]);
    }
}
