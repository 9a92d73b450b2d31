//! Firewall rules that block some connections between running nodes.

use std::fmt;

use testkit::cluster::Firewall;
use testkit::monitor::Nodes;
use testkit::monitor::availability::Topology;
use testkit::{ClusterOptions, NodeId, Random, scale};

use super::{expect_majority, expect_recovery, options, start};
use crate::harness::cases;
use crate::harness::operator::command;

/// From the node that opens a connection to the node that accepts it.
type Link = (NodeId, NodeId);

async fn survive(name: &'static str, nodes: u16, blocked: &[Link], firewall: Firewall) {
    let (mut cluster, monitor) = start(name, ClusterOptions { nodes, ..options() }).await;
    let mut topology = Topology::new(&cluster.ids());
    topology.blocked.extend(blocked);
    assert!(!topology.majorities().is_empty(), "nothing can serve");
    let since = monitor.now();
    for (from, to) in blocked {
        cluster.block(*from, *to, firewall);
    }
    expect_majority((&cluster, &monitor), since, &topology, &Nodes::new()).await;
    let ids = cluster.ids();
    let statuses = ids.iter().map(|node| command(&cluster, *node, "status"));
    for status in futures::future::join_all(statuses).await {
        assert!(!status.out.contains(": healthy"), "{}", status.out);
    }
    cluster.heal();
    expect_recovery(&cluster, monitor, &ids).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_others_serve_while_a_follower_accepts_no_connections() {
    let name = "the_others_serve_while_a_follower_accepts_no_connections";
    survive(name, 3, &[(1, 2), (3, 2)], Firewall::Drop).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_others_serve_while_the_leader_accepts_no_connections() {
    let name = "the_others_serve_while_the_leader_accepts_no_connections";
    survive(name, 3, &[(2, 1), (3, 1)], Firewall::Drop).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_others_serve_while_the_leader_gets_no_large_packets() {
    let name = "the_others_serve_while_the_leader_gets_no_large_packets";
    survive(name, 3, &[(2, 1), (3, 1)], Firewall::DropLarge).await;
}

struct Partition {
    name: String,
    blocked: Vec<Link>,
    firewall: Firewall,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.name, self.firewall)
    }
}

/// Every connection from a node of `from` to another node of `to`.
fn one_way(from: &[NodeId], to: &[NodeId]) -> Vec<Link> {
    let pairs = from.iter().flat_map(|a| to.iter().map(move |b| (*a, *b)));
    pairs.filter(|(a, b)| a != b).collect()
}

fn both_ways(one: &[NodeId], other: &[NodeId]) -> Vec<Link> {
    [one_way(one, other), one_way(other, one)].concat()
}

/// Blocks each link with a probability of one in four, such that a majority remains.
fn random_links(random: &mut Random) -> Vec<Link> {
    let all = [1, 2, 3, 4, 5];
    loop {
        let mut links = one_way(&all, &all);
        links.retain(|_| random.below(4) == 0);
        let mut topology = Topology::new(&all);
        topology.blocked.extend(&links);
        if !links.is_empty() && !topology.majorities().is_empty() {
            return links;
        }
    }
}

/// Node 1 leads shard 0 and node 2 leads shard 1.
fn partitions() -> Vec<Partition> {
    let all = [1, 2, 3, 4, 5];
    let fixed = [
        ("bridge", both_ways(&[1, 2], &[4, 5])),
        ("leader-reaches-one", both_ways(&[1], &[2, 3, 4])),
        ("leader-reaches-two", both_ways(&[1], &[2, 3])),
        ("leaders-inbound", one_way(&all, &[1, 2])),
        ("leaders-outbound", one_way(&[1, 2], &all)),
        ("two-separate-links", vec![(1, 2), (4, 3)]),
        ("chain-of-links", vec![(1, 2), (2, 3), (3, 4), (4, 5)]),
        (
            "one-inbound-one-outbound",
            [one_way(&all, &[1]), one_way(&[3], &all)].concat(),
        ),
        (
            "leaders-at-the-edges",
            [both_ways(&[1], &[2, 4, 5]), both_ways(&[2], &[3, 5])].concat(),
        ),
    ];
    let mut random = Random::from_environment();
    let drawn = (0..scale()).map(|n| (format!("random-{n}"), random_links(&mut random)));
    let fixed = fixed.map(|(name, blocked)| (name.to_owned(), blocked));
    let each = |(name, blocked): (String, Vec<Link>)| {
        [Firewall::Drop, Firewall::Reject].map(|firewall| Partition {
            name: name.clone(),
            blocked: blocked.clone(),
            firewall,
        })
    };
    fixed.into_iter().chain(drawn).flat_map(each).collect()
}

#[test]
fn a_majority_of_five_serves_in_a_partial_partition() {
    let name = "a_majority_of_five_serves_in_a_partial_partition";
    cases::run(partitions(), 1, async |case: Partition| {
        survive(name, 5, &case.blocked, case.firewall).await;
    });
}
