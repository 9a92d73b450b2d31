//! Whole-system tests with the real binary: three processes, real RocksDB, kill -9, clients that
//! control and record every packet. Each scenario runs for 3.1.1 and 5.0, with clients in every
//! shard, so some of them led by the node that is killed and some not.
//!
//! A failing test prints its seed, all packets and the ends of the nodes' logs.
//! `HOLDFAST_TEST_SEED` repeats the random choices, `HOLDFAST_TEST_SCALE` lengthens the random
//! tests.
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
mod failover;
mod harness;
mod migration;
mod mqtt;
mod resources;
mod storage;
mod transports;
mod upgrade;
