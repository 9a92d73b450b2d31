//! A node is declared down immediately when its process is dead, but not merely because a peer
//! cannot reach it.

use std::net::SocketAddr;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::proxy::{Link, Proxy};
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, NodeId, Receiver, let_pass, timing, wait_until,
};

use crate::harness::exchange::Sent;
use crate::harness::scene::options;

const IN_TIME: Duration = Duration::from_secs(30);
/// Much longer than it takes to notice a dead process, much less than `node_down_after`.
const CUT: Duration = Duration::from_secs(2);
/// The target for the time from a kill to the wills of the node's clients.
const WILL_TARGET: Duration = Duration::from_secs(4);

/// How one node reaches another one: through a firewall of its own.
struct Firewall {
    proxy: Proxy,
    link: Link,
}

impl Firewall {
    /// Tells `from` that `to` is behind a proxy. Both must be stopped or be restarted after it.
    fn between(cluster: &Cluster, from: NodeId, to: NodeId) -> Self {
        let mut firewall = None;
        cluster.reconfigure(from, |text| {
            let peer = format!("\"{to}@");
            let (_, rest) = text.split_once(&peer).expect("it lists its peers");
            let (address, _) = rest.split_once('"').expect("it is quoted");
            let target: SocketAddr = address.parse().expect("an address");
            let link = Link::default();
            let proxy = Proxy::start(target, &link);
            let changed = text.replace(
                &format!("{peer}{address}\""),
                &format!("{peer}{}\"", proxy.address()),
            );
            firewall = Some(Self { proxy, link });
            changed
        });
        firewall.expect("it was made")
    }

    /// As a rule with REJECT: open connections end, and new ones are refused.
    fn reject(&self, rejects: bool) {
        self.proxy.listen(!rejects);
        if rejects {
            self.link.cut();
        }
    }
}

/// Shorter than a connection lasts without an answer.
const PAUSE: Duration = Duration::from_millis(1_500);

/// What its peers asked meanwhile, and have given up since, is no reason to break their
/// connections.
#[tokio::test]
async fn a_node_that_stood_still_finds_its_connections_as_they_were() {
    let name = "a_node_that_stood_still_finds_its_connections_as_they_were";
    let options = ClusterOptions {
        // Each leader asks for each of its shards.
        shards: 12,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    cluster.suspend(3).await;
    let_pass(PAUSE).await;
    cluster.wake(3);
    cluster.wait_ready().await;
    let log = std::fs::read_to_string(cluster.log_file(3)).expect("it has a log");
    let broken: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("recv_reset"))
        .collect();
    assert_eq!(broken, [""; 0]);
}

#[tokio::test]
async fn a_firewall_between_two_nodes_ends_nothing_and_a_dead_process_is_noticed_at_once() {
    let name = "a_firewall_between_two_nodes_ends_nothing_and_a_dead_process_is_noticed_at_once";
    let options = ClusterOptions {
        shards: 1,
        // Longer than the test waits, so that silence alone cannot explain the will.
        cluster: "node_down_after = \"10m\"".to_owned(),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let firewalls = [
        Firewall::between(&cluster, 1, 3),
        Firewall::between(&cluster, 3, 1),
    ];
    for id in [3, 1] {
        cluster.terminate_and_wait(id).await;
        cluster.restart_all().await;
    }
    // It judges the others.
    wait_until("node 1 leads", IN_TIME, async || {
        cluster.leaders().await[&0] == 1
    })
    .await;

    let filter = [("down", Qos::AtLeastOnce)];
    let watcher = ConnectOptions::transient("down-watcher", ProtocolVersion::V5);
    let watcher = Receiver::start(watcher, vec![cluster.mqtt(2)], &filter, cluster.history()).await;
    let will = Sent::new("down", "gone", Qos::AtLeastOnce).will(0);
    let client = ConnectOptions::transient("down-client", ProtocolVersion::V5).will(will);
    let mut client = Client::connect_any(&[cluster.mqtt(3)], &client, cluster.history()).await;

    cluster.history().note("nodes 1 and 3 refuse each other");
    firewalls.iter().for_each(|firewall| firewall.reject(true));
    let_pass(CUT).await;
    firewalls.iter().for_each(|firewall| firewall.reject(false));
    cluster.history().note("they no longer do");
    assert!(client.ping_barrier().await.is_empty());
    assert!(watcher.log().messages.is_empty(), "the will is out");

    let killed = cluster.kill(3);
    firewalls[0].reject(true);
    watcher.wait_for("gone", IN_TIME).await;
    timing::record(
        "will after a kill of its node",
        killed.elapsed(),
        WILL_TARGET,
    );
}

/// Longer than `node_down_after`.
const ISOLATION: Duration = Duration::from_millis(7_000);

#[tokio::test]
async fn a_leader_that_was_isolated_declares_no_healthy_node_down() {
    let name = "a_leader_that_was_isolated_declares_no_healthy_node_down";
    let options = ClusterOptions {
        shards: 1,
        proxied: true,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    let leader = cluster.leaders().await[&0];
    let mut clients = Vec::new();
    for other in cluster.others(leader) {
        let client = ConnectOptions::transient(format!("on-{other}"), ProtocolVersion::V5);
        clients.push(Client::connect_any(&[cluster.mqtt(other)], &client, cluster.history()).await);
    }
    for other in cluster.others(leader) {
        cluster.stall(leader, other);
        cluster.stall(other, leader);
    }
    let_pass(ISOLATION).await;
    cluster.heal();
    cluster.wait_ready().await;
    for client in &mut clients {
        assert!(client.ping_barrier().await.is_empty());
    }
    let log = std::fs::read_to_string(cluster.log_file(leader)).expect("it has a log");
    assert!(!log.contains("declaring node down"), "{log}");
}
