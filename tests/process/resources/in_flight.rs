//! The messages in flight of all subscribers together stay within the memory of the node.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::harness::bulk::Bulk;
use crate::harness::operator::gauge;
use crate::harness::scene::{options, payloads, publish_all, publisher};
use crate::mqtt::shared::member;

const SUBSCRIBERS: usize = 1_500;
const WINDOW: u16 = 1_000;
/// The available memory of which the `memory_high` below is the default share.
const PEAK_BYTES_MAX: u64 = 320 << 20;
const IN_TIME: Duration = Duration::from_secs(120);
const VERSION: ProtocolVersion = ProtocolVersion::V311;

async fn start(name: &'static str) -> Cluster {
    let one_node = ClusterOptions {
        nodes: 1,
        inflight_max: WINDOW,
        limits: "memory_high = \"256MiB\"",
        alone: true,
        ..options()
    };
    Cluster::start(name, one_node).await
}

async fn subscribe(cluster: &Cluster, options: &ConnectOptions) -> Bulk {
    let mut client = Bulk::connect(cluster.mqtt(1), options).await;
    let filters = ["all".to_owned()];
    client.subscribe(&filters, Qos::AtLeastOnce).await;
    client
}

/// Publishes as many messages as one window holds.
async fn broadcast(cluster: &Cluster) {
    let mut sender = publisher(cluster, 1, "sender", ProtocolVersion::V5).await;
    for number in 1..=WINDOW {
        let payload = number.to_string();
        sender.publish_qos1(number, "all", &payload).await;
    }
}

async fn receive_broadcast(client: &mut Bulk) {
    for number in 1..=WINDOW {
        assert_eq!(client.take().await.unwrap().payload, number.to_string());
    }
}

async fn wait_for_limit(cluster: &Cluster, is_reached: bool) {
    wait_until("the metric shows the limit", IN_TIME, async || {
        let value = gauge(cluster.admin(1), "holdfast_inflight_limit_reached").await;
        (value > 0.5) == is_reached
    })
    .await;
}

#[tokio::test]
async fn persistent_sessions_that_resume_together_keep_their_backlogs_on_disk() {
    let name = "persistent_sessions_that_resume_together_keep_their_backlogs_on_disk";
    let cluster = start(name).await;
    let session = |number| ConnectOptions::persistent(format!("device-{number}"), VERSION);
    for number in 0..SUBSCRIBERS {
        let client = subscribe(&cluster, &session(number)).await;
        client.disconnect().await;
    }
    broadcast(&cluster).await;

    let mut clients = Vec::new();
    for number in 0..SUBSCRIBERS {
        clients.push(Bulk::connect(cluster.mqtt(1), &session(number)).await);
    }
    wait_for_limit(&cluster, true).await;
    // The last client has a narrow window, because the others acknowledge nothing.
    receive_broadcast(&mut clients.pop().unwrap()).await;
    receive_broadcast(&mut clients[0]).await;
    let peak = cluster.peak_resident_bytes(1);
    assert!(peak < PEAK_BYTES_MAX, "{peak} bytes");

    for number in 0..SUBSCRIBERS {
        let clean = ConnectOptions::transient(session(number).client_id, VERSION);
        let client = Bulk::connect(cluster.mqtt(1), &clean).await;
        client.disconnect().await;
    }
    wait_for_limit(&cluster, false).await;
}

#[tokio::test]
async fn transient_subscribers_that_do_not_acknowledge_are_closed_when_memory_is_short() {
    let name = "transient_subscribers_that_do_not_acknowledge_are_closed_when_memory_is_short";
    let cluster = start(name).await;
    let mut clients = Vec::new();
    for number in 0..SUBSCRIBERS {
        let options = ConnectOptions::transient(format!("device-{number}"), VERSION);
        clients.push(subscribe(&cluster, &options).await);
    }
    broadcast(&cluster).await;

    wait_until("subscribers are closed", IN_TIME, async || {
        let (closed, reason) = ("holdfast_connections_closed_total", "overload");
        cluster.metric(1, closed, ("reason", reason)).await > 0.5
    })
    .await;
    let peak = cluster.peak_resident_bytes(1);
    assert!(peak < PEAK_BYTES_MAX, "{peak} bytes");
}

/// Reloads the node with a `memory_high` that it has far exceeded, or with one that it is far below.
pub(super) async fn set_shortage(cluster: &mut Cluster, is_short: bool) {
    let (old, new) = match is_short {
        true => ("\"256MiB\"", "\"1MiB\""),
        false => ("\"1MiB\"", "\"256MiB\""),
    };
    let text = std::fs::read_to_string(cluster.configuration(1)).unwrap();
    std::fs::write(cluster.configuration(1), text.replacen(old, new, 1)).unwrap();
    cluster.hang_up(1);
    wait_until("the limit applies", IN_TIME, async || {
        let state = cluster.metric(1, "holdfast_overload_state", ("resource", "memory"));
        (state.await > 0.5) == is_short
    })
    .await;
}

/// Receives `count` jobs without acknowledging them, and returns their packet IDs.
async fn hold(worker: &mut Client, count: usize) -> Vec<u16> {
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(worker.expect_publish().await.id);
    }
    ids
}

#[tokio::test]
async fn a_transient_worker_holds_ten_jobs_until_a_severe_shortage_ends() {
    let name = "a_transient_worker_holds_ten_jobs_until_a_severe_shortage_ends";
    let mut cluster = start(name).await;
    let options = ConnectOptions {
        receive_maximum: Some(30),
        ..ConnectOptions::transient("worker", ProtocolVersion::V5)
    };
    let mut worker = member(&cluster, 1, &options, "jobs").await;
    let mut sender = publisher(&cluster, 1, "sender", ProtocolVersion::V5).await;
    let jobs = payloads("job", 0..100);
    publish_all(&mut sender, Qos::AtLeastOnce, "jobs", &jobs).await;
    let held = hold(&mut worker, 30).await;

    set_shortage(&mut cluster, true).await;
    for id in held {
        worker.puback(id).await;
    }
    hold(&mut worker, 10).await;
    assert_eq!(worker.ping_barrier().await, []);

    set_shortage(&mut cluster, false).await;
    hold(&mut worker, 20).await;
}
