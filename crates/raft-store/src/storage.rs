//! Persistent storage in RocksDB: the Raft log, the state tables, and the history they belong to.
//!
//! | File | Purpose |
//! |---|---|
//! | `blocking.rs` | Waiting for a lock or the disk without stalling the async runtime |
//! | `config_error.rs` | Errors in the configuration of the store |
//! | `db.rs` | The log and state databases: options, key layout, reads and writes |
//! | `directory_sync.rs` | Durable creation and renaming of directory entries |
//! | `entry.rs` | Encoding of log entries, votes and memberships |
//! | `error.rs` | Storage and write errors |
//! | `history.rs` | Cluster IDs, and detection of diverged logs |
//! | `inspection.rs` | The read-only check of log and state at startup |
//! | `log_store.rs` | The Raft log of one shard, as openraft's storage interface |
//! | `log_writer.rs` | The thread that writes and fsyncs the logs of all shards |
//! | `open_files.rs` | The share of the open file limit that the databases use |
//! | `retention.rs` | When and how far a log is compacted |
//! | `type_config.rs` | Type declarations for openraft |
//! | `wal.rs` | Detection of write-ahead log corruption at startup |

pub(crate) mod blocking;
pub mod config_error;
pub mod db;
pub mod directory_sync;
pub mod entry;
pub mod error;
pub(crate) mod garbage;
pub mod history;
pub(crate) mod inspection;
pub mod log_store;
pub mod log_writer;
pub(crate) mod open_files;
pub(crate) mod retention;
pub mod type_config;
pub(crate) mod wal;
