//! Failure detection: declares incarnations of other nodes down, and propagates that to all shards.
//!
//! Only the leader of shard 0 declares an incarnation down; the leaders of the other shards copy
//! the declaration. `NodeDown` names one incarnation and never affects a later one.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft_store::{Command, Incarnation, NodeId, ShardId};
use tokio::time::timeout;
use tonic::Status;

use crate::base::proto::RefusesRequest;
use crate::cluster::broker::Broker;
use crate::cluster::leader_duties::propose_as_leader;
use crate::cluster::peers::another_cluster;

/// How long a peer's report that it is draining stays valid, beyond `cluster.node_down_after`.
const DRAIN_REPORT_GRACE: Duration = Duration::from_secs(10);
/// Timeout of a probe for a refused connection.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for another node to run the same probe. It allows for connecting to that node first.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Declares peers down that have been silent for `cluster.node_down_after`, or whose host refuses
/// connections from both this node and another one. `waited` is the time since the last check.
///
/// Silence counts only while this node reaches a majority. Otherwise the fault may be its own, and
/// the declaration would be committed when its links resume.
pub(crate) async fn declare_silent_nodes_down(broker: &Broker, waited: Duration) {
    let is_reached = |node: NodeId| node == broker.node || broker.reachability.reaches(node);
    if !is_majority(&broker.shards.voter_sets(ShardId::ZERO), is_reached) {
        return;
    }
    let live = broker.live_nodes();
    for peer in broker.peers() {
        let Some(incarnation) = live.get(&peer).copied() else {
            continue;
        };
        let silent = broker.heard.tick(peer, waited);
        let dead = silent >= broker.config.cluster.node_down_after
            || (silent >= broker.beat() * 3 / 2
                && broker.shards.dialer().is_refused(peer, PROBE_TIMEOUT).await
                && has_witness(broker, peer).await);
        if dead {
            declare_down(broker, peer, incarnation, "silent").await;
        }
    }
}

/// Returns whether the nodes that `includes` selects are a majority in every set of voters.
fn is_majority(voter_sets: &[BTreeSet<NodeId>], includes: impl Fn(NodeId) -> bool) -> bool {
    let included = |voters: &BTreeSet<NodeId>| voters.iter().filter(|it| includes(**it)).count();
    (voter_sets.iter()).all(|voters| 2 * included(voters) > voters.len())
}

/// Declares nodes down that are partitioned from the majority (`partitions.rs`).
pub(crate) async fn declare_partitioned_nodes_down(broker: &Broker) {
    for (node, incarnation) in broker.partitioned_incarnations() {
        declare_down(broker, node, incarnation, "partitioned from the majority").await;
    }
}

async fn declare_down(broker: &Broker, node: NodeId, incarnation: Incarnation, why: &str) {
    // Log only once: a proposal that fails is retried on every tick.
    if broker.reports.is_first_declaration(node, incarnation) {
        let report_age_max = broker.config.cluster.node_down_after + DRAIN_REPORT_GRACE;
        if broker.reports.draining(report_age_max).contains(&node) {
            tracing::info!(peer = %node, %incarnation, "peer stopped after draining");
        } else {
            tracing::warn!(peer = %node, %incarnation, why, "declaring node down");
        }
    }
    let command = [Command::NodeDown { node, incarnation }];
    propose_as_leader(broker, ShardId::ZERO, &command).await;
}

/// Returns whether another node also finds the peer's port closed. If only this node is refused,
/// the cause may be a firewall between the two.
async fn has_witness(broker: &Broker, peer: NodeId) -> bool {
    let live = broker.live_nodes();
    let others = broker.visibility.clients(broker).into_iter();
    let others = others.filter(|(node, _)| *node != peer && live.contains_key(node));
    let probes: FuturesUnordered<_> = others
        .map(|(_, mut client)| {
            let request = RefusesRequest {
                cluster: broker.config.cluster.name.clone(),
                node: u32::from(peer.0),
            };
            async move {
                match timeout(WITNESS_TIMEOUT, client.refuses(request)).await {
                    Ok(Ok(reply)) => reply.into_inner().refuses,
                    Ok(Err(_)) | Err(_) => false,
                }
            }
        })
        .collect();
    probes.any(std::future::ready).await
}

/// Probes, on behalf of another node, whether a peer's host refuses connections.
pub(crate) async fn probe_as_witness(
    broker: &Broker,
    request: &RefusesRequest,
) -> Result<bool, Status> {
    if request.cluster != broker.config.cluster.name {
        return Err(another_cluster("a node", &request.cluster));
    }
    let node = u16::try_from(request.node).ok().map(NodeId);
    let node = node.filter(|node| broker.is_member(*node));
    let node = node.ok_or_else(|| Status::invalid_argument("unknown node ID"))?;
    Ok(broker.shards.dialer().is_refused(node, PROBE_TIMEOUT).await)
}

/// Copies the `NodeDown` declarations of shard 0 to another shard that this node leads.
pub(crate) async fn copy_declarations(broker: &Broker, shard: ShardId) {
    let (Some(zero), Some(replica)) = (
        broker.shards.shard(ShardId::ZERO),
        broker.shards.shard(shard),
    ) else {
        return;
    };
    if shard == ShardId::ZERO {
        return;
    }
    let declared = zero.overview().incarnations.clone();
    let known = replica.overview().incarnations.clone();
    let is_new = |node: NodeId, incarnation: Incarnation| {
        !known.iter().any(|(known_node, newest, down)| {
            *known_node == node && (*newest > incarnation || (*newest == incarnation && *down))
        })
    };
    let commands: Vec<Command> = declared
        .into_iter()
        .filter(|(node, incarnation, down)| *down && is_new(*node, *incarnation))
        .map(|(node, incarnation, _)| Command::NodeDown { node, incarnation })
        .collect();
    propose_as_leader(broker, shard, &commands).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_needed_in_both_sets_while_the_voters_change() {
        let sets = [[1, 2, 3], [3, 4, 5]].map(|ids| BTreeSet::from(ids.map(NodeId)));
        let of = |sets, ids: &[u16]| is_majority(sets, |node| ids.contains(&node.0));
        assert!(of(&sets[..1], &[1, 2]));
        assert!(!of(&sets[..1], &[1, 4]));
        assert!(!of(&sets, &[1, 2, 3]));
        assert!(of(&sets, &[1, 3, 4]));
    }
}
