//! Nodes with slow links: they lead only if they must, and a majority may depend on them.

use std::time::Duration;

use codec::{Packet, ProtocolVersion, Qos};
use testkit::cluster::READY_WITHIN;
use testkit::proxy::Mode;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, NodeId, client_id_in_shard, let_pass,
    wait_until,
};
use tokio::time::Instant;

use super::options;
use crate::harness::exchange::Sent;
use crate::harness::operator::{balance_leaders, command, insist};
use crate::harness::scene::publisher;

/// Longer than a leader waits before it suspends its heartbeats, or transfers its shard to the
/// preferred leader.
const OBSERVED_FOR: Duration = Duration::from_secs(6);
/// What a leader logs when it suspends its heartbeats.
const SUSPENDED: &str = "allowing another node to lead";
const RELOADED: &str = "configuration reloaded";
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

fn whole_log(cluster: &Cluster, node: NodeId) -> String {
    std::fs::read_to_string(cluster.log_file(node)).unwrap()
}

/// Adds this round trip between a node and each other one.
fn slow_down(cluster: &mut Cluster, node: NodeId, round_trip_ms: u64) {
    let delay = Mode::Delay(Duration::from_millis(round_trip_ms / 2));
    for other in cluster.others(node) {
        cluster.set_mode(node, other, delay);
        cluster.set_mode(other, node, delay);
    }
}

async fn wait_for_leader(cluster: &Cluster, is_wanted: impl Fn(NodeId) -> bool) {
    wait_until("the wanted node leads shard 0", READY_WITHIN, async || {
        is_wanted(cluster.leaders().await[&0])
    })
    .await;
}

/// Writes to shard 0 through a node for a while, during which its leader must not change.
async fn expect_stable_leader(cluster: &Cluster, through: NodeId) {
    let term = async || {
        cluster
            .metric(through, "holdfast_raft_term", ("shard", "0"))
            .await
    };
    let id = client_id_in_shard("writer", 0, cluster.shards());
    let options = ConnectOptions::persistent(id, ProtocolVersion::V5);
    let address = [cluster.mqtt(through)];
    let mut client = Client::connect_any(&address, &options, cluster.history()).await;
    client.subscribe("t", Qos::AtLeastOnce).await;
    // The gauge is refreshed once per second.
    let_pass(Duration::from_secs(2)).await;
    let (began, before) = (Instant::now(), term().await);
    while began.elapsed() < OBSERVED_FOR {
        client.disconnect().await;
        let_pass(WRITE_INTERVAL).await;
        client = Client::connect_any(&address, &options, cluster.history()).await;
    }
    assert!(term().await <= before, "another leader was elected");
}

