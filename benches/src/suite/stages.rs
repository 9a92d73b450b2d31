//! The time per message in each stage that handles one entry or write at a time.

use std::fmt::Write as _;

use serde::Serialize;

use super::{Bench, Suite};
use crate::broker::Brokers;
use crate::error::LoadError;
use crate::report::per;
use crate::scrape;
use crate::table::{median, number};
use crate::workload::Workload;

/// Each stage, and the metric that sums its seconds.
const STAGES: [(&str, &str); 3] = [
    (
        "apply entries and dispatch their effects",
        "holdfast_raft_apply_duration_seconds_sum",
    ),
    (
        "write and fsync the log",
        "holdfast_storage_fsync_duration_seconds_sum",
    ),
    (
        "write the state tables",
        "holdfast_storage_write_duration_seconds_sum",
    ),
];

/// The QoS and payload bytes of each workload.
const WORKLOADS: [(u8, usize); 3] = [(1, 256), (2, 256), (1, 4_096)];

/// The stages under one workload.
#[derive(Debug, Clone, Serialize)]
pub struct StageTimes {
    /// The QoS and the payload size.
    pub workload: String,
    /// The name of each stage and its elapsed microseconds per message, as the median of the rounds.
    pub us_per_message: Vec<(&'static str, f64)>,
}

impl StageTimes {
    /// Returns the rate at which the slowest stage is always busy.
    fn ceiling_per_s(&self) -> f64 {
        let times_us = self.us_per_message.iter().map(|(_, time_us)| *time_us);
        1e6 / times_us.fold(0.0, f64::max)
    }
}

/// Returns the table of the stages in Markdown.
#[must_use]
pub fn markdown(rows: &[StageTimes]) -> String {
    let names = STAGES.map(|(name, _)| name).join(" | ");
    let columns = "---:|".repeat(STAGES.len() + 1);
    let mut text = format!("| Workload | {names} | calculated ceiling |\n|---|{columns}\n");
    for row in rows {
        let times = row.us_per_message.iter();
        let times: Vec<_> = times.map(|(_, us)| format!("{} us", number(*us))).collect();
        let (times, ceiling) = (times.join(" | "), row.ceiling_per_s());
        // Writing to a string does not fail.
        let _written = writeln!(text, "| {} | {times} | {ceiling:.0}/s |", row.workload);
    }
    text
}

impl Suite {
    /// Uses a single node, because the metrics measure elapsed time: three nodes on a small machine
    /// would add their waits for a core. That node also dispatches the effects of all clients.
    pub(super) fn stages(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let holdfast = bench.holdfast(1)?;
        for (qos, payload_bytes) in WORKLOADS {
            let label = format!("QoS {qos}, {payload_bytes} bytes");
            let workload = Workload {
                name: format!("holdfast, one node, durable {label}"),
                payload_bytes,
                ..bench.durable("holdfast", &holdfast, qos)
            };
            let mut rounds_us = STAGES.map(|_| Vec::new());
            for _ in 0..bench.plan.rounds {
                let before = busy_s(&holdfast)?;
                let sent = self.measure(bench, &workload)?.checked.sent;
                let busy = busy_s(&holdfast)?.into_iter().zip(before);
                for (times_us, (after_s, before_s)) in rounds_us.iter_mut().zip(busy) {
                    times_us.push((after_s - before_s) * per(1_000_000, sent));
                }
            }
            let times = STAGES.iter().zip(&rounds_us);
            self.stages.push(StageTimes {
                workload: label,
                us_per_message: times.map(|((name, _), us)| (*name, median(us))).collect(),
            });
        }
        Ok(())
    }
}

/// Returns the seconds that the node has spent in each stage. A stage that has not run yet has no metric.
fn busy_s(node: &Brokers) -> Result<[f64; STAGES.len()], LoadError> {
    let admins = node.admins();
    let admin = admins.first();
    let admin = admin.ok_or_else(|| LoadError::Usage("no broker".to_owned()))?;
    let text = scrape::get(*admin, "/metrics")?;
    Ok(STAGES.map(|(_, metric)| scrape::counter(&text, metric).unwrap_or(0.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_stage_determines_the_ceiling() {
        let row = StageTimes {
            workload: "a".to_owned(),
            us_per_message: vec![("x", 2.0), ("y", 4.0), ("z", 0.5)],
        };
        let text = markdown(&[row]);
        let expected = "| a | 2.00 us | 4.00 us | 0.50 us | 250000/s |\n";
        assert!(text.ends_with(expected), "{text}");
    }
}
