//! Raises the open file limit. Each connection uses one file descriptor.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::Config;

/// The file descriptors reserved for RocksDB and for peer and admin connections.
const RESERVED_FILES: u64 = 1_024;

/// Raises the soft limit to the hard limit, and warns if the listeners may need more. At the limit,
/// `accept` fails, so connections wait instead of being rejected and counted.
pub(crate) fn raise_limit(config: &Config) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        let raised = Rlimit {
            current: maximum,
            maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, current, maximum, "cannot raise the open file limit");
        }
    }
    let limit = getrlimit(Resource::Nofile).current;
    tracing::info!(limit, before = current, "open file limit set");
    let wanted = wanted(config);
    if limit.is_some_and(|limit| limit < wanted) {
        tracing::warn!(
            limit,
            wanted,
            "the open file limit is too low for max_connections; raise the limit (LimitNOFILE, ulimit -Hn) or lower max_connections"
        );
    }
}

/// Returns the number of file descriptors needed when every listener is at `max_connections`.
fn wanted(config: &Config) -> u64 {
    let listeners = config.listeners.iter();
    let connections: u64 = listeners
        .map(|listener| u64::from(listener.max_connections))
        .sum();
    connections.saturating_add(RESERVED_FILES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listener_may_be_full() {
        let mut config = Config::default();
        assert_eq!(wanted(&config), 101_024);
        let more = config.listeners[0].clone();
        config.listeners.push(more);
        config.listeners[0].max_connections = 1;
        assert_eq!(wanted(&config), 101_025);
    }
}
