//! `make bench`: runs every workload against Holdfast, its previous release and the reference brokers in turn.

mod contents;
mod quorum;
mod rates;
mod shapes;
pub mod stages;
pub mod sweep;

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use codec::{ProtocolVersion, Qos};
use serde::Serialize;

use crate::broker::Brokers;
use crate::error::LoadError;
use crate::idle::{IdlePlan, IdleReport, run_idle};
use crate::latency::LatencySummary;
use crate::report::Report;
use crate::run::run;
use crate::table::{Limits, Row, Sample};
use crate::workload::{Kill, Workload};
use stages::StageTimes;
use sweep::Point;

/// More than any run takes from the free list.
const TOUCHED_MIB: usize = 512;

/// What is run.
#[derive(Debug, Clone)]
pub struct SuitePlan {
    /// The broker.
    pub binary: PathBuf,
    /// The previous release.
    pub baseline: Option<PathBuf>,
    /// For configuration, data and logs.
    pub dir: PathBuf,
    /// How often each pair is measured.
    pub rounds: usize,
    /// Load before each measurement.
    pub warm_up: Duration,
    /// Of each measurement.
    pub duration: Duration,
    /// How many leaders are killed.
    pub kills: usize,
    /// How many connections are idle.
    pub idle_connections: u32,
    /// Of all clients.
    pub version: ProtocolVersion,
    /// Parts to run; empty: all.
    pub only: Vec<Part>,
}

/// A part of the suite, with brokers of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Durable QoS 1 against RabbitMQ with quorum queues, if that is installed.
    Quorum,
    /// Durable QoS 1 and 2, three nodes.
    Durable,
    /// Durable messages at fixed rates, against NATS.
    Rates,
    /// One node, transient subscribers.
    Live,
    /// Memory per connection.
    Idle,
    /// Failure of a leader's node.
    Failover,
    /// Large messages, retained messages, and offline queues.
    Contents,
    /// Many clients: point-to-point, fan-out and shared fan-in.
    Shapes,
    /// Time per message in each single-threaded stage of a shard.
    Stages,
    /// Each broker at many rates, for the chart.
    Sweep,
    /// Live messages at a fixed rate; fan-in. Not in the table.
    More,
}

/// A part is repeated up to this many rounds while one of its lines misses its limit. Of two equal binaries,
/// one loses that many rounds in a row once in 1,024 runs.
const CONFIRMING_ROUNDS: usize = 10;

/// What was found.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Suite {
    /// The table.
    pub rows: Vec<Row>,
    /// Every run, in order.
    pub runs: Vec<Report>,
    /// Each broker at many rates.
    pub sweep: Vec<Point>,
    /// The single-threaded stages, by workload.
    pub stages: Vec<StageTimes>,
    /// Memory of idle connections.
    pub idle: Vec<IdleReport>,
    /// Runs in which a delivery was lost or, where that must not be, repeated.
    pub violations: Vec<String>,
    /// The results of all rounds so far.
    #[serde(skip)]
    samples: Vec<Sample>,
}

impl Suite {
    /// Runs all parts, and tells each run's outcome to `say`.
    ///
    /// # Errors
    /// A broker does not start, or clients cannot connect.
    pub fn run(plan: &SuitePlan, say: &dyn Fn(&str)) -> Result<Self, LoadError> {
        let mut suite = Self::default();
        let mut previous = Self::default();
        let own = Bench {
            plan,
            say,
            binary: &plan.binary,
            earlier_runs: &[],
        };
        let wanted = |part: &&Part| plan.only.is_empty() || plan.only.contains(part);
        for &part in Part::value_variants().iter().filter(wanted) {
            let (rounds, is_compared) = match part {
                Part::Quorum
                | Part::Durable
                | Part::Rates
                | Part::Live
                | Part::Contents
                | Part::Shapes => (plan.rounds, true),
                Part::Idle | Part::Failover => (1, true),
                Part::Stages | Part::Sweep | Part::More => (1, false),
            };
            let earlier_rows = suite.rows.len();
            for round in 0..rounds.max(CONFIRMING_ROUNDS) {
                if round >= rounds && !suite.rows.iter().skip(earlier_rows).any(Row::has_missed) {
                    break;
                }
                suite.round(part, &own)?;
                if let Some(binary) = plan.baseline.as_deref().filter(|_| is_compared) {
                    let say = &|line: &str| say(&format!("previous release: {line}"));
                    previous.round(
                        part,
                        &Bench {
                            plan,
                            say,
                            binary,
                            earlier_runs: &suite.runs,
                        },
                    )?;
                }
                suite.rows = Row::all(&suite.samples, &previous.samples);
            }
        }
        Ok(suite)
    }

