//! Warns when the node runs in a container and no client outside it can connect.

use std::path::Path;

use crate::config::{Config, ListenerConfig};

/// Files that container engines create in their containers.
const MARKER_FILES: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// Logs a warning if the node runs in a container and listens only on loopback. Call it once, at
/// startup.
pub(crate) fn warn_if_unreachable(config: &Config) {
    let is_container = MARKER_FILES.iter().any(|marker| Path::new(marker).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    if let Some(listener) = first_if_all_loopback(config).filter(|_| is_container) {
        tracing::warn!(
            listener = listener.name,
            address = %listener.bind,
            "no client outside this container can connect; set listener.0.bind (HOLDFAST_LISTENER__0__BIND) to 0.0.0.0:PORT and configure authentication in [auth]"
        );
    }
}

/// Returns the first listener if it uses TCP and every listener is bound to a loopback address.
fn first_if_all_loopback(config: &Config) -> Option<&ListenerConfig> {
    let listeners = &config.listeners;
    let is_local = listeners.iter().all(|listener| listener.bind.is_loopback());
    listeners
        .first()
        .filter(|first| is_local && first.bind.address().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Bind;

    #[test]
    fn only_a_loopback_listener_causes_the_warning() {
        let mut config = Config::default();
        assert!(first_if_all_loopback(&config).is_some());
        config.listeners[0].bind = Bind::Ip("0.0.0.0:1883".parse().unwrap());
        assert!(first_if_all_loopback(&config).is_none());
    }
}
