//! One row of the reachability matrix, as it travels in heartbeats.

use std::net::IpAddr;
use std::time::Duration;

use raft_store::NodeId;

/// What one process of a node has reported about itself.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node that made the report.
    pub node: NodeId,
    /// Differs at each start of that node.
    pub process: u64,
    /// Increases with each report of that process.
    pub sequence: u64,
    /// How long other nodes have kept the report before forwarding it.
    pub age: Duration,
    /// What the node does in the cluster.
    pub role: Role,
    /// The peers that respond to the node's heartbeats.
    pub reaches: Vec<ReachedPeer>,
}

/// A peer that responds to heartbeats.
#[derive(Clone, Copy, Debug)]
pub struct ReachedPeer {
    /// The ID of the peer.
    pub node: NodeId,
    /// The process that has responded.
    pub process: u64,
    /// The address to which the peer's name has resolved.
    pub ip: Option<IpAddr>,
}

/// What a node reports about itself in addition to the peers that it reaches.
#[derive(Clone, Copy, Debug, Default)]
pub struct Role {
    /// Its log votes in every shard.
    pub votes: bool,
    /// It has caught up, counts toward the majority of the members, and accepts clients.
    pub serves: bool,
    /// It is drained and has no clients.
    pub drained: bool,
    /// How fast it writes its log.
    pub disk: DiskSpeed,
}

/// How fast a node writes its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskSpeed {
    /// Fast enough for an election.
    #[default]
    Normal,
    /// So slow that a vote would time out.
    Slow,
    /// A write has been pending for two election timeouts.
    Stalled,
}
