//! Ends in every shard the incarnations that shard 0 has declared down.

use raft_store::{Command, Incarnation, NodeId, ShardId};

use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;

/// Copies the `NodeDown` declarations of shard 0 to another shard that this node leads.
pub(crate) async fn copy_declarations(cluster: &Cluster, shard: ShardId) {
    let (Some(zero), Some(replica)) = (
        cluster.shards.shard(ShardId::ZERO),
        cluster.shards.shard(shard),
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
    propose_as_leader(cluster, shard, &commands).await;
}
