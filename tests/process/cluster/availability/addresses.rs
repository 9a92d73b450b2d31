//! Nodes that restart at another address, and name servers that respond slowly.

use testkit::cluster::READY_WITHIN;
use testkit::monitor::Nodes;
use testkit::monitor::availability::Topology;
use testkit::{Cluster, ClusterOptions, NodeId, wait_until};

use super::{expect_majority, expect_recovery, expect_steady, options, start};
use crate::harness::operator::{add, insist};

fn named() -> ClusterOptions {
    ClusterOptions {
        named: true,
        ..options()
    }
}

/// As `kubectl rollout restart` does it: each pod gets another IP address, and the others still
/// resolve its name to the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_rollout_does_not_wait_for_dns_and_disturbs_no_other_node() {
    let name = "a_rollout_does_not_wait_for_dns_and_disturbs_no_other_node";
    let (mut cluster, monitor) = start(name, named()).await;
    for node in [3, 2, 1] {
        if node == 1 {
            // The last node needs one valid record; the oldest one expires first.
            cluster.update_dns(3);
        }
        let since = monitor.now();
        cluster.terminate_and_wait(node).await;
        cluster.change_ip(node);
        cluster.restart(node);
        expect_steady(&monitor, since, &cluster.others(node)).await;
        monitor.wait_acknowledged(&[node]).await;
    }
    expect_recovery(&cluster, monitor, &[1, 2, 3]).await;
}

/// As `kubectl delete pod --force` does it to the pod with the lowest id.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_killed_leader_returns_at_an_ip_address_that_dns_does_not_know() {
    let name = "a_killed_leader_returns_at_an_ip_address_that_dns_does_not_know";
    let (mut cluster, monitor) = start(name, named()).await;
    let since = monitor.now();
    cluster.kill(1);
    cluster.change_ip(1);
    cluster.restart(1);
    let mut topology = Topology::new(&[1, 2, 3]);
    topology.failed.insert(1);
    expect_majority((&cluster, &monitor), since, &topology, &Nodes::from([1])).await;
    expect_recovery(&cluster, monitor, &[1, 2, 3]).await;
}

/// "Move a node" of docs/operations/members.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_moves_to_another_address_with_its_disk() {
    let name = "a_node_moves_to_another_address_with_its_disk";
    const MOVED: NodeId = 3;
    let (mut cluster, monitor) = start(name, options()).await;
    let since = monitor.now();
    let old = cluster.peer(MOVED);
    cluster.terminate_and_wait(MOVED).await;
    cluster.change_port(MOVED);
    insist(&cluster, 1, &add(&cluster, &[MOVED])).await;
    cluster.restart(MOVED);
    expect_steady(&monitor, since, &[1, 2]).await;
    monitor.wait_acknowledged(&[MOVED]).await;

    // The cluster remembers the move, although `cluster.peers` still has the old address.
    cluster.terminate_and_wait(2).await;
    cluster.configure(2, |text| text.replace(&cluster.peer(MOVED), &old));
    cluster.restart(2);
    expect_recovery(&cluster, monitor, &[1, 2, 3]).await;
}

/// Each lookup takes as long as with a dead first name server.
#[tokio::test]
async fn a_cluster_forms_with_slow_name_lookups_and_its_log_names_them() {
    let name = "a_cluster_forms_with_slow_name_lookups_and_its_log_names_them";
    let options = ClusterOptions {
        environment: &[("HOLDFAST_SHIM_LOOKUP_MS", "5000")],
        ..named()
    };
    let mut cluster = Cluster::start(name, options).await;

    // Without a cached address or a call from a peer, only the lookup can find the other nodes.
    cluster.kill_all();
    cluster.empty_disk(1);
    let logged = std::fs::read(cluster.log_file(1)).unwrap().len();
    cluster.restart(1);
    wait_until("the log names the lookup", READY_WITHIN, async || {
        let log = std::fs::read_to_string(cluster.log_file(1)).unwrap();
        let mut lines = log.split_at(logged).1.lines();
        lines.any(|line| line.contains("the name lookup of node-2.test timed out"))
    })
    .await;
}
