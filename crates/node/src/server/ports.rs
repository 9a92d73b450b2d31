//! Opens the ports of a node, and decides how its peers authenticate.

use raft_store::PeerSecurity;
use tokio::net::TcpListener;

use crate::access::key_file;
use crate::config::Config;
use crate::error::StartError;
use crate::listener::Listener;
use crate::transport::TlsStore;

/// Returns the peer authentication method that `[cluster]` configures.
///
/// # Errors
/// [`StartError`] if the secret cannot be read or is too short.
pub(crate) fn peer_security(config: &Config, tls: &TlsStore) -> Result<PeerSecurity, StartError> {
    let secret_file = config.cluster.secret_file.as_ref();
    if let Some(tls) = tls.cluster() {
        if secret_file.is_some() {
            tracing::warn!("ignoring cluster.secret_file because cluster.tls is set");
        }
        return Ok(PeerSecurity::Tls(tls));
    }
    let Some(path) = secret_file else {
        return Ok(PeerSecurity::Open);
    };
    let secret = key_file::peer_secret(path);
    let secret =
        secret.map_err(|problem| StartError::file("cluster.secret_file", path, problem))?;
    Ok(PeerSecurity::Secret(secret))
}

pub(super) async fn bind_listeners(config: &Config) -> Result<Vec<Listener>, StartError> {
    let mut listeners = Vec::new();
    for (index, listener) in config.listeners.iter().enumerate() {
        let key = format!("listener.{index}.bind");
        listeners.push(Listener::bind(key, listener.clone()).await?);
    }
    Ok(listeners)
}

/// Binds the cluster port. A single node has no peers, and does not open it.
pub(super) async fn bind_cluster(config: &Config) -> Result<Option<TcpListener>, StartError> {
    if config.cluster.is_single_node() {
        return Ok(None);
    }
    let address = config.cluster.listen;
    let socket = TcpListener::bind(address)
        .await
        .map_err(|error| StartError::bind("cluster.listen", address, error))?;
    tracing::info!(listener = "cluster", %address, "listening");
    if let Some(warning) = config.cluster.open_port_warning() {
        tracing::warn!("{warning}");
    }
    Ok(Some(socket))
}
