//! Follows the serving set: a node outside that set becomes unready, gives up its leaderships, and starts no
//! incarnation. `serving_set.rs` in the crate `liveness` decides.

use std::collections::BTreeSet;
use std::sync::Arc;

use liveness::{BrokenLink, POLL_INTERVAL, Replicas, Role, ServingSet};
use metrics::gauge;
use raft_store::NodeId;

use crate::base::node_list::listed;
use crate::base::ticks;
use crate::cluster::Cluster;
use crate::cluster::disk_speed::{disk_speed, is_stalled};
use crate::cluster::health::Check;
use crate::liveness::Monitor;
use crate::membership::drain::Stage;
use crate::metrics::BROKEN_LINKS;

/// Monitors the serving set and acts on it until the node stops.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    loop {
        tick.tick().await;
        let replicas = replicas(&monitor.cluster);
        let set = monitor
            .cluster
            .liveness
            .serving_set(role(&monitor), &replicas);
        let outside = replicas
            .members
            .iter()
            .copied()
            .filter(|node| set.is_outside(*node));
        monitor.cluster.shards.set_unfit_to_lead(outside.collect());
        let must_step_down = monitor.cluster.liveness.follow_serving_set(&set, &replicas);
        report(&monitor, &set);
        if must_step_down {
            monitor.cluster.shards.step_down().await;
        }
    }
}

/// Returns the reason why this node may not start an incarnation, or `None` if it may.
pub(super) fn why_partitioned(monitor: &Monitor) -> Option<String> {
    let set = monitor
        .cluster
        .liveness
        .serving_set(role(monitor), &replicas(&monitor.cluster));
    stall(&monitor.cluster).or_else(|| objection(&set, monitor.cluster.node))
}

/// Returns what the local replicas show about the cluster.
pub(super) fn replicas(cluster: &Cluster) -> Replicas {
    let members = cluster.members();
    let counted = BTreeSet::from([members.counted().collect()]);
    let uncounted = members.members.iter().filter(|(_, member)| !member.counts);
    let mut replicas = Replicas {
        members: members.members.keys().copied().collect(),
        uncounted: uncounted.map(|(node, _)| *node).collect(),
        live: cluster.live_nodes(),
        quorums: counted.clone(),
        led_quorums: counted,
        leaders: BTreeSet::new(),
    };
    for shard in cluster.shards.iter() {
        let voter_sets = cluster.shards.voter_sets(shard.id());
        if shard.is_leader() {
            replicas.led_quorums.extend(voter_sets.iter().cloned());
        }
        replicas.quorums.extend(voter_sets);
        replicas.leaders.extend(shard.leader());
    }
    replicas
}

fn role(monitor: &Monitor) -> Role {
    let members = monitor.cluster.members();
    let has_caught_up = monitor
        .cluster
        .dispatch
        .incarnation()
        .is_some_and(|local| local.is_ready() && !local.ended.is_cancelled());
    let stage = monitor.membership.drain.stage();
    Role {
        votes: monitor.cluster.shards.votes_everywhere(),
        serves: has_caught_up
            && stage == Stage::Serving
            && members.counted().any(|node| node == monitor.cluster.node),
        drained: stage == Stage::Drained,
        disk: disk_speed(&monitor.cluster),
    }
}

/// Updates the health checks and the gauge.
fn report(monitor: &Monitor, set: &ServingSet) {
    let broken_links =
        u8::try_from(monitor.cluster.liveness.broken_links().len()).unwrap_or(u8::MAX);
    gauge!(BROKEN_LINKS).set(f64::from(broken_links));
    match stall(&monitor.cluster) {
        Some(reason) => monitor.cluster.health.fail(Check::Fsync, &reason),
        None => monitor.cluster.health.pass(Check::Fsync),
    }
    match problem(&monitor.cluster, set) {
        Some(reason) => monitor.cluster.health.fail(Check::Reachability, &reason),
        None => monitor.cluster.health.pass(Check::Reachability),
    }
}

fn stall(cluster: &Cluster) -> Option<String> {
    is_stalled(cluster).then(|| "a Raft log write is stalled: check the disk".to_owned())
}

/// Returns the reason why clients should not be sent to this node, if any.
fn problem(cluster: &Cluster, set: &ServingSet) -> Option<String> {
    if cluster.liveness.is_outside(cluster.node) && !is_stalled(cluster) {
        return objection(set, cluster.node);
    }
    let leader = cluster.liveness.unreachable_leader()?;
    Some(format!(
        "cannot reach node {leader}, which leads a shard: writes to that shard cannot complete"
    ))
}

/// Returns the reason why `node` may not serve, or `None` if it may.
fn objection(set: &ServingSet, node: NodeId) -> Option<String> {
    let Some(chosen) = &set.chosen else {
        return Some("waiting for a quorum: no majority of nodes can reach each other".to_owned());
    };
    if chosen.contains(&node) {
        return None;
    }
    let separates = |link: &BrokenLink| {
        let ends = [NodeId(link.from), NodeId(link.to)];
        ends.contains(&node) && ends.iter().any(|end| chosen.contains(end))
    };
    let links: Vec<String> = set
        .broken_links()
        .filter(separates)
        .map(|link| link.to_string())
        .collect();
    Some(format!(
        "this node is partitioned from the serving majority ({}): {}; check DNS, firewalls, \
             the cluster port addresses, and that the cluster secret or CA is the same on all nodes",
        listed(chosen),
        if links.is_empty() {
            "the majority does not list this node as a voter".to_owned()
        } else {
            links.join(", ")
        }
    ))
}
