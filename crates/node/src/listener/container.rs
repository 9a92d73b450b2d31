//! Says so when the node runs in a container in which nobody can reach it.

use std::path::Path;

use crate::config::Config;

/// What container engines leave in the containers that they run.
const MARKS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// To be called once, at the start.
pub(crate) fn warn_if_unreachable(config: &Config) {
    let is_container = MARKS.iter().any(|mark| Path::new(mark).exists())
        || std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    if let Some(hint) = hint(config).filter(|_| is_container) {
        tracing::warn!("{hint}");
    }
}

/// What to change, if every listener takes only connections from inside the container.
fn hint(config: &Config) -> Option<String> {
    let listeners = &config.listeners;
    let first = listeners.first()?;
    let port = first.bind.address()?.port();
    let is_local = listeners.iter().all(|listener| listener.bind.is_loopback());
    is_local.then(|| {
        format!(
            "no client outside this container can connect: listener {:?} listens on {}. Set listener.0.bind = \
             \"0.0.0.0:{port}\" (or HOLDFAST_LISTENER__0__BIND=0.0.0.0:{port}), and say in [auth] who is let in",
            first.name, first.bind
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Bind;

    #[test]
    fn a_container_that_listens_on_loopback_is_told_what_to_set() {
        let mut config = Config::default();
        let text = hint(&config).unwrap();
        let variable = "HOLDFAST_LISTENER__0__BIND=0.0.0.0:1883";
        assert!(text.contains(variable), "{text}");
        config.listeners[0].bind = Bind::Ip("0.0.0.0:1883".parse().unwrap());
        assert_eq!(hint(&config), None);
    }
}
