//! Many short rounds, each with a small workload of its own and up to two faults (docs/dev/TESTING.md).
//!
//! `draw` derives a workload from a seed, and `round` runs it. `balance` and `drain` hold the two rules
//! that end a round. A seed reproduces the choices, but not their timing.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests fail by panicking, and whatever they do not expect is a failure"
)]

mod application;
mod balance;
mod consumer;
mod drain;
mod draw;
mod faults;
mod judged;
mod ledger;
mod messages;
mod operator;
mod publisher;
mod round;
mod stage;
mod verdict;
mod workload;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use testkit::{Random, report, scale};

use crate::round::Outcome;
use crate::workload::{FaultKind, Workload};

#[test]
fn a_round_with_lowered_bounds_a_purge_and_a_graceful_restart() {
    run_first(&[FaultKind::Stop], |workload| {
        !workload.has_real_bounds() && workload.recipients.iter().any(|it| it.purge.is_some())
    });
}

#[test]
fn a_round_with_paged_queues_and_a_kill() {
    run_first(&[FaultKind::Kill], |workload| {
        workload.has_real_bounds() && workload.settings.is_paged
    });
}

#[test]
fn a_round_with_expiry_and_a_queue_limit() {
    run_first(&[], |workload| {
        workload.settings.limit.is_some()
            && workload.streams.iter().any(|it| it.expires_every.is_some())
    });
}

/// Runs the first seed that draws these faults and a wanted workload.
fn run_first(faults: &[FaultKind], is_wanted: impl Fn(&Workload) -> bool) {
    let has_faults = |workload: &Workload| workload.faults.iter().map(|it| &it.kind).eq(faults);
    let workload = (0..10_000)
        .map(draw::workload)
        .find(|it| has_faults(it) && is_wanted(it));
    judge(&run_all(std::iter::once(
        workload.expect("a seed draws it"),
    )));
}

/// Runs the rounds of `HOLDFAST_SWARM_SEEDS`, or else random ones for `HOLDFAST_SWARM_MINUTES`.
#[test]
#[ignore = "make swarm"]
fn random_workloads_balance_and_drain() {
    if let Some(seeds) = variable("SEEDS") {
        let seeds = seeds
            .split(',')
            .map(|seed| seed.parse().expect("SEEDS is a list such as 3,14"));
        return judge(&run_all(
            Vec::from_iter(seeds).into_iter().map(draw::workload),
        ));
    }
    let minutes = variable("MINUTES").map_or_else(scale, |text| {
        text.parse().expect("MINUTES is a whole number")
    });
    let end = Instant::now() + Duration::from_secs(60) * minutes;
    let only_real = variable("BOUNDS").is_some_and(|text| {
        assert_eq!(text, "real", "BOUNDS is `real`, or empty for both kinds");
        true
    });
    let first = Random::from_environment().below(1_000_000_000);
    let workloads = (first..)
        .map(draw::workload)
        .filter(|it| !only_real || it.has_real_bounds());
    judge(&run_all(workloads.take_while(|_| Instant::now() < end)));
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("HOLDFAST_SWARM_{name}"))
        .ok()
        .filter(|text| !text.is_empty())
}

/// Runs several rounds at a time, and reports each as it ends.
fn run_all(workloads: impl Iterator<Item = Workload> + Send) -> Vec<(u64, Outcome)> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let clusters = variable("CLUSTERS").map_or(2 * cores, |text| {
        text.parse().expect("CLUSTERS is a whole number")
    });
    let (workloads, outcomes) = (Mutex::new(workloads), Mutex::new(Vec::new()));
    let next = || workloads.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..clusters {
            scope.spawn(|| {
                while let Some(workload) = next() {
                    let (seed, started) = (workload.seed, Instant::now());
                    let outcome = round::run(workload);
                    report(&summary(seed, started.elapsed(), &outcome));
                    outcomes.lock().unwrap().push((seed, outcome));
                }
            });
        }
    });
    outcomes.into_inner().unwrap()
}

fn summary(seed: u64, took: Duration, outcome: &Outcome) -> String {
    let Outcome {
        acknowledged,
        received,
        failure,
        ..
    } = outcome;
    let verdict = match failure {
        Some(failure) => format!("FAILED\n{failure}"),
        None => "ok".to_owned(),
    };
    format!("seed {seed}: {took:.0?}, {acknowledged} acknowledged, {received} received: {verdict}")
}

fn judge(outcomes: &[(u64, Outcome)]) {
    let reached = BTreeSet::from_iter(outcomes.iter().flat_map(|(_, it)| &it.reached));
    let rounds = outcomes.len();
    report(&format!("{rounds} rounds; thresholds reached: {reached:?}"));
    let failed = Vec::from_iter(
        outcomes
            .iter()
            .filter(|(_, it)| it.failure.is_some())
            .map(|(seed, _)| seed),
    );
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    assert!(
        outcomes.iter().any(|(_, it)| it.received > 0),
        "inconclusive: no message was received"
    );
}
