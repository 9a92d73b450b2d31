//! The errors of `holdfast demo`.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::READY_TIMEOUT;
use super::probe::NotReady;

/// Why the demo cluster did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DemoError {
    #[error(
        "cannot listen on {address} ({purpose} port of node {node}): {source}; stop the process \
         that uses it (possibly another demo), or choose other ports with {flag} and an empty \
         --dir (currently {})",
        .dir.display()
    )]
    PortUnavailable {
        address: SocketAddr,
        purpose: &'static str,
        node: u16,
        flag: &'static str,
        dir: PathBuf,
        source: io::Error,
    },
    #[error(
        "{} is not empty and does not contain a demo: specify an empty or new directory with --dir",
        .dir.display()
    )]
    ForeignDirectory { dir: PathBuf },
    #[error(
        "{} contains a demo whose size differs from --nodes {nodes}: specify another --dir, or \
         delete the directory to start over",
        .dir.display()
    )]
    SizeMismatch { dir: PathBuf, nodes: u8 },
    #[error("the first listener in {} must have a TCP address", .config_file.display())]
    NoListener { config_file: PathBuf },
    #[error(
        "node {node} exited during startup (log: {}): {}",
        .log_file.display(),
        .last_line.as_deref().unwrap_or("the log is empty")
    )]
    NodeExited {
        node: u16,
        log_file: PathBuf,
        last_line: Option<String>,
    },
    #[error("a node exited during startup: see its log")]
    UnknownNodeExited,
    #[error(
        "the cluster is not ready after {READY_TIMEOUT:?}{}",
        .nodes.iter().map(|node| format!("\n{node}")).collect::<String>()
    )]
    Timeout { nodes: Vec<UnreadyNode> },
}

/// A node that did not become ready in time.
#[derive(Debug, thiserror::Error)]
#[error("node {node}: {source} (log: {})", .log_file.display())]
pub(crate) struct UnreadyNode {
    pub(super) node: u16,
    pub(super) log_file: PathBuf,
    pub(super) source: NotReady,
}

impl DemoError {
    /// Returns whether this is a usage or configuration error (exit code 2), not a failure (1).
    pub(crate) fn is_usage(&self) -> bool {
        match self {
            Self::PortUnavailable { .. }
            | Self::ForeignDirectory { .. }
            | Self::SizeMismatch { .. }
            | Self::NoListener { .. } => true,
            Self::NodeExited { .. } | Self::UnknownNodeExited | Self::Timeout { .. } => false,
        }
    }
}
