//! Adaptive batching: under load a batch lingers until it is about as large as the last ones.
//!
//! Whoever is answered by an entry soon has something to say again: a publisher its next message, a
//! subscriber its acknowledgement. A batch that leaves with the first of them leaves the others to
//! the next one, and an entry costs a hundred times what a command in it costs. So the next one
//! waits for as many nodes as had something for the last one, until [`GAP`] after that left; and
//! after a large batch until it reaches its target, three quarters of the larger one of the two
//! before, but not longer than the last one took, and never longer than [`LINGER_MAX`]. A lone command
//! leaves at once.

use std::time::Duration;

use tokio::time::Instant;

/// After a smaller batch there is no target: the wait would cost more time than the entry costs work.
const LARGE: usize = 64;
/// The longest wait for a target: less than what an fsync takes on a busy disk.
const LINGER_MAX: Duration = Duration::from_millis(8);
/// From one entry to the next while several nodes have something for each: two or three commits.
const GAP: Duration = Duration::from_millis(3);

/// What an entry is made of, or could be.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    /// What its commands count together.
    pub(crate) weight: usize,
    /// How many nodes they come from.
    pub(crate) sources: usize,
}

/// The linger of one sequence of batches, of which one is under way at a time.
#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// Of the larger one of the last two.
    recent_weight: usize,
    last: Load,
    /// Until when it is worth to wait for as many nodes, and for as much.
    until: Option<(Instant, Instant)>,
}

impl Linger {
    /// A batch was answered, so long after it left.
    pub(crate) fn answered(&mut self, load: Load, took: Duration) {
        self.answered_at(load, took, Instant::now());
    }

    fn answered_at(&mut self, load: Load, took: Duration, now: Instant) {
        // The steps of QoS 2 alternate between heavy and light ones.
        self.recent_weight = self.last.weight.max(load.weight);
        self.last = load;
        let sources_until = now + GAP.saturating_sub(took);
        self.until = Some((sources_until, now + took.min(LINGER_MAX)));
    }

    /// Whether a batch of what waits should leave now: `None`; otherwise until when more may come.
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

    /// What weight ends a wait.
    pub(crate) fn enough(&self) -> usize {
        self.target().unwrap_or(1)
    }

    /// Not all of it: at a steady rate one batch is a little larger than the other, and each would
    /// wait longer than the one before.
    fn target(&self) -> Option<usize> {
        (self.recent_weight >= LARGE).then_some(self.recent_weight / 4 * 3)
    }
}

#[cfg(test)]
impl Linger {
    /// Waits for so much, for very long.
    pub(crate) fn waiting_for(weight: usize) -> Self {
        let until = Instant::now() + Duration::from_secs(600);
        Self {
            recent_weight: weight,
            last: Load { weight, sources: 1 },
            until: Some((until, until)),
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
        linger.answered_at(load(LARGE - 1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);

        linger.answered_at(load(LARGE, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + TOOK));
        assert_eq!(linger.wait_at(load(LARGE, 1), now), None);
        assert_eq!(linger.wait_at(load(1, 1), now + TOOK), None);

        assert_eq!(linger.wait_at(load(LARGE / 4 * 3, 1), now), None);
        // A light one after a heavy one: the next may be heavy again.
        linger.answered_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(LARGE / 2, 1), now), Some(now + TOOK));
        linger.answered_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);

        linger.answered_at(load(LARGE, 1), LINGER_MAX * 2, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + LINGER_MAX));
    }

    #[test]
    fn an_entry_waits_for_the_nodes_that_had_something_for_the_last_one() {
        let now = Instant::now();
        let mut linger = Linger::default();
        linger.answered_at(load(2, 2), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), Some(now + GAP - TOOK));
        assert_eq!(linger.wait_at(load(2, 2), now), None);
        assert_eq!(linger.wait_at(load(LARGE, 1), now), None);
        assert_eq!(linger.wait_at(load(1, 1), now + GAP - TOOK), None);
        // After an entry of one node alone, nobody else is waited for.
        linger.answered_at(load(1, 1), TOOK, now);
        assert_eq!(linger.wait_at(load(1, 1), now), None);
    }
}
