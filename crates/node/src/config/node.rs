//! `[node]`: the identity of this node and its data directory.

use std::path::PathBuf;

use super::error::ValueError;
use super::reader::{Reader, boolean, integer, text};
use super::value::{Kind, Table, Value};

/// `node.id = "from-hostname"` derives the ID from the ordinal of a StatefulSet pod.
pub(crate) const FROM_HOSTNAME: &str = "from-hostname";

/// `[node]`: the identity of this node and its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeConfig {
    /// `id`, 1..65535: identifies this node in its cluster. Never reuse it for another machine's
    /// data.
    ///
    /// Required in a cluster, because a guessed ID could make two nodes vote as one. Default 1 for
    /// a single node.
    pub(crate) id: u16,
    /// `data_dir`: the directory for the Raft log and the state. Default `./holdfast-data`, which
    /// needs no privileges and is easy to find after a test.
    pub(crate) data_dir: PathBuf,
    /// `name`: shown in logs and metrics. Default `node-ID`.
    pub(crate) name: String,
    /// `threads`, 0..1024: worker threads for connections and Raft. Default 0, which means one
    /// fewer than the number of cores: the log writer and RocksDB have their own threads, and on
    /// two cores a second worker spends a fifth of the CPU on wake-ups.
    pub(crate) threads: u16,
}

impl NodeConfig {
    /// Returns the number of worker threads to run on this machine.
    pub(crate) fn worker_threads(&self) -> usize {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        match self.threads {
            0 => cores.saturating_sub(1).max(1),
            threads => threads.into(),
        }
    }
}

/// `[node]`, before it is checked against `cluster.peers`.
pub(super) struct RawNodeConfig {
    pub(super) id: Option<u16>,
    pub(super) data_dir: PathBuf,
    pub(super) name: String,
    pub(super) threads: u16,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> RawNodeConfig {
    let mut section = reader.section(root, "node");
    let id = section.read("id", (None, "1".to_owned()), |value| {
        node_id(value).map(Some)
    });
    let data_dir = section.parsed(
        "data_dir",
        (PathBuf::from("./holdfast-data"), "./holdfast-data"),
        "a path",
        |path| (!path.is_empty()).then(|| PathBuf::from(path)),
    );
    let name = section.parsed(
        "name",
        (String::new(), ""),
        "a name without control characters, at most 64 bytes",
        |name| (name.len() <= 64 && !name.chars().any(char::is_control)).then(|| name.to_owned()),
    );
    let threads = section.integer("threads", 0, 0..=1024);
    section.finish();
    RawNodeConfig {
        id,
        data_dir,
        name,
        threads,
    }
}

/// Reads a node ID: an integer, or `from-hostname`.
fn node_id(value: &Value) -> Result<u16, ValueError> {
    let expected = "a node ID from 1 to 65535, or \"from-hostname\"";
    if matches!(&value.kind, Kind::Untyped(_) | Kind::String(_)) && boolean(value).is_none() {
        let word = text(value, expected)?;
        if word == FROM_HOSTNAME {
            return id_of_host(&hostname()?);
        }
    }
    integer(value)
        .and_then(|number| u16::try_from(number).ok())
        .filter(|id| *id > 0)
        .ok_or_else(|| ValueError::expected(expected))
}

/// Derives the node ID from a hostname of the form `NAME-ORDINAL`. Ordinals start at 0, and IDs at
/// 1.
fn id_of_host(hostname: &str) -> Result<u16, ValueError> {
    let short = hostname.split('.').next().unwrap_or(hostname);
    short
        .rsplit_once('-')
        .and_then(|(_, ordinal)| ordinal.parse::<u16>().ok())
        .and_then(|ordinal| ordinal.checked_add(1))
        .ok_or_else(|| ValueError::HostnameWithoutOrdinal {
            hostname: hostname.to_owned(),
        })
}

/// Returns the hostname that the kernel reports.
fn hostname() -> Result<String, ValueError> {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map(|name| name.trim().to_owned())
        .map_err(ValueError::HostnameUnreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_pod_of_a_stateful_set_is_node_1() {
        assert_eq!(id_of_host("holdfast-0").unwrap(), 1);
        assert_eq!(id_of_host("my-broker-12.svc.local").unwrap(), 13);
        assert!(id_of_host("laptop").is_err());
        assert!(id_of_host("holdfast-65535").is_err());
        assert!(id_of_host("holdfast-").is_err());
    }
}
