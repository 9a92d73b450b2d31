//! The state that the tasks of a node share, and simple queries on it.

use std::sync::Arc;

use crate::authentication::Authentication;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::connectors::Connectors;
use crate::jobs::Jobs;
use crate::membership::Membership;
use crate::resources::Resources;

/// The state shared by all tasks of a node.
#[derive(Debug)]
pub(crate) struct Broker {
    /// The configuration that the node has started with.
    pub(crate) config: Arc<Config>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) resources: Arc<Resources>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) authentication: Arc<Authentication>,
    pub(crate) connectors: Arc<Connectors>,
    pub(crate) jobs: Arc<Jobs>,
}

impl Broker {}
