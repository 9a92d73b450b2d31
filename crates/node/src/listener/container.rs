//! Warns when the node runs in a container and no client outside it can connect.

use std::path::Path;

use crate::config::Config;

/// Files that container engines create in their containers.
const MARKER_FILES: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// Logs a warning if the node runs in a container and listens only on loopback. Call it once, at
/// startup.
pub(crate) fn warn_if_unreachable(config: &Config) {
    let is_container = MARKER_FILES.iter().any(|marker| Path::new(marker).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    if let Some(hint) = hint(config).filter(|_| is_container) {
        tracing::warn!("{hint}");
    }
}

/// Returns the warning with its fix, if every listener is bound to a loopback address.
fn hint(config: &Config) -> Option<String> {
    let listeners = &config.listeners;
    let first = listeners.first()?;
    let port = first.bind.address()?.port();
    let is_local = listeners.iter().all(|listener| listener.bind.is_loopback());
    is_local.then(|| {
        format!(
            "no client outside this container can connect: listener {:?} is bound to {}; set \
             listener.0.bind = \"0.0.0.0:{port}\" (or HOLDFAST_LISTENER__0__BIND=0.0.0.0:{port}) \
             and configure authentication in [auth]",
            first.name, first.bind
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Bind;

    #[test]
    fn the_hint_for_a_loopback_listener_names_the_fix() {
        let mut config = Config::default();
        let text = hint(&config).unwrap();
        let variable = "HOLDFAST_LISTENER__0__BIND=0.0.0.0:1883";
        assert!(text.contains(variable), "{text}");
        config.listeners[0].bind = Bind::Ip("0.0.0.0:1883".parse().unwrap());
        assert_eq!(hint(&config), None);
    }
}
