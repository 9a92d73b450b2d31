//! CPU cost and latency from 50 to 20,000 messages per second.

use codec::ProtocolVersion;
use serde::Serialize;

use super::{Bench, Suite, p50_ms, p99_ms, per_message};
use crate::broker::Brokers;
use crate::error::LoadError;
use crate::workload::Workload;

const RATES: [f64; 9] = [
    50.0, 100.0, 300.0, 1_000.0, 2_000.0, 3_000.0, 5_000.0, 10_000.0, 20_000.0,
];
/// A broker that falls behind is not asked for more.
const KEPT_UP: f64 = 0.95;

/// One broker at one rate.
#[derive(Debug, Clone, Serialize)]
pub struct Point {
    /// Which broker.
    pub broker: &'static str,
    /// Messages per second.
    pub rate: f64,
    /// CPU per message over all nodes, microseconds.
    pub cpu_us: f64,
    /// From due to delivered, milliseconds: the median.
    pub p50_ms: f64,
    /// And what one of a hundred takes.
    pub p99_ms: f64,
}

impl Suite {
    /// One broker at a time: an idle cluster costs more than a few messages.
    pub(super) fn sweep(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let dir = bench.plan.dir.join("sweep");
        let version = bench.plan.version;
        let start: [(_, _, &dyn Fn() -> Result<Brokers, LoadError>); 3] = [
            ("Holdfast", version, &|| bench.holdfast(3)),
            ("NATS, three replicas", ProtocolVersion::V311, &|| {
                Brokers::nats(&dir, 3)
            }),
            ("mosquitto, in memory", version, &|| bench.mosquitto()),
        ];
        for (broker, version, start) in start {
            let brokers = start()?;
            for rate in RATES {
                let report = self.measure(
                    bench,
                    &Workload {
                        name: format!("{broker}, durable QoS 1, {rate} msg/s"),
                        version,
                        rate_per_s: Some(rate),
                        ..bench.durable(broker, &brokers, 1)
                    },
                )?;
                if report.messages_per_s < rate * KEPT_UP {
                    break;
                }
                self.sweep.push(Point {
                    broker,
                    rate,
                    cpu_us: per_message(&report),
                    p50_ms: p50_ms(&report),
                    p99_ms: p99_ms(&report),
                });
            }
        }
        Ok(())
    }
}
