//! The path of a command to the shard leader, with exactly-once retries.
//!
//! | File | Purpose |
//! |---|---|
//! | `forward.rs` | Sending a batch to the leader, and serving batches that peers forward |
//! | `gathering.rs` | How long the message of an idle publisher waits for others |
//! | `proposer.rs` | The task that drives one stream of batches: batching delays and retries |
//! | `proposer_core.rs` | The pure bookkeeping of a stream: sequence numbers and waiters |

#[cfg(feature = "raft")]
pub mod forward;
#[cfg(feature = "raft")]
mod gathering;
#[cfg(feature = "raft")]
pub mod proposer;
pub mod proposer_core;
