//! This node's place among the members: joining, changes of members, diverged histories, draining and upgrades.

pub(crate) mod drain;
pub(crate) mod fault_tolerance;
pub(crate) mod histories;
pub(crate) mod join;
pub(crate) mod member_changes;
pub(crate) mod members;
pub(crate) mod peer_probe;
pub(crate) mod upgrade;

use std::sync::{Arc, OnceLock};

use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::membership::drain::Drain;
use crate::membership::histories::Histories;
use crate::membership::upgrade::Upgrade;
use crate::resources::Resources;

/// The state of this node as a member.
#[derive(Debug)]
pub(crate) struct Membership {
    cluster: Arc<Cluster>,
    resources: Arc<Resources>,
    /// Peers with a different history, and whether this node is excluded as a result.
    pub(crate) histories: Histories,
    /// The drain state of this node.
    pub(crate) drain: Drain,
    /// The state of an upgrade that is not finalized yet.
    pub(crate) upgrade: Upgrade,
    /// If set, the reason why this process must exit immediately and not be restarted unchanged.
    pub(crate) fatal_error: OnceLock<String>,
}

impl Membership {
    pub(crate) fn new(cluster: &Arc<Cluster>, resources: &Arc<Resources>, drain: Drain) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            resources: Arc::clone(resources),
            histories: Histories::default(),
            drain,
            upgrade: Upgrade::default(),
            fatal_error: OnceLock::new(),
        }
    }

    /// Starts the tasks of this component.
    pub(crate) fn spawn(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn(members::run(Arc::clone(self)));
        tasks.spawn(histories::run(Arc::clone(self)));
    }
}
