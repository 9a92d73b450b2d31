//! Drives the crate `liveness` with real heartbeats, and starts and ends this node's incarnations.
//!
//! That crate decides. Its state is in [`Cluster`], because every component checks the lease.

pub(crate) mod encoding;
pub(crate) mod failure_detection;
pub(crate) mod gossip;
pub(crate) mod heartbeat;
pub(crate) mod incarnations;
pub(crate) mod partitions;
pub(crate) mod peer_tasks;
mod wakeups;

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::resources::Resources;

/// The handles of the tasks that watch this node and its peers.
#[derive(Debug)]
pub(crate) struct Monitor {
    cluster: Arc<Cluster>,
    resources: Arc<Resources>,
    membership: Arc<Membership>,
}

impl Monitor {
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        resources: &Arc<Resources>,
        membership: &Arc<Membership>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            resources: Arc::clone(resources),
            membership: Arc::clone(membership),
        }
    }

    /// Starts the tasks of this component.
    pub(crate) fn spawn(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn(peer_tasks::follow(Arc::clone(self)));
        tasks.spawn(heartbeat::keep_lease(Arc::clone(self)));
        tasks.spawn(partitions::run(Arc::clone(self)));
        tasks.spawn(failure_detection::run(Arc::clone(self)));
        tasks.spawn(incarnations::run(Arc::clone(self)));
    }
}
