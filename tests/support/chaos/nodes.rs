//! The nodes under test: existing containers or local processes.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::containers::Containers;
use super::faults::Kind;
use super::processes::Processes;

/// The nodes of a cluster.
#[derive(Debug)]
pub(super) enum Nodes {
    Containers(Containers),
    Processes(Box<Processes>),
}

impl Nodes {
    /// What can be done to them, in turns.
    pub(super) fn kinds(&self) -> &'static [Kind] {
        match self {
            Self::Containers(_) => &[Kind::Kill, Kind::Pause, Kind::Disconnect],
            Self::Processes(_) => &super::faults::KINDS,
        }
    }

    /// How many there are to choose from.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Containers(nodes) => nodes.len(),
            Self::Processes(nodes) => nodes.len(),
        }
    }

    pub(super) fn name(&self, node: usize) -> String {
        match self {
            Self::Containers(nodes) => nodes.service(node).to_owned(),
            Self::Processes(nodes) => nodes.name(node),
        }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Containers(nodes) => nodes.addresses(),
            Self::Processes(nodes) => nodes.addresses(),
        }
    }

    /// Waits until each says that it is well.
    pub(super) async fn wait_healthy(&mut self, limit: Duration) -> Result<(), String> {
        match self {
            Self::Containers(nodes) => nodes.wait_healthy(limit).await,
            Self::Processes(nodes) => {
                nodes.wait_healthy().await;
                Ok(())
            }
        }
    }

    /// Begins a fault.
    pub(super) async fn strike(&mut self, kind: Kind, node: usize) -> Result<(), String> {
        match self {
            Self::Containers(nodes) => nodes.strike(kind, node).await,
            Self::Processes(nodes) => {
                nodes.strike(kind, node).await;
                Ok(())
            }
        }
    }

    /// Ends it.
    pub(super) async fn mend(&mut self, kind: Kind, node: usize) -> Result<(), String> {
        match self {
            Self::Containers(nodes) => nodes.mend(kind, node).await,
            Self::Processes(nodes) => {
                nodes.mend(kind, node);
                Ok(())
            }
        }
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Containers(nodes) => nodes.fmt(f),
            Self::Processes(nodes) => write!(f, "{} local nodes", nodes.len()),
        }
    }
}
