//! Persistent storage in RocksDB: the Raft log, the state tables, and the history they belong to.

pub mod db;
pub mod directory_sync;
pub mod entry;
pub mod error;
pub mod history;
pub mod log_store;
pub mod log_writer;
pub(crate) mod retention;
pub mod type_config;
pub(crate) mod wal;
