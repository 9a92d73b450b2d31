//! The status of the bridges and sinks, and the queues of the sinks.
//!
//! `bridge/` and `sink/` write the status, and `admin/` reads it. It is apart from the first two because they
//! are clients of the broker, and therefore above the admin API.

pub(crate) mod bridges;
pub(crate) mod sinks;

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::cluster::message_ages::MessageAges;
use crate::connectors::bridges::Bridges;
use crate::connectors::sinks::Sinks;

/// The bridges and sinks of this node.
#[derive(Debug)]
pub(crate) struct Connectors {
    cluster: Arc<Cluster>,
    /// The status of the bridges on this node.
    pub(crate) bridges: Bridges,
    /// The status of the sinks on this node.
    pub(crate) sinks: Sinks,
    ages: Arc<MessageAges>,
}

impl Connectors {
    pub(crate) fn new(cluster: &Arc<Cluster>, ages: &Arc<MessageAges>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            ages: Arc::clone(ages),
            bridges: Bridges::default(),
            sinks: Sinks::default(),
        }
    }
}
