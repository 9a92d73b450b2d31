//! Workloads for large messages, retained messages and offline queues.

use std::time::Duration;

use super::{Bench, Suite, p99_ms, per_message};
use crate::broker::Brokers;
use crate::error::LoadError;
use crate::queue::run_queue;
use crate::table::Limits;
use crate::workload::Workload;

const LARGE_BYTES: usize = 4_096;
/// For each client that is away: enough for the run to include several saves of the state.
const QUEUED: u64 = 10_000;

/// Of one broker in one round.
struct Figures {
    large_cpu_us: f64,
    large_ms: f64,
    retained_us: f64,
    filling_cpu_us: f64,
}

impl Suite {
    pub(super) fn contents(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let mosquitto = bench.mosquitto()?;
        let holdfast = bench.holdfast(3)?;
        let peer = self.contents_of(bench, "mosquitto", &mosquitto)?;
        let own = self.contents_of(bench, "holdfast", &holdfast)?;
        let both = |of: fn(&Figures) -> f64| (of(&own), of(&peer));
        let workload = "durable QoS 1, 4 KiB, full rate: CPU per message";
        self.compare(
            workload,
            "us",
            both(|it| it.large_cpu_us),
            Limits::cost(1.5),
        );
        let workload = "durable QoS 1, 4 KiB, full rate: p99 from publisher to subscriber";
        self.record(workload, "ms", own.large_ms, Limits::latency(20.0));
        let workload = "retained QoS 1 over one connection, window 20: time per message";
        self.compare(
            workload,
            "us",
            both(|it| it.retained_us),
            Limits::latency(1.0),
        );
        let workload = "queuing for offline clients: CPU per message";
        self.compare(
            workload,
            "us",
            both(|it| it.filling_cpu_us),
            Limits::cost(1.5),
        );
        Ok(())
    }

    fn contents_of(
        &mut self,
        bench: &Bench<'_>,
        who: &str,
        brokers: &Brokers,
    ) -> Result<Figures, LoadError> {
        let durable = bench.durable(who, brokers, 1);
        let large = Workload {
            name: format!("{who}, durable QoS 1, 4 KiB"),
            payload_bytes: LARGE_BYTES,
            ..durable.clone()
        };
        let large = self.measure(bench, &large)?;
        let retained = Workload {
            name: format!("{who}, retained QoS 1, one connection"),
            retain: true,
            publishers: 1,
            subscribers: 0,
            topics: 1,
            ..bench.live(who, brokers, 1)
        };
        let retained = self.measure(bench, &retained)?;
        let queues = Workload {
            name: format!("{who}, queues of offline sessions"),
            drain_max: Duration::from_secs(120),
            ..durable
        };
        Bench::touch_memory();
        let queues = run_queue(&queues, QUEUED)?;
        self.enter(bench, &queues.filling);
        self.enter(bench, &queues.draining);
        let drained = &queues.draining;
        if !drained.checked.is_clean() {
            let violation = format!("{}: {}", drained.name, drained.checked);
            self.violations.push(violation);
        }
        Ok(Figures {
            large_cpu_us: per_message(&large),
            large_ms: p99_ms(&large),
            retained_us: 1_000_000.0 / retained.messages_per_s,
            filling_cpu_us: per_message(&queues.filling),
        })
    }
}
