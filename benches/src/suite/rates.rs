//! Workloads at typical fixed rates, compared with NATS with three replicas.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};

use super::{Bench, Suite, p99_ms, per_message};
use crate::broker::{Brokers, create_empty};
use crate::error::LoadError;
use crate::process::cpu_us;
use crate::report::Report;
use crate::table::{Limits, Row};
use crate::workload::Workload;

/// Messages per second, and what CPU per message may be, against NATS.
const RATES: [(f64, Limits); 3] = [
    (100.0, LOW),
    (300.0, LOW),
    (
        1_000.0,
        Limits {
            must: 0.4,
            aim: 0.2,
        },
    ),
];
const LOW: Limits = Limits {
    must: 0.5,
    aim: 0.25,
};
const TWO_NODES: Limits = Limits {
    must: 0.55,
    aim: 0.25,
};
const IDLE: Limits = Limits {
    must: 5.0,
    aim: 2.0,
};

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
        let mut rounds = Vec::new();
        let mut qos2 = Vec::new();
        let (mut idle, mut two_nodes) = (Vec::new(), Vec::new());
        for round in 0..bench.plan.rounds {
            let dir = directories.join(round.to_string());
            let holdfast = Brokers::holdfast(&bench.plan.binary, &dir.join("holdfast"), 3)?;
            idle.push(idle_percent(&holdfast)?);
            let own = self.at_rates(bench, "holdfast", &holdfast, bench.plan.version)?;
            let exactly_once = Workload {
                rate_per_s: Some(1_000.0),
                ..bench.durable("holdfast, 1000 msg/s", &holdfast, 2)
            };
            let exactly_once = self.measure(bench, &exactly_once)?;
            qos2.push((p99_ms(&exactly_once), own.last().map_or(f64::NAN, p99_ms)));
            let own_two = self.on_two_nodes(bench, "holdfast", &holdfast, bench.plan.version)?;
            drop(holdfast);
            let nats = Brokers::nats(&dir.join("nats"), 3)?;
            rounds.push((
                own,
                self.at_rates(bench, "nats", &nats, ProtocolVersion::V311)?,
            ));
            two_nodes.push((
                own_two,
                self.on_two_nodes(bench, "nats", &nats, ProtocolVersion::V311)?,
            ));
        }
        let compare = |of: fn(&Report) -> f64, index: usize| {
            let of = |reports: &[Report]| reports.get(index).map_or(f64::NAN, of);
            let pairs = rounds.iter().map(|(own, nats)| (of(own), of(nats)));
            pairs.collect::<Vec<_>>()
        };
        for (index, (rate, limits)) in RATES.into_iter().enumerate() {
            let workload = format!("durable QoS 1 at {rate} msg/s: CPU per message, against NATS");
            let cpu = compare(per_message, index);
            self.rows.push(Row::ratio(&workload, "us", &cpu, limits));
        }
        let workload =
            "durable QoS 1 at 1000 msg/s from one node to another: CPU per message, against NATS";
        self.rows
            .push(Row::ratio(workload, "us", &two_nodes, TWO_NODES));
        let latency = compare(p99_ms, RATES.len() - 1);
        self.rows.push(Row::ratio(
            "durable QoS 1 at 1000 msg/s: p99 from publisher to subscriber, against NATS",
            "ms",
            &latency,
            Limits {
                must: 1.0,
                aim: 0.4,
            },
        ));
        self.rows.push(Row::ratio(
            "durable QoS 2 at 1000 msg/s: p99 from publisher to subscriber, against durable QoS 1",
            "ms",
            &qos2,
            Limits {
                must: 2.0,
                aim: 1.5,
            },
        ));
        let workload = "three idle nodes: total CPU, as a share of one core";
        self.rows.push(Row::absolute(workload, "%", &idle, IDLE));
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
        let run = |(rate, _): (f64, Limits)| {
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
