//! Workloads at typical fixed rates, compared with NATS with three replicas.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};

use super::{Bench, Suite, p99_ms, per_message};
use crate::broker::{Brokers, create_empty};
use crate::error::LoadError;
use crate::process::cpu_us;
use crate::report::Report;
use crate::table::Limits;
use crate::workload::Workload;

/// Messages per second, and the target for the CPU per message, against NATS.
const RATES: [(f64, f64); 3] = [(100.0, 0.25), (300.0, 0.25), (1_000.0, 0.2)];

/// How long a cluster without clients is watched: CPU time is counted in hundredths of a second.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// CPU time of brokers that have nothing to do, in per cent of one core.
fn idle_percent(brokers: &Brokers) -> Result<f64, LoadError> {
    let (before, began) = (cpu_us(&brokers.pids())?, Instant::now());
    std::thread::sleep(IDLE_FOR);
    let used = Duration::from_micros(cpu_us(&brokers.pids())?.saturating_sub(before));
    Ok(100.0 * used.div_duration_f64(began.elapsed()))
}

impl Suite {
    /// Idle brokers of a cluster cost more than these messages, so one runs at a time.
    pub(super) fn rates(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        // All at once, and not by each broker: fsyncs stall for a while after large files were
        // removed.
        let directories = bench.plan.dir.join("rates");
        create_empty(&directories)?;
        rustix::fs::sync();
        let holdfast = Brokers::holdfast(bench.binary, &directories.join("holdfast"), 3)?;
        let idle = idle_percent(&holdfast)?;
        let own = self.at_rates(bench, "holdfast", &holdfast, bench.plan.version)?;
        let exactly_once = Workload {
            rate_per_s: Some(1_000.0),
            ..bench.durable("holdfast, 1000 msg/s", &holdfast, 2)
        };
        let exactly_once = self.measure(bench, &exactly_once)?;
        let own_two = self.on_two_nodes(bench, "holdfast", &holdfast, bench.plan.version)?;
        drop(holdfast);
        let nats = Brokers::nats(&directories.join("nats"), 3)?;
        let peer = self.at_rates(bench, "nats", &nats, ProtocolVersion::V311)?;
        let peer_two = self.on_two_nodes(bench, "nats", &nats, ProtocolVersion::V311)?;
        for ((rate, aim), (own, peer)) in RATES.into_iter().zip(own.iter().zip(&peer)) {
            let workload = format!("durable QoS 1 at {rate} msg/s: CPU per message, against NATS");
            self.compare(
                &workload,
                "us",
                (per_message(own), per_message(peer)),
                Limits::cost(aim),
            );
        }
        let workload =
            "durable QoS 1 at 1000 msg/s from one node to another: CPU per message, against NATS";
        self.compare(workload, "us", (own_two, peer_two), Limits::cost(0.25));
        let last_p99_ms = |reports: &[Report]| reports.last().map_or(f64::NAN, p99_ms);
        let workload =
            "durable QoS 1 at 1000 msg/s: p99 from publisher to subscriber, against NATS";
        self.compare(
            workload,
            "ms",
            (last_p99_ms(&own), last_p99_ms(&peer)),
            Limits::latency(0.4),
        );
        let workload =
            "durable QoS 2 at 1000 msg/s: p99 from publisher to subscriber, against durable QoS 1";
        self.compare(
            workload,
            "ms",
            (p99_ms(&exactly_once), last_p99_ms(&own)),
            Limits::latency(1.5),
        );
        let workload = "three idle nodes: total CPU, as a share of one core";
        self.record(workload, "%", idle, Limits::cost(2.0));
        Ok(())
    }

    /// Returns the CPU time per message, with all publishers on one node and all subscribers on another.
    fn on_two_nodes(
        &mut self,
        bench: &Bench<'_>,
        who: &str,
        brokers: &Brokers,
        version: ProtocolVersion,
    ) -> Result<f64, LoadError> {
        let mut workload = Workload {
            name: format!("{who}, durable QoS 1, 1000 msg/s, two nodes"),
            version,
            rate_per_s: Some(1_000.0),
            ..bench.durable(who, brokers, 1)
        };
        workload.publish_to.truncate(1);
        workload.subscribe_to.truncate(1);
        Ok(per_message(&self.measure(bench, &workload)?))
    }

    fn at_rates(
        &mut self,
        bench: &Bench<'_>,
        who: &str,
        brokers: &Brokers,
        version: ProtocolVersion,
    ) -> Result<Vec<Report>, LoadError> {
        let run = |(rate, _): (f64, f64)| {
            self.measure(
                bench,
                &Workload {
                    name: format!("{who}, durable QoS 1, {rate} msg/s"),
                    version,
                    qos: Qos::AtLeastOnce,
                    rate_per_s: Some(rate),
                    ..bench.durable(who, brokers, 1)
                },
            )
        };
        RATES.into_iter().map(run).collect()
    }
}