    fn round(&mut self, part: Part, bench: &Bench<'_>) -> Result<(), LoadError> {
        match part {
            Part::Quorum => self.quorum(bench),
            Part::Durable => self.durable(bench),
            Part::Rates => self.rates(bench),
            Part::Live => self.live(bench),
            Part::Idle => self.idle(bench),
            Part::Failover => self.failover(bench),
            Part::Contents => self.contents(bench),
            Part::Shapes => self.shapes(bench),
            Part::Stages => self.stages(bench),
            Part::Sweep => self.sweep(bench),
            Part::More => self.more(bench),
        }
    }

    /// Records a result, and that of a peer.
    fn compare(
        &mut self,
        workload: &str,
        unit: &'static str,
        (holdfast, peer): (f64, f64),
        limits: Limits,
    ) {
        let (workload, reference) = (workload.to_owned(), Some(peer));
        self.samples.push(Sample {
            workload,
            unit,
            holdfast,
            reference,
            limits,
        });
    }

    /// Records a result without a peer.
    fn record(&mut self, workload: &str, unit: &'static str, holdfast: f64, limits: Limits) {
        let workload = workload.to_owned();
        self.samples.push(Sample {
            workload,
            unit,
            holdfast,
            reference: None,
            limits,
        });
    }

    fn durable(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let (mosquitto, holdfast) = (bench.mosquitto()?, bench.holdfast(3)?);
        for qos in [1, 2] {
            let peer = self.measure(bench, &bench.durable("mosquitto", &mosquitto, qos))?;
            let own = self.measure(bench, &bench.durable("holdfast", &holdfast, qos))?;
            let workload = format!("durable QoS {qos}, full rate: CPU per message");
            let limits = Limits::cost(0.6);
            self.compare(
                &workload,
                "us",
                (per_message(&own), per_message(&peer)),
                limits,
            );
            let per_node = own.broker.map(|broker| broker.fsyncs_per_1000_acknowledged);
            let fsyncs = per_node.unwrap_or_default().into_iter().fold(0.0, f64::max);
            if qos == 1 {
                let workload =
                    "durable QoS 1: fsyncs per 1,000 acknowledged, busiest node, full rate";
                self.record(workload, "", fsyncs, Limits::latency(10.0));
            }
        }
        Ok(())
    }

    fn live(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let (mosquitto, holdfast) = (bench.mosquitto()?, bench.holdfast(1)?);
        let limits = Limits::cost(0.25);
        for qos in [0, 1] {
            let peer = self.measure(bench, &bench.live("mosquitto", &mosquitto, qos))?;
            let own = self.measure(bench, &bench.live("holdfast", &holdfast, qos))?;
            let workload = format!("live plane, one node, QoS {qos}: CPU per message");
            self.compare(
                &workload,
                "us",
                (per_message(&own), per_message(&peer)),
                limits,
            );
        }
        let peer = self.measure(bench, &bench.fan_out("mosquitto", &mosquitto))?;
        let own = self.measure(bench, &bench.fan_out("holdfast", &holdfast))?;
        let workload = "fan-out 1:100, QoS 1 live: CPU per delivery";
        self.compare(
            workload,
            "us",
            (per_delivery(&own), per_delivery(&peer)),
            limits,
        );
        Ok(())
    }

