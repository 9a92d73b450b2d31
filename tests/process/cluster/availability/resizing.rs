//! Changes that begin or end with a single node.

use testkit::monitor::{Event, Monitor};
use testkit::{Cluster, ClusterOptions, NodeId};

use super::{expect_recovery, expect_steady, options, start};
use crate::harness::operator::{add, balance_leaders, insist, remove, wait_members};

async fn shrink_to_one(name: &'static str, nodes: u16) {
    let (mut cluster, monitor) = start(name, ClusterOptions { nodes, ..options() }).await;
    let leaving = cluster.others(1);
    for node in &leaving {
        monitor.record(*node, Event::Left);
    }
    let since = monitor.now();
    insist(&cluster, 1, &remove(&leaving)).await;
    expect_steady(&monitor, since, &[1]).await;
    wait_members(&cluster, 1, &[1]).await;

    cluster.kill_all();
    cluster.restart(1);
    expect_recovery(&cluster, monitor, &[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_node_serves_while_the_other_two_are_removed() {
    shrink_to_one("one_node_serves_while_the_other_two_are_removed", 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_node_serves_while_the_only_other_one_is_removed() {
    shrink_to_one("one_node_serves_while_the_only_other_one_is_removed", 2).await;
}

/// Starts the founders. A single one is restarted with all nodes in `cluster.peers`, as "From one
/// node to three" of docs/operations/members.md requires.
pub(super) async fn start_growing(
    name: &'static str,
    options: ClusterOptions,
) -> (Cluster, Monitor) {
    let mut cluster = Cluster::start(name, options).await;
    if cluster.running() == [1] {
        cluster.terminate_and_wait(1).await;
        cluster.list_peers(1, &cluster.ids());
        cluster.restart(1);
        cluster.wait_ready().await;
    }
    balance_leaders(&cluster).await;
    let monitor = Monitor::start(&cluster, "probe").await;
    (cluster, monitor)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_node_serves_when_the_first_of_two_joiners_loses_its_disk() {
    let name = "a_single_node_serves_when_the_first_of_two_joiners_loses_its_disk";
    const EARLY: NodeId = 2;
    let growing = ClusterOptions {
        founders: 1,
        ..options()
    };
    let (mut cluster, monitor) = start_growing(name, growing).await;
    let since = monitor.now();
    insist(&cluster, 1, &add(&cluster, &[2, 3])).await;
    cluster.restart(EARLY);
    // Long enough for the early node to get whatever it can get without the other one.
    expect_steady(&monitor, since, &[1]).await;

    let since = monitor.now();
    cluster.kill(EARLY);
    cluster.empty_disk(EARLY);
    expect_steady(&monitor, since, &[1]).await;

    cluster.restart_all().await;
    wait_members(&cluster, 1, &[1, 2, 3]).await;
    expect_recovery(&cluster, monitor, &[1, 2, 3]).await;
}
