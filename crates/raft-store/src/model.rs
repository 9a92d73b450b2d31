//! PURE. The data types of a shard (ids, commands, batches, state records) and their encoding.

pub mod batch;
pub mod command;
pub mod encoding;
pub mod ids;
pub mod membership;
pub mod state;
