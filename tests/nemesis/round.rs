//! One round: clients and faults for a fixed time, then the drain, then the verdict.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testkit::checker::{Settings, Verdict, check};
use testkit::monitor::Monitor;
use testkit::recording::{Record, Recording};
use testkit::{Cluster, let_pass, report};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::actor::{Actor, Phase, World};
use crate::faults::{Inventory, Nemesis, Tally};
use crate::features::FEATURES;
use crate::mortal::Mortals;
use crate::plans::Plan;
use crate::presence::Observer;
use crate::profile::{Topics, profiles};
use crate::slow::has_zones;
use crate::wire::Address;

/// The drain fails when nothing is delivered for this long. Its total time depends on the backlogs: a
/// client with Receive Maximum 1 waits for one or two commits per message.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Ends a drain whose deliveries never stop.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(10);
/// So long nothing is under way before the verdict: what must not come, would.
const QUIET: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Clients that only wait for a death to happen.
const MORTALS: u32 = 3;

/// Runs one round and fails with the violations, if any.
pub(crate) async fn round(
    cluster: &mut Cluster,
    inventory: &mut Inventory,
    number: u32,
    length: Duration,
) {
    let recording = Recording::new();
    let (phase, watched) = watch::channel(Phase::Run);
    let world = world(cluster, number, &recording, watched);
    let observer = Observer::start(cluster, number).await;
    let mut tasks = JoinSet::new();
    let idle = start_clients(cluster, &world, number, &mut tasks);
    let monitor = Monitor::start(cluster, &format!("probe-r{number}")).await;
    let has_zones = has_zones(cluster.random());
    let mut nemesis = Nemesis {
        has_zones,
        cluster: &mut *cluster,
        inventory: &mut *inventory,
        monitor: &monitor,
        recording: recording.clone(),
        features: FEATURES,
        tally: Tally::default(),
    };
    nemesis.run(length).await;
    for violation in monitor.judge_status() {
        report(&format!("status: {violation}"));
    }
    nemesis.heal().await;
    nemesis.compare().await;
    let tally = nemesis.tally;
    recording.note("drain");
    phase.send_replace(Phase::Drain);
    let (records, verdict) = drained(&recording, &idle, &mut tasks).await;
    phase.send_replace(Phase::Stop);
    while let Some(ended) = tasks.join_next().await {
        ended.expect("no client fails");
    }
    let (counts, seed) = (&verdict.counts, cluster.random().seed());
    report(&format!(
        "nemesis round {number} of seed {seed} (zones: {has_zones}): {counts}, availability judged during {} faults, \
         {} of them after a degraded cluster reported \"healthy\"; {:?}",
        tally.judged, tally.challenged, tally.plans
    ));
    judge(cluster, number, &records, &verdict, length);
    assert!(tally.violations.is_empty(), "{:#?}", tally.violations);
    monitor.finish(cluster, inventory.members[0]).await;
    if let Some(observer) = observer {
        // On a full disk, events are not queued.
        if !tally.plans.contains_key(&Plan::FullDisk) {
            observer.judge(cluster).await;
        }
        observer.finish(cluster).await;
    }
}

fn world(
    cluster: &Cluster,
    number: u32,
    recording: &Recording,
    watched: watch::Receiver<Phase>,
) -> World {
    World {
        nodes: cluster
            .ids()
            .into_iter()
            .map(|node| Address {
                node,
                mqtt: cluster.mqtt(node),
            })
            .collect(),
        recording: recording.clone(),
        topics: Arc::new(Topics::new(number)),
        features: FEATURES,
        phase: watched,
    }
}

fn start_clients(
    cluster: &mut Cluster,
    world: &World,
    number: u32,
    tasks: &mut JoinSet<()>,
) -> Vec<(String, Arc<AtomicBool>)> {
    let mut idle = Vec::new();
    for profile in profiles(&world.topics, number, FEATURES) {
        let is_idle = Arc::new(AtomicBool::new(false));
        idle.push((profile.name.clone(), Arc::clone(&is_idle)));
        let seed = cluster.random().next_u64();
        tasks.spawn(Actor::new(world.clone(), profile, seed, is_idle).run());
    }
    if FEATURES.wills {
        for mortal in 0..MORTALS {
            let seed = cluster.random().next_u64();
            let prefix = format!("mortal{mortal}-r{number}");
            tasks.spawn(Mortals::new(world.clone(), prefix, seed).run());
        }
    }
    idle
}

/// Waits until nothing is in flight or missing, or until deliveries stop.
async fn drained(
    recording: &Recording,
    idle: &[(String, Arc<AtomicBool>)],
    tasks: &mut JoinSet<()>,
) -> (Vec<Record>, Verdict) {
    let started = Instant::now();
    let (mut deadline, mut deliveries) = (started + PROGRESS_TIMEOUT, 0);
    loop {
        let mut quiet_since = Instant::now();
        while quiet_since.elapsed() < QUIET && Instant::now() < deadline {
            let_pass(LOOK_EVERY).await;
            if !idle.iter().all(|(_, idle)| idle.load(Ordering::Relaxed)) {
                quiet_since = Instant::now();
            }
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no client fails");
            }
        }
        let busy = idle
            .iter()
            .filter(|(_, idle)| !idle.load(Ordering::Relaxed));
        let busy: Vec<&str> = busy.map(|(name, _)| name.as_str()).collect();
        recording.note(format!("drained, but for {busy:?}"));
        let records = recording.snapshot();
        let verdict = check(&records, &Settings::drained());
        if verdict.counts.deliveries > deliveries {
            deliveries = verdict.counts.deliveries;
            deadline = (Instant::now() + PROGRESS_TIMEOUT).min(started + DRAIN_TIMEOUT);
        }
        let may_wait = verdict.is_only_late() && Instant::now() < deadline;
        if verdict.violations.is_empty() || !may_wait {
            return (records, verdict);
        }
    }
}

fn judge(
    cluster: &mut Cluster,
    number: u32,
    records: &[Record],
    verdict: &Verdict,
    length: Duration,
) {
    let vacuous = verdict.counts.vacuous(length);
    let seed = cluster.random().seed();
    if !verdict.violations.is_empty() {
        let kept = std::env::temp_dir().join(format!("holdfast-nemesis-{seed}-round{number}.txt"));
        let lines: Vec<String> = records.iter().map(ToString::to_string).collect();
        let violations = verdict.render(records);
        let text = format!("{}\n\n{violations}", lines.join("\n"));
        std::fs::write(&kept, text).expect("the temporary directory is writable");
        panic!(
            "round {number} of seed {seed} breaks {} rules or more:\n{violations}\nall packets: {}",
            verdict.violations.len(),
            kept.display()
        );
    }
    assert!(vacuous.is_empty(), "the run proves too little: {vacuous:?}");
}
