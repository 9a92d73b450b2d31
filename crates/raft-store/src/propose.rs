//! The path of a command to the shard leader, with exactly-once retries.

#[cfg(feature = "raft")]
pub mod forward;
#[cfg(feature = "raft")]
pub mod proposer;
pub mod proposer_core;
