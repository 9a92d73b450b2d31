//! Turns the counters of the nodes into two bounded series of samples: a fine one for 15 minutes,
//! and a coarse one for 24 hours. A full series loses its oldest sample.

use std::collections::{BTreeMap, VecDeque};

use raft_store::NodeId;
use serde::{Deserialize, Serialize};

use crate::api::history::ClusterSample;
use crate::metrics::latencies::Latencies;

pub(super) const FINE_EVERY_S: u64 = 5;
pub(super) const COARSE_EVERY_S: u64 = 60;
const FINE_MAX: usize = 180;
const COARSE_MAX: usize = 1_440;
/// Completes a coarse sample. Half a round of tolerance keeps jitter from adding a round.
const COARSE_DUE_MS: u64 = COARSE_EVERY_S * 1_000 - FINE_EVERY_S * 500;

/// The totals of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Counters {
    pub(super) uptime_s: u64,
    pub(super) connections: u64,
    pub(super) messages_received: u64,
    pub(super) messages_sent: u64,
    pub(super) messages_dropped: u64,
    pub(super) latencies: Latencies,
    pub(super) queued_by_shard: BTreeMap<u16, u64>,
}

/// The result of polling all members once.
pub(super) struct Round {
    pub(super) at_ms: u64,
    pub(super) interval_ms: u64,
    pub(super) queued: u64,
    pub(super) nodes: BTreeMap<NodeId, Counters>,
}

/// The fine and the coarse series, each with its oldest sample first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Samples {
    pub(super) fine: VecDeque<ClusterSample>,
    pub(super) coarse: VecDeque<ClusterSample>,
}

impl Samples {
    /// Adds the samples of a peer that precede this node's own.
    pub(super) fn prepend(&mut self, earlier: Self) {
        let own = std::mem::take(self);
        for sample in earlier.fine.into_iter().chain(own.fine) {
            push(&mut self.fine, sample, FINE_MAX);
        }
        for sample in earlier.coarse.into_iter().chain(own.coarse) {
            push(&mut self.coarse, sample, COARSE_MAX);
        }
    }
}

/// The samples, and the state from which the next ones are derived.
#[derive(Default)]
pub(super) struct Recorder {
    pub(super) samples: Samples,
    previous: BTreeMap<NodeId, Counters>,
    minute: Interval,
}

impl Recorder {
    /// Adds the samples that a round completes. The first round only sets the baseline.
    pub(super) fn record(&mut self, round: Round) {
        if !self.previous.is_empty() {
            let mut fine = Interval::default();
            fine.add(&round, &self.previous);
            push(&mut self.samples.fine, fine.finish(), FINE_MAX);
            self.minute.add(&round, &self.previous);
        }
        if self.minute.sample.interval_ms >= COARSE_DUE_MS {
            let minute = std::mem::take(&mut self.minute);
            push(&mut self.samples.coarse, minute.finish(), COARSE_MAX);
        }
        self.previous = round.nodes;
    }
}

/// A sample that is not complete yet.
#[derive(Default)]
struct Interval {
    sample: ClusterSample,
    latencies: Latencies,
}

impl Interval {
    fn add(&mut self, round: &Round, previous: &BTreeMap<NodeId, Counters>) {
        let sample = &mut self.sample;
        (sample.at_ms, sample.queued, sample.connections) = (round.at_ms, round.queued, 0);
        sample.interval_ms = sample.interval_ms.saturating_add(round.interval_ms);
        for (node, now) in &round.nodes {
            sample.connections = sample.connections.saturating_add(now.connections);
            // The totals of a node that has returned or restarted are only a new baseline.
            let Some(before) = previous.get(node).filter(|it| it.uptime_s <= now.uptime_s) else {
                continue;
            };
            let add = |sum: &mut u64, total: fn(&Counters) -> u64| {
                *sum = sum.saturating_add(total(now).saturating_sub(total(before)));
            };
            add(&mut sample.received, |it| it.messages_received);
            add(&mut sample.sent, |it| it.messages_sent);
            add(&mut sample.dropped, |it| it.messages_dropped);
            self.latencies
                .add_increase([&before.latencies, &now.latencies]);
        }
    }

    fn finish(self) -> ClusterSample {
        ClusterSample {
            ack_p50_us: self.latencies.percentile_us(50),
            ack_p99_us: self.latencies.percentile_us(99),
            ..self.sample
        }
    }
}

/// Appends a sample. It replaces any later ones, which exist if the clock was set back.
fn push(series: &mut VecDeque<ClusterSample>, sample: ClusterSample, max: usize) {
    series.truncate(series.partition_point(|it| it.at_ms < sample.at_ms));
    if series.len() >= max {
        series.pop_front();
    }
    series.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has ten connections, and has received one message per second of its uptime.
    fn round(number: u64, uptimes_s: &[u64]) -> Round {
        let counters = uptimes_s.iter().map(|&uptime_s| Counters {
            uptime_s,
            connections: 10,
            messages_received: uptime_s,
            ..Counters::default()
        });
        Round {
            at_ms: number * 5_000,
            interval_ms: 5_000,
            queued: 0,
            nodes: (1..).map(NodeId).zip(counters).collect(),
        }
    }

    fn recorded(rounds: std::ops::Range<u64>) -> Samples {
        let mut recorder = Recorder::default();
        rounds.for_each(|number| recorder.record(round(number, &[number * 5])));
        recorder.samples
    }

    #[test]
    fn a_node_that_fails_keeps_its_past_and_causes_no_spike_when_it_returns() {
        let mut recorder = Recorder::default();
        let rounds: [&[u64]; 5] = [&[0, 900], &[5, 905], &[10], &[15, 915], &[20, 1]];
        for (number, uptimes_s) in (0..).zip(rounds) {
            recorder.record(round(number, uptimes_s));
        }
        let samples = recorder.samples.fine.iter();
        let seen: Vec<_> = samples.map(|it| (it.connections, it.received)).collect();
        assert_eq!(seen, [(20, 10), (10, 5), (20, 5), (20, 5)]);
    }

    #[test]
    fn both_series_are_bounded() {
        let Samples { fine, coarse } = recorded(0..20_000);
        assert_eq!((fine.len(), coarse.len()), (FINE_MAX, COARSE_MAX));
        assert_eq!((coarse[0].interval_ms, coarse[0].received), (60_000, 60));
    }

    #[test]
    fn inherited_samples_end_where_the_own_ones_start() {
        let mut samples = recorded(290..310);
        samples.prepend(recorded(0..300));
        assert_eq!(samples.fine, recorded(0..310).fine);
    }
}
