//! Two histories never mix: a directory of another history is not written to, its node disturbs no
//! other node, and both sides report the conflict.
//!
//! Each history gets messages with labels of its own, queued for one offline session per shard.

mod foreign;
mod mistakes;
mod recovery;
mod reverted;

use std::path::{Path, PathBuf};
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::monitor::{Event, Monitor};
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, History, NodeId, Receiver, client_id_in_shard,
    wait_until,
};

use crate::cli::commands::{Ran, run};
use crate::harness::operator::{command, gauge, insist, overview, wait_idle};
use crate::harness::scene::{End, payloads};

const TOPIC: &str = "kept";
/// With this `storage.snapshot_after`, [`publish`] makes a log start after all earlier entries.
const SHORT_LOG: u64 = 16;

/// A label, and how many messages have it.
type Batch = (&'static str, u64);

fn options() -> ClusterOptions {
    ClusterOptions {
        shards: 2,
        ..crate::harness::scene::options()
    }
}

fn sleepers(cluster: &Cluster) -> Vec<ConnectOptions> {
    let shards = cluster.shards();
    let ids = (0..shards).map(|shard| client_id_in_shard("sleeper", shard, shards));
    ids.map(|id| ConnectOptions::persistent(id, ProtocolVersion::V5))
        .collect()
}

/// Creates the offline sessions in a new history.
async fn subscribe(cluster: &Cluster, node: NodeId) {
    for sleeper in sleepers(cluster) {
        let addresses = [cluster.mqtt(node)];
        let mut client = Client::connect_any(&addresses, &sleeper, cluster.history()).await;
        client.subscribe(TOPIC, Qos::AtLeastOnce).await;
        client.disconnect().await;
    }
}

/// Publishes one message at a time, so that each is a log entry in every shard.
async fn publish(cluster: &Cluster, node: NodeId, (label, count): Batch) {
    let options = ConnectOptions::transient("source", ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(node)], &options, &History::new()).await;
    for payload in payloads(label, 0..count) {
        let reason = client.publish_qos1(1, TOPIC, &payload).await;
        assert!(!reason.is_error(), "{payload}: {reason:?}");
    }
    client.disconnect().await;
    let text = format!("node {node} has acknowledged {count} messages {label:?}");
    cluster.history().note(text);
}

/// The history that `node` serves has exactly these messages. Empties the queues.
async fn expect_messages(cluster: &Cluster, node: NodeId, batches: &[Batch]) {
    let end = ("end", 1);
    publish(cluster, node, end).await;
    let batches = batches.iter().chain([&end]);
    let expected = batches.flat_map(|(label, count)| payloads(label, 0..*count));
    let expected: Vec<String> = expected.collect();
    for sleeper in sleepers(cluster) {
        let addresses = vec![cluster.mqtt(node)];
        let receiver = Receiver::start(sleeper, addresses, &[], &History::new()).await;
        receiver.wait_for("end/0", READY_WITHIN).await;
        let messages = receiver.stop().messages.into_iter();
        let received: Vec<String> = messages.map(|message| message.payload).collect();
        assert_eq!(received, expected, "the messages of node {node}");
    }
}

/// Stops every node, and reads the directory of `node` as a cluster of its own.
async fn expect_preserved(cluster: &mut Cluster, node: NodeId, batches: &[Batch]) {
    cluster.kill_all();
    let recovered = recover(cluster, node).await;
    assert_eq!(recovered.code, 0, "{}", recovered.error);
    cluster.restart(node);
    cluster.wait_ready().await;
    expect_messages(cluster, node, batches).await;
}

async fn stop(cluster: &mut Cluster, nodes: &[NodeId], end: End) {
    for node in nodes {
        match end {
            End::Stopped => cluster.terminate_and_wait(*node).await,
            End::Killed => drop(cluster.kill(*node)),
        }
    }
}

fn start(cluster: &mut Cluster, nodes: &[NodeId]) {
    for node in nodes {
        cluster.restart(*node);
    }
}

async fn wait_ready(cluster: &mut Cluster, nodes: &[NodeId]) {
    for node in nodes {
        cluster.wait_node_ready(*node).await;
    }
}

/// Takes a backup; the file is deleted with the cluster.
async fn back_up(cluster: &Cluster, node: NodeId) -> PathBuf {
    let file = cluster.configuration(node).with_extension("tar.zst");
    insist(cluster, node, &format!("backup create {}", file.display())).await;
    file
}

/// Replaces the directory of the stopped node 1 by a backup, for a cluster of the same three nodes.
async fn restore(cluster: &Cluster, backup: &Path) {
    if cluster.data_dir(1).exists() {
        cluster.empty_disk(1);
    }
    let peers = [1, 2, 3].map(|node| cluster.peer(node)).join(",");
    let (file, directory) = (backup.to_str(), cluster.data_dir(1).to_str());
    let target = ["--data-dir", directory.unwrap(), "--new-cluster", &peers];
    let ran = run(&[&["backup", "restore", file.unwrap()], &target[..]].concat()).await;
    assert_eq!(ran.code, 0, "{}", ran.error);
    cluster.history().note("a backup is restored on node 1");
}

async fn recover(cluster: &Cluster, node: NodeId) -> Ran {
    let (file, keep) = (cluster.configuration(node), node.to_string());
    let options = ["--config", file.to_str().unwrap(), "--keep", &keep];
    let ran = run(&[&["recover", "--force-new-cluster"], &options[..]].concat()).await;
    let text = format!("recover on node {node}: {}{}", ran.out, ran.error);
    cluster.history().note(text);
    ran
}

