//! Users and ACL rules change while nodes restart, lag and install snapshots.
//! `testkit::checker::access` verifies that nothing is admitted, accepted or delivered after it was
//! revoked.
//!
//! Each round runs three faults on a new cluster. `HOLDFAST_TEST_SCALE` sets the number of pairs of
//! rounds. The test uses only the config keys and routes of release `f5c8e6f`, on which it must
//! fail (`HOLDFAST_TEST_BINARY`).

mod clients;
mod edits;
mod faults;
mod operator;
mod visit;

use std::time::Duration;

use testkit::checker::access::{Anonymous, Verdict, check};
use testkit::recording::Recording;
use testkit::{Cluster, ClusterOptions, Random, report, scale};
use tokio::time::Instant;

use self::clients::Clients;
use self::faults::{Nemesis, Plan};
use self::operator::Operator;

/// The rounds, which repeat. Each ends with [`Plan::Empty`].
const ROUNDS: [(Anonymous, [Plan; 2]); 4] = [
    (Anonymous::Admitted, [Plan::Kill, Plan::Partition]),
    (Anonymous::Rejected, [Plan::Stop, Plan::Lag]),
    (Anonymous::Admitted, [Plan::Lag, Plan::Stop]),
    (Anonymous::Rejected, [Plan::Partition, Plan::Kill]),
];
/// How long a round may continue after its faults, until its history is conclusive. A slow machine
/// therefore takes longer instead of failing.
const CONCLUSIVE_WITHIN: Duration = Duration::from_secs(60);
/// Log entries between snapshots: about a second of this test's traffic.
const SNAPSHOT_AFTER: u64 = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_revoked_is_admitted_accepted_or_delivered() {
    let name = "nothing_revoked_is_admitted_accepted_or_delivered";
    for (number, (anonymous, plans)) in (1..=2 * scale()).zip(ROUNDS.into_iter().cycle()) {
        let options = ClusterOptions {
            alone: true,
            proxied: true,
            shards: 2,
            snapshot_after: SNAPSHOT_AFTER,
            auth: format!("anonymous = {}", anonymous == Anonymous::Admitted),
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(name, options).await;
        Box::pin(round(cluster, number, anonymous, plans)).await;
    }
}

/// Runs one round, and fails at the first fault after which the history has a violation.
async fn round(mut cluster: Cluster, number: u32, anonymous: Anonymous, plans: [Plan; 2]) {
    let seed = cluster.random().seed();
    let mut random = Random::new(cluster.random().next_u64() ^ u64::from(number));
    let recording = Recording::new();
    let operator = Operator::start(&cluster, &recording, random.next_u64()).await;
    let clients = Clients::start(&cluster, &operator, &recording, random.next_u64());
    let mut nemesis = Nemesis {
        cluster,
        operator,
        clients,
        recording,
        random,
    };
    for plan in plans.into_iter().chain([Plan::Empty]) {
        nemesis.run(plan).await;
        judge(&mut nemesis, number, anonymous);
    }
    let deadline = Instant::now() + CONCLUSIVE_WITHIN;
    loop {
        nemesis.change_without_fault().await;
        let verdict = judge(&mut nemesis, number, anonymous);
        let vacuous = verdict.vacuous();
        if vacuous.is_empty() {
            let seconds = nemesis.recording.elapsed().as_secs();
            report(&format!(
                "access round {number} of seed {seed}: {seconds} s, {plans:?}, {verdict}"
            ));
            return;
        }
        assert!(
            Instant::now() < deadline,
            "the run is inconclusive: {vacuous:?}"
        );
    }
}

/// Checks the history so far, and fails with its violations, if any.
fn judge(nemesis: &mut Nemesis, number: u32, anonymous: Anonymous) -> Verdict {
    nemesis.clients.reap();
    let records = nemesis.recording.snapshot();
    let verdict = check(&records, nemesis.operator.changes(), anonymous);
    if verdict.violations.is_empty() {
        return verdict;
    }
    let seed = nemesis.cluster.random().seed();
    let kept = std::env::temp_dir().join(format!("holdfast-access-{seed}-round{number}.txt"));
    let lines: Vec<String> = records.iter().map(ToString::to_string).collect();
    let text = format!("{}\n\n{verdict}", lines.join("\n"));
    std::fs::write(&kept, text).expect("the temporary directory is writable");
    panic!(
        "round {number} of seed {seed} violates access control:\n{verdict}\nall packets: {}",
        kept.display()
    );
}

/// Returns `true` once in `times`, on average.
fn one_in(random: &mut Random, times: u64) -> bool {
    random.below(times) == 0
}

/// A random duration below `max_ms`.
fn up_to_ms(random: &mut Random, max_ms: u64) -> Duration {
    Duration::from_millis(random.below(max_ms))
}
