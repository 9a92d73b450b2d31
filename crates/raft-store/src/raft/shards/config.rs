//! The configuration of a node's shards: its validation, and the openraft settings derived from it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::model::ids::NodeId;
use crate::raft::timeouts::Timeouts;
use crate::storage::db::SHARDS_MAX;
use crate::storage::error::StoreError;
use crate::transport::dialer::socket::HostPort;
use crate::transport::security::PeerSecurity;

/// Entries per replication message: enough to keep a stream busy, few enough to be sent in a
/// heartbeat.
const MESSAGE_ENTRIES_MAX: u64 = 256;

/// What the shards of a node need to know.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Number of this node, from the setting `node.id`.
    pub node: NodeId,
    /// Name of the cluster, from the setting `cluster.name`; visible ASCII.
    pub cluster_name: String,
    /// The members at the first start, this node included, as `host:port`. Later the log says who
    /// they are, and this still says where.
    pub peers: BTreeMap<NodeId, String>,
    /// `cluster.shards`, 1..=1024; fixed at the first start.
    pub shards: u16,
    /// Folder that holds the databases, from the setting `node.data_dir`.
    pub data_dir: PathBuf,
    /// Time between two heartbeats of a leader, from the setting `cluster.heartbeat`.
    pub heartbeat: Duration,
    /// `cluster.election_timeout`: a follower that heard nothing from a leader for a random time
    /// between these starts an election. [`Timeouts`] says which fit the heartbeat.
    pub election_timeout: (Duration, Duration),
    /// Size of RocksDB's block cache in bytes, from the setting `storage.block_cache`.
    pub block_cache_bytes: u64,
    /// `storage.snapshot_after`, log entries of a shard: so many after the last time its state is
    /// made durable and its log cut off behind it.
    pub snapshot_after: u64,
    /// Peer authentication on both ends of each stream.
    pub security: PeerSecurity,
}

pub(super) fn check(config: &StoreConfig) -> Result<(), StoreError> {
    let error = |text: String| Err(StoreError::Configuration(text));
    if config.shards == 0 || config.shards > SHARDS_MAX {
        return error(format!(
            "cluster.shards is {}, allowed is 1 to {SHARDS_MAX}",
            config.shards
        ));
    }
    if !config.peers.contains_key(&config.node) {
        return error(format!(
            "cluster.peers does not list this node, {}",
            config.node
        ));
    }
    if !config
        .cluster_name
        .bytes()
        .all(|byte| byte.is_ascii_graphic())
        || config.cluster_name.is_empty()
    {
        return error(format!(
            "cluster.name is {:?}, allowed are visible ASCII characters",
            config.cluster_name
        ));
    }
    let mut others = config
        .peers
        .iter()
        .filter(|(node, _)| **node != config.node);
    match others.find(|(_, address)| HostPort::parse(address).is_err()) {
        Some((node, address)) => error(format!(
            "cluster.peers: {address:?} of node {node} is not host:port"
        )),
        None => Ok(()),
    }
}

/// The settings of openraft for each shard.
pub(super) fn raft_config(config: &StoreConfig) -> Result<openraft::Config, StoreError> {
    let timeouts = Timeouts::new(config.heartbeat, config.election_timeout);
    let timeouts = timeouts.map_err(|error| StoreError::Configuration(error.to_string()))?;
    let raft = openraft::Config {
        cluster_name: config.cluster_name.clone(),
        heartbeat_interval: timeouts.heartbeat,
        election_timeout_min: timeouts.vote,
        election_timeout_max: timeouts.lease,
        // A cut-off or suspended node asks before it raises the term, so it disturbs nobody when it
        // returns.
        enable_pre_vote: Some(true),
        // A restarted leader does not know what was committed: it must be elected again.
        enable_leader_restore: Some(false),
        max_payload_entries: MESSAGE_ENTRIES_MAX,
        snapshot_policy: SnapshotPolicy::Never,
        replication_lag_threshold: u64::MAX,
        max_in_snapshot_log_to_keep: u64::MAX,
        ..openraft::Config::default()
    };
    raft.validate()
        .map_err(|error| StoreError::Configuration(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> StoreConfig {
        StoreConfig {
            node: NodeId(1),
            cluster_name: "test".to_owned(),
            peers: BTreeMap::from([(NodeId(1), "127.0.0.1:7400".to_owned())]),
            shards: 1,
            data_dir: PathBuf::new(),
            heartbeat: Duration::from_millis(100),
            election_timeout: (Duration::from_millis(500), Duration::from_secs(1)),
            block_cache_bytes: 0,
            snapshot_after: 100_000,
            security: PeerSecurity::Open,
        }
    }

    #[test]
    fn addresses_must_be_host_and_port() {
        let mut wrong = config();
        wrong.peers.insert(NodeId(2), "nowhere".to_owned());
        assert!(check(&wrong).unwrap_err().to_string().contains("nowhere"));
    }
}
