//! Determines the cluster members at startup, from the configuration and the stored state.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use raft_store::{Member, MemberTable, NodeId, ShardId, Shards};

use crate::config::Config;

/// Returns the members at startup.
///
/// If nodes were ever added or removed, the stored member table applies. Otherwise the members are
/// the Raft voters, at their configured addresses: a single node lists its future peers in the
/// configuration before they are added. A new cluster has no voters yet, so its members are the
/// configured nodes.
pub(super) async fn initial_members(
    shards: &Shards,
    configured: BTreeMap<NodeId, String>,
) -> Arc<MemberTable> {
    let zero = shards.shard(ShardId::ZERO);
    let table = zero.map(|zero| zero.with_machine(|machine| Arc::clone(machine.members())));
    if let Some(table) = table.filter(|table| table.change > 0) {
        return table;
    }
    let mut members = shards.voters().await;
    if members.is_empty() {
        members.clone_from(&configured);
    }
    let members = members.into_iter().map(|(node, logged)| {
        let address = configured.get(&node).cloned().unwrap_or(logged);
        let member = Member {
            address,
            counts: true,
            leaves: false,
        };
        (node, member)
    });
    Arc::new(MemberTable {
        change: 0,
        members: members.collect(),
    })
}

pub(super) fn members_of(config: &Config) -> BTreeMap<NodeId, String> {
    if config.cluster.is_single_node() {
        return BTreeMap::from([(NodeId(config.node.id), unused_address().to_string())]);
    }
    let peers = config.cluster.peers.iter();
    peers
        .map(|peer| (NodeId(peer.id), peer.address.to_string()))
        .collect()
}

/// Warns if `cluster.advertise` differs from `cluster.peers`, because peers never use it.
pub(super) fn warn_if_advertise_differs(config: &Config) {
    let peers = &config.cluster.peers;
    let listed = peers.iter().find(|peer| peer.id == config.node.id);
    if let (Some(listed), Some(advertise)) = (listed, &config.cluster.advertise)
        && listed.address != *advertise
    {
        tracing::warn!(
            %advertise,
            listed = %listed.address,
            "cluster.advertise differs from this node's entry in cluster.peers; peers connect to \
             the address in their own cluster.peers"
        );
    }
}

/// Returns the placeholder address that the log stores for a single node. It is never dialed.
fn unused_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 7400))
}