    /// The first connections of a process bring memory along that is not theirs, so a hundred are
    /// opened before. Fresh brokers for each way of counting: what was given back is not measured.
    fn idle(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        for (subscribe, with) in [
            (false, "without subscription"),
            (true, "with one subscription"),
        ] {
            for (who, brokers) in [
                ("holdfast", bench.holdfast(1)?),
                ("mosquitto", bench.mosquitto()?),
            ] {
                let report = idle(bench, &brokers, subscribe)?;
                let kilobytes = report.bytes_per_connection / 1_000.0;
                (bench.say)(&format!(
                    "{who}, {} idle connections {with}: {kilobytes:.1} KB each",
                    report.connections
                ));
                self.idle.push(report);
                if who == "holdfast" {
                    let workload = format!("resident memory per idle connection, one node, {with}");
                    self.record(&workload, "KB", kilobytes, Limits::cost(8.0));
                }
            }
        }
        Ok(())
    }

    fn failover(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let mut longest_ms = 0.0_f64;
        for kill in 0..bench.plan.kills {
            let holdfast = bench.holdfast(3)?;
            let qos = if kill % 2 == 0 { 1 } else { 2 };
            let workload = Workload {
                rate_per_s: Some(1_000.0),
                duration: Duration::from_secs(10),
                kill: Some(Kill {
                    pid: holdfast.leader_pid()?,
                    after: Duration::from_secs(3),
                }),
                ..bench.durable("holdfast, kill -9 of a leader's node", &holdfast, qos)
            };
            let report = self.measure(bench, &workload)?;
            longest_ms = longest_ms
                .max(report.publisher_pause_ms)
                .max(report.subscriber_pause_ms);
        }
        let workload = "kill -9 of a leader's node at 1,000 msg/s: longest pause of any client";
        self.record(workload, "s", longest_ms / 1_000.0, Limits::latency(1.0));
        Ok(())
    }

    fn more(&mut self, bench: &Bench<'_>) -> Result<(), LoadError> {
        let mosquitto = bench.mosquitto()?;
        let holdfast = bench.holdfast(3)?;
        for (who, brokers) in [("mosquitto", &mosquitto), ("holdfast", &holdfast)] {
            let at_rate = |workload: Workload, rate| Workload {
                name: format!("{}, {rate} msg/s", workload.name),
                rate_per_s: Some(rate),
                ..workload
            };
            self.measure(bench, &at_rate(bench.live(who, brokers, 1), 1_000.0))?;
            // Its publishers are slowed down to what the subscriber takes.
            let fan_in = Workload {
                name: format!("{who}, fan-in 50:1 live QoS 1"),
                publishers: 50,
                subscribers: 1,
                topics: 1,
                ..bench.live(who, brokers, 1)
            };
            self.measure(bench, &fan_in)?;
        }
        Ok(())
    }

    fn measure(&mut self, bench: &Bench<'_>, workload: &Workload) -> Result<Report, LoadError> {
        let is_peer = |_: &&Report| workload.admins.is_empty();
        let mut earlier = bench.earlier_runs.iter().filter(is_peer);
        if let Some(report) = earlier.rfind(|it| it.name == workload.name) {
            return Ok(report.clone());
        }
        // When the host takes that memory back, all fsyncs stall for a tenth of a second. At a fixed rate
        // that would be the p99.
        if workload.rate_per_s.is_none() {
            Bench::touch_memory();
        }
        let report = run(workload)?;
        self.enter(bench, &report);
        // QoS 1 publishers send again after a failure.
        let may_repeat = workload.kill.is_some() && workload.qos == Qos::AtLeastOnce;
        let checked = &report.checked;
        let is_right = checked.lost == 0
            && checked.unacknowledged == 0
            && checked.refused == 0
            && checked.sessions_lost == 0
            && (may_repeat || checked.repeated == 0)
            && (workload.kill.is_some() || checked.is_clean());
        if !is_right {
            self.violations.push(format!("{}: {checked}", report.name));
        }
        Ok(report)
    }

    fn enter(&mut self, bench: &Bench<'_>, report: &Report) {
        (bench.say)(&report.to_string());
        self.runs.push(report.clone());
    }
}

