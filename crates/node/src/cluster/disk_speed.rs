//! Classifies the speed of this node's disk by its effect on elections.

use std::time::Duration;

use liveness::DiskSpeed;

use crate::cluster::Cluster;

/// Classifies the speed of this node's log writes. A stalled node still responds to heartbeats, but
/// applies nothing in the shards that it follows, so its clients there get no acknowledgements.
pub(crate) fn disk_speed(cluster: &Cluster) -> DiskSpeed {
    let (storage, timeout) = (
        cluster.shards.storage_health(),
        cluster.config.cluster.election_timeout.1,
    );
    if storage.oldest_pending > 2 * timeout {
        DiskSpeed::Stalled
    } else if storage.oldest_pending.max(storage.latest_write) > slow_write(cluster) {
        DiskSpeed::Slow
    } else {
        DiskSpeed::Normal
    }
}

/// Returns the duration beyond which a write delays an election: a first vote may take a quarter of
/// the timeout, and may wait for one other write.
pub(crate) fn slow_write(cluster: &Cluster) -> Duration {
    cluster.config.cluster.election_timeout.1 / 8
}

/// Returns whether a write to the Raft log has been pending for two election timeouts.
pub(crate) fn is_stalled(cluster: &Cluster) -> bool {
    disk_speed(cluster) == DiskSpeed::Stalled
}
