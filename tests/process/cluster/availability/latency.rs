//! A leader with slow links: its followers hear it, but their responses arrive too late.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::proxy::Mode;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, NodeId, client_id_in_shard, let_pass,
    wait_until,
};
use tokio::time::Instant;

use super::options;
use crate::harness::operator::{balance_leaders, insist};

/// Longer than a leader waits before it suspends its heartbeats, or transfers its shard to the
/// preferred leader.
const OBSERVED_FOR: Duration = Duration::from_secs(6);
/// What a leader logs when it suspends its heartbeats.
const SUSPENDED: &str = "allowing another node to lead";
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

fn whole_log(cluster: &Cluster, node: NodeId) -> String {
    std::fs::read_to_string(cluster.log_file(node)).unwrap()
}

/// Counts the transfers to node 1 that the leader balancer has started.
fn transfers_to_node_1(cluster: &Cluster) -> usize {
    let log = whole_log(cluster, 2) + &whole_log(cluster, 3);
    let transfers = log.lines().filter(|line| {
        line.contains("transferring leadership to the preferred node")
            && line.contains(r#""to":"1""#)
    });
    transfers.count()
}

/// Waits until the leader balancer, after `transfers` earlier ones, has returned shard 0 to node 1.
async fn wait_for_transfer(cluster: &Cluster, transfers: usize) {
    wait_until("node 1 leads shard 0 again", READY_WITHIN, async || {
        transfers_to_node_1(cluster) > transfers && cluster.leaders().await[&0] == 1
    })
    .await;
}

/// Delays all traffic to node 1, the leader of shard 0, while the cluster is idle.
async fn survive(name: &'static str, delay: Duration) {
    let mut cluster = Cluster::start(name, options()).await;
    // Whichever node leads next must remember node 1 as a follower that responded in time.
    for other in [2, 3] {
        balance_leaders(&cluster).await;
        let transfers = transfers_to_node_1(&cluster);
        insist(
            &cluster,
            1,
            &format!("leader transfer --shard 0 --to {other}"),
        )
        .await;
        wait_for_transfer(&cluster, transfers).await;
    }
    for other in [2, 3] {
        cluster.set_mode(other, 1, Mode::Delay(delay));
    }
    wait_until("other nodes lead all shards", READY_WITHIN, async || {
        cluster.leaders().await.values().all(|leader| *leader != 1)
    })
    .await;
    assert!(whole_log(&cluster, 1).contains(SUSPENDED));

    // Node 1 acknowledges these entries, but must not get its shard back.
    let transfers = transfers_to_node_1(&cluster);
    let id = client_id_in_shard("writer", 0, cluster.shards());
    let options = ConnectOptions::persistent(id, ProtocolVersion::V5);
    let mut client = Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
    client.subscribe("t", Qos::AtLeastOnce).await;
    let began = Instant::now();
    while began.elapsed() < OBSERVED_FOR {
        client.disconnect().await;
        let_pass(WRITE_INTERVAL).await;
        client = Client::connect_any(&[cluster.mqtt(2)], &options, cluster.history()).await;
    }
    assert_eq!(transfers_to_node_1(&cluster), transfers);

    cluster.heal();
    cluster.wait_ready().await;
    wait_for_transfer(&cluster, transfers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_round_trip_exceeds_the_heartbeat_is_replaced() {
    let name = "a_leader_whose_round_trip_exceeds_the_heartbeat_is_replaced";
    survive(name, Duration::from_millis(300)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_round_trip_exceeds_the_lease_is_replaced() {
    let name = "a_leader_whose_round_trip_exceeds_the_lease_is_replaced";
    survive(name, Duration::from_millis(1200)).await;
}

/// A follower that returns with a shorter log cannot be elected, and needs the leader's heartbeats.
#[tokio::test]
async fn a_leader_whose_followers_are_down_keeps_sending_heartbeats() {
    let name = "a_leader_whose_followers_are_down_keeps_sending_heartbeats";
    let proxied = false;
    let mut cluster = Cluster::start(
        name,
        ClusterOptions {
            proxied,
            ..options()
        },
    )
    .await;
    balance_leaders(&cluster).await;
    let before = whole_log(&cluster, 1).matches(SUSPENDED).count();
    cluster.kill(2);
    cluster.kill(3);
    let_pass(OBSERVED_FOR).await;
    assert_eq!(whole_log(&cluster, 1).matches(SUSPENDED).count(), before);
    cluster.restart(2);
    cluster.wait_ready().await;
}
