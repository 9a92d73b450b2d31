//! `[storage]`: cache size, log compaction and disk limits.

use super::reader::Reader;
use super::value::Table;

/// `[storage]`: cache size, log compaction and disk limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageConfig {
    /// `block_cache`, 8MiB..1TiB: the size of the RocksDB block cache. Default 256MiB. Table scans
    /// and message bodies bypass the cache, so it stays mostly empty on a node with few sessions.
    pub(crate) block_cache_bytes: u64,
    /// `snapshot_after`, 10..1000000000: the number of log entries after which a shard's log is
    /// compacted up to its saved state. A node that lags further catches up from a snapshot.
    /// Default 100000, which is minutes of full load and bounds the replay at a restart.
    pub(crate) snapshot_after: u64,
    /// `min_free_disk`, 0..1048576GiB: with less free space on the disk of `node.data_dir`, this
    /// node rejects QoS 1, QoS 2 and retained messages until free space is 5% above the limit. 0
    /// disables the limit. Default 1GiB, which leaves space for in-flight writes and compaction.
    pub(crate) min_free_disk: u64,
    /// `disk_max`, 0..1048576GiB: like `min_free_disk`, but applies once this node's data exceeds
    /// the limit, until it is 5% below. Default 0 (unlimited).
    pub(crate) disk_max: u64,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> StorageConfig {
    let mut section = reader.section(root, "storage");
    let config = StorageConfig {
        block_cache_bytes: section.size("block_cache", 256 << 20, 8 << 20..=1 << 40),
        snapshot_after: section.integer("snapshot_after", 100_000, 10..=1_000_000_000),
        min_free_disk: section.size("min_free_disk", 1 << 30, 0..=1 << 50),
        disk_max: section.size("disk_max", 0, 0..=1 << 50),
    };
    section.finish();
    config
}
