//! The Raft groups of a node: lifecycle, RPCs, group commit, leadership and reconfiguration.
//!
//! | File | Purpose |
//! |---|---|
//! | `append_responses.rs` | Tracking and coalescing a follower's responses to appends |
//! | `group_commit.rs` | Combining the batches queued at the leader into one entry |
//! | `leadership.rs` | Leader balancing, leadership transfer and shard status |
//! | `linger.rs` | Adaptive batching: how long a batch waits to grow |
//! | `network.rs` | The Raft RPC client |
//! | `send_snapshot.rs` | Sending a snapshot to a follower |
//! | `service.rs` | The Raft RPC server |
//! | `shard.rs` | One Raft group: writes, reads and metrics |
//! | `shards.rs` | All groups of a node: startup, shutdown, housekeeping and membership changes |
//! | `timeouts.rs` | Deriving Raft's timeouts from the configuration |

pub(crate) mod append_responses;
pub(crate) mod group_commit;
mod leader_pin;
pub mod leadership;
pub(crate) mod linger;
pub mod network;
mod send_snapshot;
pub mod service;
pub mod shard;
pub mod shards;
pub(crate) mod timeouts;
