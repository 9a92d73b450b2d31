//! Random clients and random faults, verified by a checker that is based only on the standard.
//!
//! About two dozen MQTT 3.1.1 and 5.0 clients publish, subscribe, disconnect, reconnect and take
//! over sessions on three nodes, while the nemesis kills, stops and replaces nodes. All their
//! packets are recorded and verified by `testkit::checker`. `HOLDFAST_TEST_SCALE` sets the number
//! of three-minute rounds. `HOLDFAST_TEST_SEED` reproduces the random choices, but not their
//! timing.
//!
//! `testkit::monitor` checks availability during a fault, and the output of `holdfast status`.
//! `HOLDFAST_NEMESIS_PLANS` restricts the faults to those named, such as `InboundCut,ForeignDisk`.
//! `HOLDFAST_NEMESIS_ZONES` (0 or 1) decides whether rounds run across zones; by default, the seed does.
//!
//! A second test, in `access.rs`, changes users and ACL rules during faults.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests fail by panicking, and whatever they do not expect is a failure"
)]

mod access;
mod actor;
mod backups;
mod faults;
mod features;
mod half;
mod lasting;
mod members;
mod mortal;
mod plans;
mod presence;
mod profile;
mod round;
mod slow;
mod wire;

use std::time::Duration;

use testkit::cluster::{ReachedThresholds, Thresholds};
use testkit::{Cluster, ClusterOptions, scale};

use crate::backups::Backups;
use crate::faults::Inventory;

/// One round.
const LENGTH: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_faults_break_no_promise_to_random_clients() {
    let name = "random_faults_break_no_promise_to_random_clients";
    let options = ClusterOptions {
        alone: true,
        named: true,
        shim: true,
        mirror: false,
        thresholds: Thresholds::Drawn,
        limits: presence::configuration(),
        nodes: 5,
        founders: 3,
        // Sizes so small that queues are always paged, and most fan-outs take steps.
        storage: "segment_messages = 2\nstate_cache = 0\ndisk_max = \"64GiB\"",
        cluster: "entry_work = 3".to_owned(),
        ..ClusterOptions::sharded()
    };
    let mut cluster = Cluster::start(name, options).await;
    let mut inventory = Inventory::prepare(&mut cluster).await;
    let mut backups = Backups::begin(&cluster).await;
    let mut reached = ReachedThresholds::of(&cluster);
    let rounds = async {
        for number in 1..=scale() {
            round::round(&mut cluster, &mut inventory, number, length()).await;
        }
    };
    tokio::select! {
        () = rounds => {}
        () = backups.keep_taking() => {}
        () = reached.keep_scraping() => {}
    }
    reached.judge();
    backups.judge(name, cluster).await;
}

/// Of a round, in seconds: `HOLDFAST_NEMESIS_S`, for trying things out.
fn length() -> Duration {
    let seconds = std::env::var("HOLDFAST_NEMESIS_S").ok();
    let seconds = seconds.map(|text| text.parse().expect("a number of seconds"));
    seconds.map_or(LENGTH, Duration::from_secs)
}
