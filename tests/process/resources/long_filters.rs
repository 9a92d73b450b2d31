//! Long filters, whose copies in the rows of subscriptions, groups and loans must fit the memory of a node,
//! also when it restarts.

use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use serde_json::json;
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::harness::access::call;
use crate::harness::bulk::{self, Bulk};
use crate::harness::exchange::Sent;
use crate::harness::scene::{all_of, options, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const NAME_BYTES: usize = 60_000;
/// The default in a container of 512 MiB.
const MEMORY_HIGH_BYTES: u64 = 410 << 20;
/// A thirty-second of `memory_high` holds this many copies of a name.
const COPIES_MAX: usize = 224;

async fn start(name: &'static str) -> Cluster {
    let options = ClusterOptions {
        nodes: 1,
        limits: "memory_high = \"410MiB\"",
        ..options()
    };
    Cluster::start(name, options).await
}

fn plain(number: usize) -> String {
    format!("{number:x<NAME_BYTES$}")
}

/// All of these groups match the topic `jobs`.
fn group(number: usize) -> String {
    format!("$share/{}/jobs", plain(number))
}

async fn subscribe(client: &mut Bulk, filters: &[String]) -> Vec<ReasonCode> {
    client.write(&bulk::subscribe(V5, filters)).await;
    match client.recv().await {
        Some(Packet::Suback(suback)) => suback.reason_codes,
        other => panic!("{other:?} instead of SUBACK"),
    }
}

async fn is_granted(client: &mut Bulk, filter: String) -> bool {
    match subscribe(client, &[filter]).await[..] {
        [ReasonCode::GrantedQos1] => true,
        [ReasonCode::QuotaExceeded] => false,
        ref other => panic!("{other:?}"),
    }
}

/// Returns the number of filters that are granted before the first is rejected.
async fn fill(client: &mut Bulk, filter: fn(usize) -> String) -> usize {
    let mut granted = 0;
    while is_granted(client, filter(granted)).await {
        granted += 1;
        assert!(granted <= COPIES_MAX, "no filter is rejected");
    }
    granted
}

fn assert_fits(cluster: &Cluster) {
    let peak = cluster.peak_resident_bytes(1);
    assert!(peak < MEMORY_HIGH_BYTES, "{peak} bytes");
}

#[tokio::test]
async fn long_filters_take_only_their_share_of_the_memory() {
    let mut cluster = start("long_filters_take_only_their_share_of_the_memory").await;
    let hoarder = ConnectOptions::persistent("hoarder", V5);
    let mut client = Bulk::connect(cluster.mqtt(1), &hoarder).await;
    // The subscription, the seat, the group and its queue each have a copy.
    assert_eq!(fill(&mut client, group).await, COPIES_MAX / 4);
    client.disconnect().await;
    cluster.kill_all();
    cluster.restart_all().await;

    let mut client = Bulk::connect(cluster.mqtt(1), &hoarder).await;
    assert!(!is_granted(&mut client, plain(0)).await);
    assert!(is_granted(&mut client, group(0)).await, "it exists");
    assert!(is_granted(&mut client, "x".repeat(256)).await, "ordinary");
    let passing = ConnectOptions::transient("passing", V5);
    let mut transient = Bulk::connect(cluster.mqtt(1), &passing).await;
    assert!(!is_granted(&mut transient, group(0)).await);
    assert!(!is_granted(&mut transient, plain(0)).await);
    let declaration = json!({"filter": group(1_000)});
    let import = json!({"subscriptions": [{"filter": plain(0), "qos": 1}]});
    for (route, body) in [
        (("POST", "/groups"), declaration),
        (("PUT", "/sessions/imported"), import),
    ] {
        let (status, problem) = call(cluster.admin(1), route, &body).await;
        assert_eq!(status, 409, "{problem}");
        assert!(problem.to_string().contains("limits.memory_high"));
    }

    // The end of the session returns the whole share, and a single packet cannot exceed it.
    let mut client = Bulk::connect(cluster.mqtt(1), &hoarder.clean_start(true)).await;
    assert_eq!(fill(&mut transient, plain).await, COPIES_MAX);
    transient.disconnect().await;
    wait_until("the share is free", READY_WITHIN, async || {
        is_granted(&mut client, plain(0)).await
    })
    .await;
    let mut granted = 0;
    for first in (0..COPIES_MAX + 15).step_by(15) {
        let codes = subscribe(&mut client, &Vec::from_iter((first..first + 15).map(plain))).await;
        granted += codes.iter().filter(|it| !it.is_error()).count();
    }
    assert_eq!(granted, COPIES_MAX);
    assert_fits(&cluster);
}

#[tokio::test]
async fn the_unacknowledged_jobs_of_groups_with_long_names_fit_the_memory() {
    const WORKERS: usize = 50;
    const JOBS: u16 = 60;
    let name = "the_unacknowledged_jobs_of_groups_with_long_names_fit_the_memory";
    let mut cluster = start(name).await;
    let session = |number: usize| ConnectOptions::persistent(format!("worker-{number}"), V5);
    let mut hung = Vec::new();
    for number in 0..WORKERS {
        let mut worker = Bulk::connect(cluster.mqtt(1), &session(number)).await;
        assert!(is_granted(&mut worker, group(number)).await);
        hung.push(worker);
    }
    let mut sender = publisher(&cluster, 1, "sender", V5).await;
    for id in 1..=JOBS {
        sender.publish_qos1(id, "jobs", &id.to_string()).await;
    }
    assert_fits(&cluster);
    // The first restart replays the log, and the second one loads the saved rows.
    cluster.kill_all();
    cluster.restart_all().await;
    assert_fits(&cluster);
    cluster.terminate_and_wait(1).await;
    cluster.restart_all().await;

    let address = cluster.mqtt(1);
    all_of((0..WORKERS).map(|number| async move {
        let mut worker = Bulk::connect(address, &session(number)).await;
        for id in 1..=JOBS {
            assert_eq!(worker.take().await.unwrap().payload, id.to_string());
        }
    }))
    .await;
    assert_fits(&cluster);
}

#[tokio::test]
async fn wills_at_qos_0_that_are_due_together_reach_many_groups_within_the_memory() {
    const GROUPS: usize = 40;
    const DEVICES: usize = 200;
    let name = "wills_at_qos_0_that_are_due_together_reach_many_groups_within_the_memory";
    let cluster = start(name).await;
    let transient = ConnectOptions::transient("worker", V5);
    let mut worker = Bulk::connect(cluster.mqtt(1), &transient).await;
    for number in 0..GROUPS {
        assert!(is_granted(&mut worker, group(number)).await);
    }
    let mut devices = Vec::new();
    for number in 0..DEVICES {
        let options = ConnectOptions {
            will: Some(Sent::new("jobs", "gone", Qos::AtMostOnce).will(0)),
            ..ConnectOptions::transient(format!("device-{number}"), V5)
        };
        devices.push(Bulk::connect(cluster.mqtt(1), &options).await);
    }
    drop(devices);
    for _ in 0..GROUPS * DEVICES {
        assert_eq!(worker.take().await.unwrap().payload, "gone");
    }
    assert_fits(&cluster);
}
