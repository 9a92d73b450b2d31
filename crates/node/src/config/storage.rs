//! `[storage]`: cache size, log compaction and disk limits.

use super::caches::CacheSizes;
use super::limits::LimitsConfig;
use super::reader::Reader;
use super::value::Table;

/// `min_free_disk = "auto"` is this size, or a quarter of a smaller disk.
const AUTO_MIN_FREE_BYTES: u64 = 1 << 30;
/// Flushes and compactions need the free space of this many write buffers: 16 for a level of the
/// state, and as much again for level 0 and the writes between two checks.
const WORKING_WRITE_BUFFERS: u64 = 32;
const WRITE_BUFFER_BYTES_MIN: u64 = 1 << 20;

/// `[storage]`: cache size, log compaction and disk limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageConfig {
    /// `block_cache`, 8MiB..1TiB: the size of the RocksDB block cache. Default 1/32 of the memory,
    /// up to 32MiB, because a backlog fills any cache.
    pub(crate) block_cache_bytes: u64,
    /// `state_cache`, 0..1TiB: the queue segments, message bodies and retained payloads that this
    /// node caches. Default 1/64 of the memory, up to 16MiB.
    pub(crate) state_cache_bytes: u64,
    /// The size of each write buffer on a large disk, derived from the memory and `disk_max`.
    write_buffer_bytes: u64,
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
    /// disables the limit. Default `auto` (`None`). See [`Self::min_free`].
    pub(crate) min_free_disk: Option<u64>,
    /// `disk_max`, 0..1048576GiB: like `min_free_disk`, but applies once this node's data exceeds
    /// the limit, until it is 5% below. Default 0 (unlimited).
    pub(crate) disk_max: u64,
}

impl StorageConfig {
    /// Returns the size of each write buffer on a disk of this size, such that the working space is
    /// at most a quarter of the disk.
    pub(crate) fn write_buffer(&self, disk_bytes: u64) -> u64 {
        let share = disk_bytes / 4 / WORKING_WRITE_BUFFERS;
        (self.write_buffer_bytes).min(share.max(WRITE_BUFFER_BYTES_MIN))
    }

    /// Returns the free space that the databases need on a disk of this size.
    pub(crate) fn working_space(&self, disk_bytes: u64) -> u64 {
        self.write_buffer(disk_bytes)
            .saturating_mul(WORKING_WRITE_BUFFERS)
    }

    /// Returns the effective `min_free_disk` on a disk of this size: at least the working space,
    /// unless the limit is disabled.
    pub(crate) fn min_free(&self, disk_bytes: u64) -> u64 {
        let auto = AUTO_MIN_FREE_BYTES.min(disk_bytes / 4);
        match self.min_free_disk.unwrap_or(auto) {
            0 => 0,
            bytes => bytes.max(self.working_space(disk_bytes)),
        }
    }

    /// Returns the default configuration with these disk limits and write buffers of 16 MiB.
    #[cfg(test)]
    pub(crate) fn with_limits(min_free_disk: Option<u64>, disk_max: u64) -> Self {
        Self {
            min_free_disk,
            disk_max,
            write_buffer_bytes: 16 << 20,
            ..super::Config::default().storage
        }
    }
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
        min_free_disk: section.unless_auto("min_free_disk", |section, key| {
            section.size(key, AUTO_MIN_FREE_BYTES, 0..=1 << 50)
        }),
        disk_max,
    };
    section.finish();
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_free_space_limit_suits_the_disk_and_covers_a_compaction() {
        let effective_mib = |configured_mib: Option<u64>, disk_mib: u64| {
            let config = StorageConfig::with_limits(configured_mib.map(|mib| mib << 20), 0);
            config.min_free(disk_mib << 20) >> 20
        };
        let auto = [1_024, 2_048, 4_096, 100_000].map(|disk| effective_mib(None, disk));
        assert_eq!(auto, [256, 512, 1_024, 1_024]);
        assert_eq!(effective_mib(Some(200), 700), 200);
        assert_eq!(effective_mib(Some(20), 700), 175);
        assert_eq!(effective_mib(Some(20), 100_000), 512);
        assert_eq!(effective_mib(Some(0), 700), 0);
    }
}
