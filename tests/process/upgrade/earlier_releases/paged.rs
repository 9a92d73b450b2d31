//! State of cluster version 6: a queue of many segments, and broadcasts that have reached only some
//! of their subscribers.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, client_id_in_shard, wait_until};

use super::IN_TIME;
use crate::harness::exchange::{take, texts};
use crate::harness::scene::{all_of, payloads, publish_all, publisher};
use crate::storage::paging::{pending, subscribe_offline, wait_for_layout};

const V5: ProtocolVersion = ProtocolVersion::V5;
const BACKLOG_MESSAGES: u64 = 3_000;
const BROADCAST_MESSAGES: u64 = 40;
const DEVICES: usize = 100;
/// With one delivery per step, this makes the broadcasts last more than a minute.
const FSYNC_DELAY: Duration = Duration::from_millis(30);

/// The options of a cluster that [`create`] can fill.
pub(super) fn with_slow_steps(options: ClusterOptions) -> ClusterOptions {
    ClusterOptions {
        cluster: "entry_work = 1".to_owned(),
        shim: true,
        ..options
    }
}

/// The subscribers of the broadcasts, all in shard 0.
fn devices(cluster: &Cluster) -> Vec<String> {
    let id = |number| client_id_in_shard(&format!("device-{number}"), 0, cluster.shards());
    (0..DEVICES).map(id).collect()
}

/// Creates the state. Every message is acknowledged, and the cluster is slow afterward.
pub(super) async fn create(cluster: &Cluster) {
    wait_for_layout(cluster).await;
    subscribe_offline(cluster, "backlog", "backlog").await;
    let mut source = publisher(cluster, 1, "backlog-source", V5).await;
    let backlog = payloads("backlog", 0..BACKLOG_MESSAGES);
    publish_all(&mut source, Qos::AtLeastOnce, "backlog", &backlog).await;
    source.disconnect().await;

    for device in devices(cluster) {
        subscribe_offline(cluster, &device, "broadcast").await;
    }
    // A QoS 2 message from another shard is acknowledged before its fan-out ends.
    let id = client_id_in_shard("broadcaster", 1, cluster.shards());
    let options = ConnectOptions::persistent(id, V5);
    let mut source = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    for node in cluster.ids() {
        cluster.shim(node).delay(FSYNC_DELAY);
    }
    let broadcasts = payloads("broadcast", 0..BROADCAST_MESSAGES);
    publish_all(&mut source, Qos::ExactlyOnce, "broadcast", &broadcasts).await;
    source.disconnect().await;
    wait_for_fan_out(cluster).await;
}

/// Waits until a fan-out is reported as pending.
pub(super) async fn wait_for_fan_out(cluster: &Cluster) {
    wait_until("a fan-out is pending", IN_TIME, async || {
        pending(cluster, 1, "fan_out").await > Some(0.0)
    })
    .await;
}

/// Verifies that every session receives all of its messages, once and in order.
pub(super) async fn verify(cluster: &Cluster) {
    let backlog = (
        "backlog".to_owned(),
        payloads("backlog", 0..BACKLOG_MESSAGES),
    );
    let broadcasts = payloads("broadcast", 0..BROADCAST_MESSAGES);
    let devices = devices(cluster).into_iter();
    let sessions = devices.map(|id| (id, broadcasts.clone())).chain([backlog]);
    all_of(sessions.map(|(id, expected)| {
        let (nodes, history) = (cluster.mqtt_from(1), cluster.history().clone());
        async move {
            let options = ConnectOptions::persistent(&id, V5);
            let mut client = Client::connect_any(&nodes, &options, &history).await;
            let received = texts(&take(&mut client, expected.len()).await);
            assert_eq!(received, expected, "{id}");
            assert_eq!(client.commit_barrier().await, [], "{id}");
        }
    }))
    .await;
}
