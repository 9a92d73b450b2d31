//! The data directory, snapshots and backups.

mod backup;
mod backup_streams;
mod disk_full;
mod durable_names;
mod fsync;
mod interrupted_start;
pub(crate) mod paging;
pub(crate) mod snapshots;
