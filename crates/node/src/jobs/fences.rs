//! Lifts fences on all nodes and shards, after a delay, once they are no longer needed.
//!
//! Every replica of a client's shard reports when all former connections of the client are recorded
//! as closed. Each node then lifts its own fence for live messages, and the shard's leader lifts
//! the fences in the other shards. A leader change during the delay leaves a fence in place until
//! the client's next takeover. Such a fence only costs memory: it rejects nothing from a current
//! connection.

use std::collections::BTreeMap;

use raft_store::{Command, ShardId};

use crate::cluster::Cluster;
use crate::cluster::expired_fences::ExpiredFence;

/// Lifts the fences that have waited long enough.
pub(crate) async fn lift(cluster: &Cluster) {
    // After this delay, a `NodeDown` has reached every shard and every serving node.
    let taken = cluster
        .dispatch
        .fences
        .take(cluster.config.cluster.node_down_after);
    let local = cluster.dispatch.incarnation();
    let mut commands: BTreeMap<ShardId, Vec<Command>> = BTreeMap::new();
    for ExpiredFence {
        shard,
        client_id,
        epoch,
    } in taken
    {
        if let Some(local) = &local {
            local.registry.fence_end(&client_id, epoch);
        }
        if !cluster.leads(shard) {
            continue;
        }
        for other in (0..cluster.shards.count())
            .map(ShardId)
            .filter(|other| *other != shard)
        {
            let end = Command::FenceEnd {
                client_id: client_id.clone(),
                epoch,
            };
            commands.entry(other).or_default().push(end);
        }
    }
    for (shard, commands) in commands {
        if let Err(error) = cluster.propose_idempotent(shard, &commands).await {
            tracing::debug!(%shard, %error, "failed to lift fences; kept until the next takeover");
        }
    }
}
