//! System tests with the real binary: three processes, real RocksDB, kill -9, and clients that
//! control and record every packet. Clusters have one shard, like the broker's default. Failover
//! scenarios have several, and run for MQTT 3.1.1 and 5.0 with clients in every shard, so the killed
//! node leads the shards of some clients but not of others.
//!
//! A failing test prints its seed, all packets and the tails of the nodes' logs.
//! `HOLDFAST_TEST_SEED` reproduces the random choices, and `HOLDFAST_TEST_SCALE` lengthens the
//! random tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests fail by panicking, and whatever they do not expect is a failure"
)]

mod access;
mod admin;
mod cli;
mod cluster;
mod damage;
mod failover;
mod harness;
mod migration;
mod mqtt;
mod resources;
mod sinks;
mod storage;
mod transports;
mod upgrade;
