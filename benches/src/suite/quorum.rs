//! The like-for-like comparison: three nodes that fsync each message on a majority, against RabbitMQ.

use codec::ProtocolVersion;

use super::{Bench, Suite, p50_ms, per_message};
use crate::broker::{Brokers, RabbitMq, create_empty};
use crate::error::LoadError;
use crate::report::Report;
use crate::table::Limits;
use crate::workload::Workload;

const NODES: u16 = 3;
const PAIRS: u32 = 500;

/// The runs of one broker in one round.
struct Runs {
    lone_publisher: Report,
    fixed_rate: Report,
    full_rate: Report,
    pairs: Report,
}

/// A line of the table.
struct Line {
    workload: &'static str,
    unit: &'static str,
    figure: fn(&Runs) -> f64,
    limits: Limits,
}

const LINES: [Line; 5] = [
    Line {
        workload: "full rate: time per message",
        unit: "us",
        figure: |runs| interval_us(&runs.full_rate),
        limits: Limits::cost(0.05),
    },
    Line {
        workload: "500 pairs at 1 msg/s: median from publisher to subscriber",
        unit: "ms",
        figure: |runs| p50_ms(&runs.pairs),
        limits: Limits::latency(0.5),
    },
    Line {
        workload: "500 pairs at 1 msg/s: CPU per message",
        unit: "us",
        figure: |runs| per_message(&runs.pairs),
        limits: Limits::cost(0.5),
    },
    Line {
        workload: "one publisher that awaits each PUBACK: time per message",
        unit: "us",
        figure: |runs| interval_us(&runs.lone_publisher),
        limits: Limits::latency(0.2),
    },
    Line {
        workload: "1000 msg/s: CPU per message",
        unit: "us",
        figure: |runs| per_message(&runs.fixed_rate),
        limits: Limits::cost(0.25),
    },
];

fn interval_us(report: &Report) -> f64 {
    1_000_000.0 / report.messages_per_s
}

impl Suite {
    /// One cluster runs at a time, because an idle cluster also needs CPU time.
    pub(super) fn quorum(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let directories = bench.plan.dir.join("quorum");
        create_empty(&directories)?;
        rustix::fs::sync();
        let holdfast = Brokers::holdfast(bench.binary, &directories.join("holdfast"), NODES)?;
        let own = self.quorum_runs(bench, "holdfast", &holdfast)?;
        drop(holdfast);

        let mut peer = None;
        // The previous release is only compared with this binary.
        if !bench.is_previous_release() {
            if let Some(installation) = RabbitMq::find() {
                let rabbitmq = installation.start(&directories.join("rabbitmq"), NODES)?;
                peer = Some(self.quorum_runs(bench, "rabbitmq", &rabbitmq)?);
            } else {
                let advice = RabbitMq::HOW_TO_INSTALL;
                (bench.say)(&format!(
                    "RabbitMQ is skipped. To compare with it, {advice}."
                ));
            }
        }
        for line in &LINES {
            let workload = format!("like for like (RabbitMQ), {}", line.workload);
            let own = (line.figure)(&own);
            match &peer {
                Some(peer) => {
                    self.compare(
                        &workload,
                        line.unit,
                        (own, (line.figure)(peer)),
                        line.limits,
                    );
                }
                None => self.record(&workload, line.unit, own, line.limits),
            }
        }
        Ok(())
    }

    /// The pairs run last, because their queues would burden the other runs.
    fn quorum_runs(
        &mut self,
        bench: &Bench<'_>,
        who: &str,
        brokers: &Brokers,
    ) -> Result<Runs, LoadError> {
        let with_pairs = |name: &str, pairs: u32| Workload {
            name: format!("{who}, like for like, {name}"),
            // RabbitMQ gives a quorum queue to a session of MQTT 3.1.1 that is not clean.
            version: ProtocolVersion::V311,
            publishers: pairs,
            subscribers: pairs,
            topics: pairs,
            ..bench.durable(who, brokers, 1)
        };
        let lone_publisher = Workload {
            window: 1,
            ..with_pairs("one publisher", 1)
        };
        let fixed_rate = Workload {
            rate_per_s: Some(1_000.0),
            ..with_pairs("1000 msg/s", 10)
        };
        let mut pairs = Workload {
            rate_per_s: Some(f64::from(PAIRS)),
            ..with_pairs("500 pairs", PAIRS)
        };
        // With all publishers on one node, that node is most likely to delay messages to batch them.
        pairs.publish_to.truncate(1);
        pairs.subscribe_to.truncate(1);
        Ok(Runs {
            lone_publisher: self.measure(bench, &lone_publisher)?,
            fixed_rate: self.measure(bench, &fixed_rate)?,
            full_rate: self.measure(bench, &with_pairs("full rate", 10))?,
            pairs: self.measure(bench, &pairs)?,
        })
    }
}
