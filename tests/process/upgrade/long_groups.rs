//! Until an upgrade is finalized, the connections limit the loans of groups with long names.

use std::iter::repeat_n;

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, ConnectOptions};

use super::rolling_upgrade::PREVIOUS;
use crate::cli::commands::ask;
use crate::harness::bulk::{self, Bulk};
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;
const JOBS: usize = 200;
/// The filters of this many jobs reach 128 KiB.
const LOANS_MAX: usize = 3;
/// The default of `limits.inflight_max`.
const WINDOW: usize = 100;

fn group() -> [String; 1] {
    [format!("$share/{}/jobs", "x".repeat(60_000))]
}

async fn publish(cluster: &Cluster, topic: &str, count: usize) {
    let options = ConnectOptions::transient("source", V5);
    let mut source = Bulk::connect(cluster.mqtt(1), &options).await;
    let payloads = repeat_n(Bytes::from_static(b"x"), count);
    assert_eq!(source.publish(topic, 10, payloads).await.refused, 0);
}

/// Waits for `count` messages, and acknowledges none.
async fn hold(worker: &mut Bulk, mut count: usize) {
    while count > 0 {
        if let Packet::Publish(_) = worker.recv().await.unwrap() {
            count -= 1;
        }
    }
}

/// Acknowledges nothing, and returns the number of messages that precede the response to a ping.
async fn hold_until_ping(worker: &mut Bulk) -> usize {
    worker.send(&Packet::Pingreq).await;
    let mut count = 0;
    loop {
        match worker.recv().await.unwrap() {
            Packet::Publish(_) => count += 1,
            Packet::Pingresp => return count,
            _ => {}
        }
    }
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn hung_workers_of_a_long_group_hold_few_jobs_before_the_upgrade_is_finalized() {
    let name = "hung_workers_of_a_long_group_hold_few_jobs_before_the_upgrade_is_finalized";
    let Some(binary) = PREVIOUS.binary(name) else {
        return;
    };
    let old = ClusterOptions {
        binary,
        nodes: 1,
        ..options()
    };
    let mut cluster = Cluster::start(name, old).await;
    let resuming = ConnectOptions::persistent("resuming", V5);
    let mut worker = Bulk::connect(cluster.mqtt(1), &resuming).await;
    worker.subscribe(&group(), Qos::AtLeastOnce).await;
    worker.subscribe(&["own".into()], Qos::AtLeastOnce).await;
    worker.disconnect().await;
    cluster.terminate_and_wait(1).await;
    cluster.use_binary(1, &options().binary);
    cluster.restart_all().await;
    publish(&cluster, "jobs", JOBS).await;

    let mut resumed = Bulk::connect(cluster.mqtt(1), &resuming).await;
    hold(&mut resumed, LOANS_MAX).await;
    let mut hung = Vec::new();
    for joining in [
        ConnectOptions::persistent("persistent", V5),
        ConnectOptions::transient("transient", V5),
    ] {
        let mut worker = Bulk::connect(cluster.mqtt(1), &joining).await;
        worker.write(&bulk::subscribe(V5, &group())).await;
        hold(&mut worker, LOANS_MAX).await;
        hung.push(worker);
    }
    // Once a further job is acknowledged, the node has applied every earlier loan.
    publish(&cluster, "jobs", 1).await;
    for worker in hung.iter_mut().chain([&mut resumed]) {
        assert_eq!(hold_until_ping(worker).await, 0);
    }

    // The lender takes over the limit, and the rest of the window is free for other messages.
    ask(cluster.admin(1), &["upgrade", "finalize"]).await;
    for worker in hung.iter_mut().chain([&mut resumed]) {
        assert_eq!(hold_until_ping(worker).await, 0);
    }
    publish(&cluster, "own", WINDOW).await;
    hold(&mut resumed, WINDOW - LOANS_MAX).await;
}
