//! Polls the `/readyz` endpoint of the demo's nodes.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::{JoinError, spawn_blocking};
use tokio::time::interval;

use super::layout::DemoNode;
use crate::transport::trust::{CaSource, HttpLimits, TrustError, http_agent};

/// A node that takes longer than this to respond is not ready.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

/// Why a node is not ready.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotReady {
    /// The node responded with the readiness checks that fail.
    #[error("{}", .checks.join("; "))]
    Failing { checks: Vec<String> },
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error(transparent)]
    Agent(#[from] TrustError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Checks whether the node with this admin address is ready.
///
/// # Errors
/// The node reports that it is not ready, or does not respond.
pub(super) async fn ready(admin: SocketAddr) -> Result<(), NotReady> {
    spawn_blocking(move || request(admin)).await?
}

fn request(admin: SocketAddr) -> Result<(), NotReady> {
    let url = format!("http://{admin}/readyz");
    let ca = CaSource::system("SSL_CERT_FILE");
    let agent = http_agent(&url, ca, HttpLimits::new(RESPONSE_TIMEOUT))?;
    let mut response = agent.get(url).call()?;
    if response.status() == 200 {
        return Ok(());
    }
    let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    let body = body.read_to_string()?;
    let checks = body.trim().lines().map(str::to_owned).collect();
    Err(NotReady::Failing { checks })
}

/// Returns once all nodes are ready in the same round of polling.
pub(super) async fn wait_for_all(nodes: Vec<DemoNode>, poll_interval: Duration) {
    let mut poll = interval(poll_interval);
    loop {
        poll.tick().await;
        let mut all_ready = true;
        for node in &nodes {
            all_ready &= ready(node.admin).await.is_ok();
        }
        if all_ready {
            return;
        }
    }
}
