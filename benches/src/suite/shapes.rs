//! The three shapes of the Open MQTT Benchmark Suite, scaled to two cores, with persistent sessions.

use std::time::Duration;

use super::{Bench, Suite, p99_ms, per_delivery};
use crate::broker::Brokers;
use crate::error::LoadError;
use crate::payload::STAMP_BYTES;
use crate::table::Limits;
use crate::workload::Workload;

/// The longest time between two saves of a node's state, so that every run includes one.
const DURATION_MIN: Duration = Duration::from_secs(10);

/// Many clients, each of which publishes rarely.
struct Shape {
    name: &'static str,
    publishers: u32,
    subscribers: u32,
    topics: u32,
    shared: bool,
    rate_per_s: f64,
    /// Of the CPU per delivery.
    cpu: Limits,
    p99_ms: Limits,
}

const SHAPES: [Shape; 3] = [
    Shape {
        name: "point-to-point, 5,000 pairs at 1 msg/s",
        publishers: 5_000,
        subscribers: 5_000,
        topics: 5_000,
        shared: false,
        rate_per_s: 5_000.0,
        cpu: Limits::cost(2.0),
        p99_ms: Limits::latency(5.0),
    },
    Shape {
        name: "fan-out, 5 publishers at 2 msg/s to 1,000 subscribers",
        publishers: 5,
        subscribers: 1_000,
        topics: 1,
        shared: false,
        rate_per_s: 10.0,
        cpu: Limits::cost(1.0),
        p99_ms: Limits::latency(20.0),
    },
    Shape {
        name: "shared fan-in, 5,000 publishers at 1 msg/s to 50 members",
        publishers: 5_000,
        subscribers: 50,
        topics: 1,
        shared: true,
        rate_per_s: 5_000.0,
        cpu: Limits::cost(2.0),
        p99_ms: Limits::latency(5.0),
    },
];

impl Shape {
    fn workload(&self, bench: &Bench<'_>, who: &str, brokers: &Brokers) -> Workload {
        let durable = bench.durable(who, brokers, 1);
        Workload {
            name: format!("{who}, {}", self.name),
            publishers: self.publishers,
            subscribers: self.subscribers,
            topics: self.topics,
            shared: self.shared,
            rate_per_s: Some(self.rate_per_s),
            payload_bytes: STAMP_BYTES,
            duration: durable.duration.max(DURATION_MIN),
            ..durable
        }
    }
}

impl Suite {
    /// Each run has new brokers, so that it finds no sessions of an earlier one.
    pub(super) fn shapes(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        for shape in &SHAPES {
            let mosquitto = bench.mosquitto()?;
            let peer = self.measure(bench, &shape.workload(bench, "mosquitto", &mosquitto))?;
            drop(mosquitto);
            let holdfast = bench.holdfast(3)?;
            let own = self.measure(bench, &shape.workload(bench, "holdfast", &holdfast))?;
            let name = format!("{}: CPU per delivery", shape.name);
            self.compare(
                &name,
                "us",
                (per_delivery(&own), per_delivery(&peer)),
                shape.cpu,
            );
            let name = format!("{}: p99 from publisher to subscriber", shape.name);
            self.record(&name, "ms", p99_ms(&own), shape.p99_ms);
        }
        Ok(())
    }
}