/// How brokers are started and loaded.
struct Bench<'a> {
    plan: &'a SuitePlan,
    say: &'a dyn Fn(&str),
    binary: &'a Path,
    /// The runs of the peers in this round, which are not repeated.
    earlier_runs: &'a [Report],
}

impl Bench<'_> {
    fn is_previous_release(&self) -> bool {
        !self.earlier_runs.is_empty()
    }

    fn holdfast(&self, nodes: u16) -> Result<Brokers, LoadError> {
        Brokers::holdfast(self.binary, &self.plan.dir.join("holdfast"), nodes)
    }

    fn mosquitto(&self) -> Result<Brokers, LoadError> {
        Brokers::mosquitto(&self.plan.dir.join("mosquitto"))
    }

    /// Makes the host of a virtual machine back the memory that is free. Where it takes free memory
    /// back, the first touch of a page costs thirty times as much as any later one, and whoever
    /// writes files, not mosquitto, pays for it. Not by a file: its removal would stall the next
    /// fsyncs.
    fn touch_memory() {
        drop(black_box(vec![1_u8; TOUCHED_MIB << 20]));
    }

    fn workload(&self, name: &str, brokers: &Brokers) -> Workload {
        let endpoints = brokers.endpoints();
        // Subscriber i is on another node than publisher i.
        let mut others = endpoints.clone();
        others.rotate_left(1);
        Workload {
            version: self.plan.version,
            warm_up: self.plan.warm_up,
            duration: self.plan.duration,
            pids: brokers.pids(),
            admins: brokers.admins(),
            ..Workload::new(name, endpoints, others)
        }
    }

    fn durable(&self, who: &str, brokers: &Brokers, qos: u8) -> Workload {
        Workload {
            qos: Qos::try_from(qos).unwrap_or_default(),
            persistent: true,
            ..self.workload(&format!("{who}, durable QoS {qos}"), brokers)
        }
    }

    fn live(&self, who: &str, brokers: &Brokers, qos: u8) -> Workload {
        Workload {
            qos: Qos::try_from(qos).unwrap_or_default(),
            ..self.workload(&format!("{who}, live QoS {qos}"), brokers)
        }
    }

    fn fan_out(&self, who: &str, brokers: &Brokers) -> Workload {
        Workload {
            publishers: 1,
            subscribers: 100,
            topics: 1,
            ..self.workload(&format!("{who}, fan-out 1:100 live QoS 1"), brokers)
        }
    }
}

fn idle(bench: &Bench<'_>, brokers: &Brokers, subscribe: bool) -> Result<IdleReport, LoadError> {
    let (endpoints, pids) = (brokers.endpoints(), brokers.pids());
    let (Some(&endpoint), Some(&pid)) = (endpoints.first(), pids.first()) else {
        return Err(LoadError::Usage("no broker".to_owned()));
    };
    let plan = IdlePlan {
        version: bench.plan.version,
        endpoint,
        connections: 100,
        subscribe,
        pid,
    };
    run_idle(&plan)?;
    run_idle(&IdlePlan {
        connections: bench.plan.idle_connections,
        ..plan
    })
}

fn per_message(report: &Report) -> f64 {
    let broker = report.broker.as_ref();
    broker.map_or(f64::NAN, |broker| broker.cpu_us_per_message)
}

/// From due to delivered.
fn p50_ms(report: &Report) -> f64 {
    delivered_ms(report, |latency| latency.p50_us)
}

/// From due to delivered.
fn p99_ms(report: &Report) -> f64 {
    delivered_ms(report, |latency| latency.p99_us)
}

#[expect(clippy::cast_precision_loss, reason = "a latency in microseconds")]
fn delivered_ms(report: &Report, of: fn(&LatencySummary) -> u64) -> f64 {
    let latency = report.delivered_after.as_ref();
    latency.map_or(f64::NAN, |latency| of(latency) as f64 / 1_000.0)
}

fn per_delivery(report: &Report) -> f64 {
    let broker = report.broker.as_ref();
    broker.map_or(f64::NAN, |broker| broker.cpu_us_per_delivery)
}
