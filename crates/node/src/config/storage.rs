//! `[storage]`: cache size, log compaction and disk limits.

use super::caches::CacheSizes;
use super::limits::LimitsConfig;
use super::reader::Reader;
use super::value::Table;

/// `[storage]`: cache size, log compaction and disk limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageConfig {
    /// `block_cache`, 8MiB..1TiB: the size of the RocksDB block cache. Default 1/32 of the memory,
    /// up to 32MiB, because a backlog fills any cache.
    pub(crate) block_cache_bytes: u64,
    /// `state_cache`, 0..1TiB: the queue segments, message bodies and retained payloads that this
    /// node caches. Default 1/64 of the memory, up to 16MiB.
    pub(crate) state_cache_bytes: u64,
    /// The size of each write buffer of the databases, derived from the memory and `disk_max`.
    pub(crate) write_buffer_bytes: u64,
    /// The memory for the newest log entries, derived from the memory.
    pub(crate) log_tail_bytes: u64,
    /// `segment_messages`, 1..4096: the deliveries in one stored segment of a queue. The leader's
    /// value applies to the whole cluster. Default 64.
    pub(crate) segment_messages: u32,
    /// `snapshot_after`, 10..1000000000: the number of log entries after which a shard's log is
    /// compacted up to its saved state. A node that lags further catches up from a snapshot.
    /// Default 100000, which is minutes of full load and bounds the replay at a restart.
    pub(crate) snapshot_after: u64,
    /// `min_free_disk`, 0..1048576GiB: with less free space on the disk of `node.data_dir`, this
    /// node rejects requests that grow the stored state until free space is 5% above the limit. 0
    /// disables the limit. Default 1GiB, which leaves space for in-flight writes and compaction.
    pub(crate) min_free_disk: u64,
    /// `disk_max`, 0..1048576GiB: like `min_free_disk`, but applies once this node's data exceeds
    /// the limit, until it is 5% below. Default 0 (unlimited).
    pub(crate) disk_max: u64,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table, limits: &LimitsConfig) -> StorageConfig {
    let sizes = CacheSizes::new(reader.memory_bytes, limits.memory_high);
    let mut section = reader.section(root, "storage");
    let disk_max = section.size("disk_max", 0, 0..=1 << 50);
    let config = StorageConfig {
        block_cache_bytes: section.size("block_cache", sizes.block_cache(), 8 << 20..=1 << 40),
        state_cache_bytes: section.size("state_cache", sizes.state_cache(), 0..=1 << 40),
        write_buffer_bytes: sizes.write_buffer(disk_max),
        log_tail_bytes: sizes.log_tail(),
        segment_messages: section.integer("segment_messages", 64, 1..=4_096),
        snapshot_after: section.integer("snapshot_after", 100_000, 10..=1_000_000_000),
        min_free_disk: section.size("min_free_disk", 1 << 30, 0..=1 << 50),
        disk_max,
    };
    section.finish();
    config
}
