//! The load generator and benchmark suite.
//!
//! - [`run`] executes a [`workload`] and returns a [`report`].
//! - Each [`payload`] carries its publisher, sequence number and scheduled time, from which the
//!   [`ledger`] checks loss, duplicates and order, and [`latency`] is measured.
//! - Resource usage is read from the operating system ([`process`]) and the brokers' metrics
//!   ([`scrape`]) while no message is in flight.
//! - [`suite`] starts each [`broker`] in turn and fills the results [`table`].
//! - [`fleet`] measures a cluster with many sessions, long queues and mass reconnections.
//!
//! The generator shares the machine with the brokers, so it uses one thread, copies each PUBLISH
//! from a [`template`], and reads and writes at most once per wakeup.

pub mod broker;
pub mod client;
pub mod connection;
pub mod error;
pub mod fleet;
pub mod idle;
pub mod latency;
pub mod ledger;
pub mod pacer;
pub mod payload;
pub mod picture;
pub mod process;
pub mod publisher;
pub mod queue;
pub mod report;
pub mod run;
pub mod scrape;
pub mod shared;
pub mod subscriber;
pub mod suite;
pub mod table;
pub mod template;
pub mod workload;