/// Removes the addresses of the cluster from a stopped node's configuration; returns the original.
fn make_standalone(cluster: &Cluster, node: NodeId) -> String {
    let original = std::fs::read_to_string(cluster.configuration(node)).unwrap();
    let keys = ["listen = ", "advertise = ", "peers = "];
    let mut lines: Vec<&str> = original.lines().collect();
    lines.retain(|line| !keys.iter().any(|key| line.starts_with(key)));
    cluster.configure(node, |_| lines.join("\n"));
    original
}

/// The extent of the log and the digest of the state of each shard of a stopped node.
pub(crate) async fn fingerprint(cluster: &Cluster, node: NodeId) -> Value {
    let directory = cluster.data_dir(node).to_str().unwrap();
    let ran = run(&["check", directory, "--json"]).await;
    assert_eq!(ran.code, 0, "{}", ran.error);
    serde_json::from_str::<Value>(&ran.out).unwrap()["shards"].take()
}

/// What must not change even if a node first replays and purges its own log, as it does until it
/// learns of the other history.
fn log_ends(fingerprint: &Value) -> Vec<Option<u64>> {
    let shards = fingerprint.as_array().unwrap().iter();
    shards
        .map(|shard| shard["log_last_index"].as_u64())
        .collect()
}

/// Watches all three nodes, of which `foreign` have another history than the rest.
fn watch(cluster: &Cluster, foreign: &[NodeId]) -> Monitor {
    let monitor = Monitor::unsubscribed(cluster, "probe");
    for node in [1, 2, 3] {
        monitor.record(node, Event::Joined);
    }
    for node in foreign {
        monitor.record(*node, Event::History(1));
    }
    monitor
}

/// The nodes `serving` serve without a pause and have never disconnected a client. All other running
/// nodes acknowledge nothing, stay out, and are reported.
async fn expect_one_history(cluster: &Cluster, monitor: &Monitor, serving: &[NodeId]) {
    monitor.wait_acknowledged(serving).await;
    let since = monitor.now();
    let steady = monitor.judge_steady(since, serving).await;
    steady.unwrap_or_else(|violation| panic!("{violation}"));
    let mut disturbed = monitor.disconnected_since(Duration::ZERO);
    disturbed.retain(|node| serving.contains(node));
    assert!(disturbed.is_empty(), "{disturbed:?} disconnected clients");
    let acknowledging = Vec::from_iter(monitor.acknowledging_since(since));
    assert_eq!(acknowledging, serving, "the nodes that acknowledge");
    for node in cluster.running() {
        if !serving.contains(&node) {
            wait_idle(cluster.admin(node), "a different history").await;
        }
    }
    expect_conflict_reported(cluster).await;
    let conflicts = overview(cluster, serving[0]).await["history_conflicts"].take();
    let is_listed = conflicts.as_array().is_some_and(|list| !list.is_empty());
    assert!(is_listed, "history_conflicts: {conflicts}");
    assert_eq!(monitor.judge_status(), []);
}

/// Every running node has the metric that the alert uses, and none reports "healthy".
async fn expect_conflict_reported(cluster: &Cluster) {
    for node in cluster.running() {
        let status = command(cluster, node, "status").await;
        assert!(!status.out.contains(": healthy"), "{}", status.out);
        let what = format!("node {node} counts a conflict");
        wait_until(&what, READY_WITHIN, async || {
            gauge(cluster.admin(node), "holdfast_history_conflicts").await > 0.5
        })
        .await;
    }
}

/// All three nodes serve one history, and no conflict is reported any more.
async fn expect_united(cluster: &mut Cluster) {
    cluster.wait_ready().await;
    let mut ids = Vec::new();
    for node in [1, 2, 3] {
        let what = format!("node {node} reports no conflict");
        wait_until(&what, READY_WITHIN, async || {
            gauge(cluster.admin(node), "holdfast_history_conflicts").await < 0.5
                && command(cluster, node, "status")
                    .await
                    .out
                    .contains(": healthy")
        })
        .await;
        ids.push(overview(cluster, node).await["cluster_id"].take());
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

/// Waits until the logs of `node` no longer have the entry after each shard's end in `fingerprint`,
/// so that the directory with that fingerprint could only be caught up by a snapshot.
pub(crate) async fn wait_purged(cluster: &Cluster, node: NodeId, fingerprint: &Value) {
    for shard in fingerprint.as_array().unwrap() {
        let number = u16::try_from(shard["shard"].as_u64().unwrap()).unwrap();
        let last = shard["log_last_index"].as_f64();
        let last = last.or_else(|| shard["applied_index"].as_f64()).unwrap();
        let what = format!("node {node} purges shard {number} beyond {last}");
        wait_until(&what, READY_WITHIN, async || {
            cluster.has_purged(node, number, last + 1.0).await
        })
        .await;
    }
}

/// Which side starts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    MajorityFirst,
    ForeignFirst,
    Together,
}

impl Order {
    const ALL: [Self; 3] = [Self::MajorityFirst, Self::ForeignFirst, Self::Together];
}

/// Waits until a node has opened its directory and responds.
async fn wait_started(cluster: &Cluster, node: NodeId) {
    let what = format!("node {node} has opened its directory");
    wait_until(&what, READY_WITHIN, async || {
        let metrics = cluster.metrics(node).await;
        let mut names = metrics.iter().map(|sample| sample.name.as_str());
        names.any(|name| name == "holdfast_raft_term")
            || gauge(cluster.admin(node), "holdfast_node_idle").await > 0.5
    })
    .await;
}
