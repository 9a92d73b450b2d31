//! Checks and parses the requests of peers.

use codec::TopicFilter;
use raft_store::{Incarnation, NodeId, ShardId, refuse_peer};
use tonic::Status;

use crate::cluster::Cluster;
use crate::delivery::routes::Announcements;

/// Returns the caller's node ID if it is a member of this cluster.
pub(crate) fn member(cluster: &Cluster, name: &str, from: u32) -> Result<NodeId, Status> {
    if name != cluster.config.cluster.name {
        return Err(another_cluster(&format!("node {from}"), name));
    }
    let node = u16::try_from(from).map(NodeId).ok();
    node.filter(|node| cluster.is_member(*node)).ok_or_else(|| {
        refuse_peer(&format!("node {from}"), "node", "not a member");
        Status::permission_denied("not a member")
    })
}

/// Returns whether an incarnation is known to have ended.
pub(crate) fn is_over(cluster: &Cluster, node: NodeId, incarnation: Incarnation) -> bool {
    let Some(shard) = cluster.shards.shard(ShardId::ZERO) else {
        return false;
    };
    let overview = shard.overview();
    overview.incarnations.iter().any(|&(known, newest, down)| {
        known == node && (newest > incarnation || (newest == incarnation && down))
    })
}

/// Refuses a call that is meant for another cluster.
pub(crate) fn another_cluster(peer: &str, cluster: &str) -> Status {
    refuse_peer(
        peer,
        "cluster",
        &format!("request is for cluster {cluster:?}"),
    );
    Status::permission_denied("cluster name mismatch")
}

/// Parses the filters and member counts that a peer has announced.
pub(crate) fn announcements(filters: &[String], members: &[u32]) -> Result<Announcements, Status> {
    let members = members.iter().copied().chain(std::iter::repeat(1));
    let filters = filters.iter().zip(members);
    filters
        .map(|(text, members)| Ok((filter(text)?, members.max(1))))
        .collect()
}

pub(crate) fn filter(text: &str) -> Result<TopicFilter, Status> {
    TopicFilter::try_from(text).map_err(|error| Status::invalid_argument(error.to_string()))
}
