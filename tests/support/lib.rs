//! The harness of the system tests: real broker processes, clients that control and record every
//! packet, and a disk that can block or lose unsynced data.
//!
//! Start with [`Cluster`] and [`Client`]. A failing test prints its seed, the packets of all its
//! clients and the tails of the nodes' logs.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "a harness fails by panicking, and whatever it does not expect is a failure"
)]

pub mod certificates;
pub mod chaos;
pub mod checker;
pub mod client;
pub mod cluster;
pub mod connect;
pub mod coverage;
mod crash_copy;
pub mod header;
pub mod history;
pub mod http;
pub mod lines;
pub mod link;
pub mod monitor;
pub mod oracle;
pub mod pgbouncer;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod proxy;
pub mod receiver;
pub mod recording;
pub mod scale;
pub mod script;
pub mod sender;
pub mod shards;
pub mod shim;
pub mod skip;
pub mod states;
#[cfg(test)]
mod stub;
pub mod summary;
pub mod timing;
pub mod wait;
pub mod wall_clock;
pub mod wire;

pub use client::{Client, Delivery, Outgoing};
pub use cluster::{Cluster, ClusterOptions, NodeId, binary_under_test};
pub use connect::{ConnectOptions, VERSIONS};
pub use crash_copy::crash_copy;
pub use history::History;
pub use receiver::Receiver;
pub use scale::{Random, scale};
pub use sender::{Sender, SenderOptions};
pub use shards::{client_id_in_shard, shard_of};
pub use shim::Shim;
pub use skip::{report, skip};
pub use wait::{let_pass, let_pass_until, wait_until};