/// Slows down the preferred leader of shard 0 while the cluster is idle.
async fn replace_slow_leader(name: &'static str, round_trip_ms: u64) {
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    slow_down(&mut cluster, 1, round_trip_ms);
    wait_for_leader(&cluster, |leader| leader != 1).await;
    expect_stable_leader(&cluster, 2).await;
    cluster.heal();
    cluster.wait_ready().await;
    // After repeated lapses of its lease, the node avoids leading for a minute.
    wait_until("node 1 leads again", 2 * READY_WITHIN, async || {
        cluster.leaders().await[&0] == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_distant_leader_hands_over_until_it_is_close_again() {
    replace_slow_leader("a_distant_leader_hands_over_until_it_is_close_again", 80).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_whose_round_trip_exceeds_the_lease_is_replaced() {
    let name = "a_leader_whose_round_trip_exceeds_the_lease_is_replaced";
    replace_slow_leader(name, 1_200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_majority_that_needs_a_slow_node_elects_a_leader_and_serves() {
    let name = "a_majority_that_needs_a_slow_node_elects_a_leader_and_serves";
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    slow_down(&mut cluster, 3, 280);
    wait_until("the slow link is reported", READY_WITHIN, async || {
        command(&cluster, 1, "alerts")
            .await
            .out
            .contains("link_slow")
    })
    .await;
    cluster.kill(1);
    wait_for_leader(&cluster, |leader| leader != 1).await;
    for node in [2, 3] {
        let options = ConnectOptions::persistent(format!("client-{node}"), ProtocolVersion::V5);
        let mut client =
            Client::connect_any(&[cluster.mqtt(node)], &options, cluster.history()).await;
        client.subscribe("t", Qos::AtLeastOnce).await;
        assert!(!client.publish_qos1(1, "other", "m").await.is_error());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_node_may_be_stopped_while_another_is_too_slow() {
    let name = "no_node_may_be_stopped_while_another_is_too_slow";
    let mut cluster = Cluster::start(name, options()).await;
    let shows = async |cluster: &Cluster, text: &str| {
        wait_until(
            &format!("status shows {text:?}"),
            READY_WITHIN,
            async || command(cluster, 2, "status").await.out.contains(text),
        )
        .await;
    };
    shows(&cluster, "1 node can fail").await;
    for round_trip_ms in [420, 900] {
        slow_down(&mut cluster, 3, round_trip_ms);
        shows(&cluster, "no node can fail; do not stop node 1 or 2").await;
        shows(&cluster, "degraded").await;
        assert_ne!(command(&cluster, 2, "drain --check").await.code, 0);
    }
    cluster.heal();
    shows(&cluster, "1 node can fail").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_abandoned_connect_that_commits_late_leaves_the_session_alone() {
    let name = "an_abandoned_connect_that_commits_late_leaves_the_session_alone";
    let mut cluster = Cluster::start(
        name,
        ClusterOptions {
            shards: 1,
            ..options()
        },
    )
    .await;
    balance_leaders(&cluster).await;
    publisher(&cluster, 3, "before", ProtocolVersion::V5).await;
    cluster.set_mode(3, 1, Mode::Stall);
    let attempt = publisher(&cluster, 3, "device", ProtocolVersion::V5);
    assert!(
        tokio::time::timeout(Duration::from_millis(800), attempt)
            .await
            .is_err()
    );
    let session = ConnectOptions::persistent("device", ProtocolVersion::V5);
    let mut device = Client::connect_any(&[cluster.mqtt(1)], &session, cluster.history()).await;
    cluster.heal();
    // The commands of a node are applied in order.
    let mut source = publisher(&cluster, 3, "source", ProtocolVersion::V5).await;
    device.subscribe("t", Qos::AtLeastOnce).await;
    source.publish_qos1(1, "t", "m").await;
    assert_eq!(device.take_message().await.payload, "m");
}

/// Counts bytes instead of round trips: each probe carries eight entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_new_leader_does_not_search_the_whole_log_of_a_follower() {
    let name = "a_new_leader_does_not_search_the_whole_log_of_a_follower";
    let mut cluster = Cluster::start(
        name,
        ClusterOptions {
            shards: 1,
            ..options()
        },
    )
    .await;
    balance_leaders(&cluster).await;
    let session = ConnectOptions::persistent("offline", ProtocolVersion::V5);
    let mut offline = Client::connect_any(&[cluster.mqtt(1)], &session, cluster.history()).await;
    offline.subscribe("t", Qos::AtLeastOnce).await;
    offline.disconnect().await;
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    let payload = "x".repeat(60_000);
    for _ in 0..800 {
        source.publish_qos1(1, "t", &payload).await;
    }
    // A node responds once it has applied the command itself.
    let other = ConnectOptions::persistent("other", ProtocolVersion::V5);
    Client::connect_any(&[cluster.mqtt(3)], &other, cluster.history()).await;
    let before = cluster.carried(2, 3);
    insist(&cluster, 1, "leader transfer --shard 0 --to 2").await;
    Client::connect_any(&[cluster.mqtt(3)], &other, cluster.history()).await;
    let sent = cluster.carried(2, 3) - before;
    assert!(sent < 2_500_000, "{sent} bytes");
}

#[tokio::test]
async fn the_leader_that_an_operator_chose_keeps_its_shard() {
    let name = "the_leader_that_an_operator_chose_keeps_its_shard";
    let cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    insist(&cluster, 1, "leader transfer --shard 0 --to 3").await;
    expect_stable_leader(&cluster, 2).await;
    assert_eq!(cluster.leaders().await[&0], 3);
    balance_leaders(&cluster).await;
}

#[tokio::test]
async fn a_node_that_pauses_repeatedly_stays_unready_and_stops_leading() {
    let name = "a_node_that_pauses_repeatedly_stays_unready_and_stops_leading";
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    for _ in 0..3 {
        cluster.wait_ready().await;
        cluster.suspend(1).await;
        let_pass(Duration::from_millis(400)).await;
        cluster.wake(1);
        let_pass(Duration::from_secs(1)).await;
    }
    let (_, reasons) = cluster.get(1, "/readyz").await.unwrap();
    assert!(reasons.contains("repeatedly"), "{reasons}");
    wait_for_leader(&cluster, |leader| leader != 1).await;
    cluster.wait_ready().await;
    assert_ne!(cluster.leaders().await[&0], 1);
}

#[tokio::test]
async fn a_leader_that_has_paused_leads_again_only_after_it_has_been_steady() {
    let name = "a_leader_that_has_paused_leads_again_only_after_it_has_been_steady";
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    cluster.suspend(1).await;
    let_pass(Duration::from_millis(1_500)).await;
    wait_for_leader(&cluster, |leader| leader != 1).await;
    let woken = Instant::now();
    cluster.wake(1);
    cluster.wait_ready().await;
    wait_for_leader(&cluster, |leader| leader != 1).await;
    wait_for_leader(&cluster, |leader| leader == 1).await;
    assert!(
        woken.elapsed() >= Duration::from_secs(20),
        "{:?}",
        woken.elapsed()
    );
}

#[tokio::test]
async fn a_node_with_a_longer_lease_acknowledges_nothing_that_a_subscriber_misses() {
    let name = "a_node_with_a_longer_lease_acknowledges_nothing_that_a_subscriber_misses";
    let mut cluster = Cluster::start(name, options()).await;
    cluster.terminate_and_wait(3).await;
    let longer = "[cluster]\nlease = \"5s\"\nnode_down_after = \"10s\"";
    cluster.configure(3, |text| text.replacen("[cluster]", longer, 1));
    cluster.restart_all().await;
    balance_leaders(&cluster).await;
    let status = command(&cluster, 1, "status").await.out;
    assert!(
        status.contains("cluster.lease is 1s on nodes 1, 2; 5s on node 3"),
        "{status}"
    );

    let mut source = publisher(&cluster, 3, "source", ProtocolVersion::V5).await;
    let mut subscriber = publisher(&cluster, 1, "subscriber", ProtocolVersion::V5).await;
    for other in [1, 2] {
        cluster.stall(3, other);
        cluster.stall(other, 3);
    }
    subscriber.subscribe("t", Qos::AtLeastOnce).await;
    source
        .send(&Sent::new("t", "m", Qos::AtLeastOnce).packet(1, false))
        .await;
    let received = source.expect_closed(READY_WITHIN).await;
    assert!(
        !received
            .iter()
            .any(|packet| matches!(packet, Packet::Puback(_))),
        "{received:?}"
    );
}

#[tokio::test]
async fn a_node_without_a_quorum_reports_no_leader_and_stops_promptly() {
    let name = "a_node_without_a_quorum_reports_no_leader_and_stops_promptly";
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    let options = ConnectOptions::persistent("client", ProtocolVersion::V5);
    let _client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
    cluster.kill(2);
    cluster.kill(3);
    wait_until("the shard has no leader", READY_WITHIN, async || {
        cluster
            .reported(1, "holdfast_raft_has_leader", ("shard", "0"))
            .await
            == Some(0.0)
    })
    .await;
    wait_until("the status reports it", READY_WITHIN, async || {
        let status = command(&cluster, 1, "status").await;
        status.out.contains("no quorum on node 1")
    })
    .await;
    for list in ["users list", "rules list"] {
        assert_eq!(command(&cluster, 1, list).await.code, 4, "{list}");
    }
    cluster.terminate_and_wait(1).await;
    assert!(!whole_log(&cluster, 1).contains("drain_timeout expired"));
}

#[tokio::test]
async fn a_follower_reports_no_leader_if_only_a_minority_remains() {
    let name = "a_follower_reports_no_leader_if_only_a_minority_remains";
    let mut cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 5,
            ..options()
        },
    )
    .await;
    balance_leaders(&cluster).await;
    for node in [3, 4, 5] {
        cluster.kill(node);
    }
    for node in [1, 2] {
        wait_until("the shard has no leader", READY_WITHIN, async || {
            cluster
                .reported(node, "holdfast_raft_has_leader", ("shard", "0"))
                .await
                == Some(0.0)
        })
        .await;
    }
}

#[tokio::test]
async fn a_secret_that_only_some_nodes_have_is_reported_before_a_restart() {
    let name = "a_secret_that_only_some_nodes_have_is_reported_before_a_restart";
    let directory = tempfile::tempdir().unwrap();
    let secret = |node: NodeId| directory.path().join(format!("secret-{node}"));
    let mut cluster = Cluster::start(name, options()).await;
    cluster.kill_all();
    for node in cluster.ids() {
        std::fs::write(secret(node), "0".repeat(32)).unwrap();
        let section = format!("[cluster]\nsecret_file = \"{}\"", secret(node).display());
        cluster.configure(node, |text| text.replacen("[cluster]", &section, 1));
    }
    cluster.restart_all().await;
    balance_leaders(&cluster).await;
    wait_until("all nodes are connected", READY_WITHIN, async || {
        let mut is_connected = true;
        for node in cluster.ids() {
            let status = command(&cluster, node, "status").await.out;
            is_connected &= status.contains("1 node can fail");
        }
        is_connected
    })
    .await;
    // A node accepts its previous secret for minutes, so the change is made twice.
    for (changes, digit) in [(1, "1"), (2, "2")] {
        for node in [1, 2] {
            let before = whole_log(&cluster, node).matches(RELOADED).count();
            std::fs::write(secret(node), digit.repeat(32)).unwrap();
            cluster.hang_up(node);
            wait_until(
                &format!("change {changes} is loaded"),
                READY_WITHIN,
                async || whole_log(&cluster, node).matches(RELOADED).count() > before,
            )
            .await;
        }
    }
    wait_until("status reports the risk", READY_WITHIN, async || {
        let status = command(&cluster, 1, "status").await.out;
        status.contains("degraded") && status.contains("check the cluster secret or CA")
    })
    .await;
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
