//! The Raft groups of a node: lifecycle, RPCs, group commit, leadership and reconfiguration.

pub(crate) mod append_responses;
pub(crate) mod group_commit;
pub mod leadership;
pub(crate) mod linger;
pub mod network;
mod send_snapshot;
pub mod service;
pub mod shard;
pub mod shards;
pub(crate) mod timeouts;
