//! A healthy majority keeps serving, whatever the other nodes do.
//!
//! These tests check the cluster during the fault, with the default timeouts; see
//! [`testkit::monitor`]. They then repair the fault, and every node must serve again.

mod addresses;
mod changes;
mod duplicates;
mod fault;
mod firewalls;
mod latency;
mod resizing;

use std::time::Duration;

use testkit::monitor::availability::Topology;
use testkit::monitor::{Monitor, Nodes};
use testkit::{Cluster, ClusterOptions, NodeId, report};

use crate::harness::operator::balance_leaders;

/// Nodes 1 and 2 each lead a shard, and node 3 leads none.
fn options() -> ClusterOptions {
    ClusterOptions {
        shards: 2,
        proxied: true,
        ..crate::harness::scene::options()
    }
}

/// A cluster whose node 1 leads shard 0, with a probe on every node.
async fn start(name: &'static str, options: ClusterOptions) -> (Cluster, Monitor) {
    let cluster = Cluster::start(name, options).await;
    balance_leaders(&cluster).await;
    let monitor = Monitor::start(&cluster, "probe").await;
    (cluster, monitor)
}

/// One healthy majority serves from `since` on, and no node is ready without acknowledging.
async fn expect_majority(
    (cluster, monitor): (&Cluster, &Monitor),
    since: Duration,
    topology: &Topology,
    exempt: &Nodes,
) {
    let serving = monitor.judge_fault(since, topology, exempt).await;
    let serving = serving.unwrap_or_else(|violation| panic!("{violation}"));
    let pause = monitor.longest_pause(since, &(&serving - exempt));
    let text = format!("nodes {serving:?} served, with a longest pause of {pause:.1?}");
    report(&format!(
        "{:?} failed, {:?} blocked: {text}",
        topology.failed, topology.blocked
    ));
    cluster.history().note(text);
    if serving.is_empty() {
        return;
    }
    let recently = monitor.now() - Duration::from_secs(4);
    let acknowledging = &monitor.acknowledging_since(recently) | exempt;
    for node in topology.voters.difference(&acknowledging) {
        let is_ready = cluster.is_ready(*node).await;
        assert!(!is_ready, "node {node} is ready but acknowledges nothing");
    }
}

/// None of these nodes pauses or disconnects a client from `since` on.
async fn expect_steady(monitor: &Monitor, since: Duration, nodes: &[NodeId]) {
    let judged = monitor.judge_steady(since, nodes).await;
    judged.unwrap_or_else(|violation| panic!("{violation}"));
}

/// All members serve, `holdfast status` was never wrong, and no acknowledged message is lost.
async fn expect_recovery(cluster: &Cluster, monitor: Monitor, members: &[NodeId]) {
    monitor.wait_acknowledged(members).await;
    monitor.wait_healthy(members[0]).await;
    monitor.finish(cluster, members[members.len() - 1]).await;
}
