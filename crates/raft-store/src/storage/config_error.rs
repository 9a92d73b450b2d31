//! Errors in the configuration of the store. They are defined in this layer because
//! [`StoreError`](super::error::StoreError) contains them.

use openraft::errors::NodeNotFound;

use crate::model::ids::NodeId;

/// The reason why a store configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// `cluster.shards` is out of range.
    #[error("cluster.shards is {shards}: expected 1 to {shards_max}")]
    ShardCount {
        /// The configured number of shards.
        shards: u16,
        /// The highest supported number of shards.
        shards_max: u16,
    },
    /// `cluster.peers` does not include this node.
    #[error("cluster.peers does not list this node: add an entry for node {0}")]
    NodeNotListed(NodeId),
    /// `cluster.name` is empty, or contains other characters than visible ASCII.
    #[error("cluster.name is {name:?}: expected one or more visible ASCII characters")]
    ClusterName {
        /// The configured name of the cluster.
        name: String,
    },
    /// An address in `cluster.peers` cannot be parsed.
    #[error("cluster.peers has the address {address:?} for node {node}: expected HOST:PORT")]
    PeerAddress {
        /// The node whose address is invalid.
        node: NodeId,
        /// The address as it was configured.
        address: String,
    },
    /// The heartbeat interval and the election timeout are incompatible.
    #[error("{0}")]
    Timeouts(#[from] TimeoutError),
    /// openraft rejected the settings derived from the configuration.
    #[error("{0}")]
    Raft(Box<openraft::ConfigError>),
    /// openraft rejected the membership derived from the configuration.
    #[error("{0}")]
    Membership(NodeNotFound<u64>),
}

/// The reason why `cluster.heartbeat` and `cluster.election_timeout` are incompatible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeoutError {
    /// The maximum election timeout is less than the minimum.
    #[error("election_timeout must list the minimum first, then the maximum")]
    Order,
    /// The heartbeat interval is not shorter than the minimum election timeout.
    #[error(
        "heartbeat must be less than the minimum election_timeout, or followers start an \
         election while the leader is healthy"
    )]
    Heartbeat,
    /// A single lost heartbeat would trigger an election.
    #[error(
        "the maximum election_timeout must be at least {least}ms (four heartbeats), or a single \
         lost heartbeat triggers an election"
    )]
    Election {
        /// The lowest valid maximum, in milliseconds.
        least: u64,
    },
}
