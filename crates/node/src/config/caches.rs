//! The default sizes of caches and buffers, as shares of the memory that the node may use
//! (decision 0064).

use super::limits::MemoryHigh;

const MIB: u64 = 1 << 20;

/// The memory from which default sizes are derived.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheSizes {
    memory_bytes: u64,
}

impl CacheSizes {
    /// Uses the available memory, or less if `memory_high` is below its default of 80% of that.
    pub(super) fn new(available_bytes: Option<u64>, memory_high: MemoryHigh) -> Self {
        let high = memory_high.bytes(available_bytes).unwrap_or(u64::MAX);
        let implied = high.saturating_add(high / 4);
        Self {
            memory_bytes: implied.min(available_bytes.unwrap_or(u64::MAX)),
        }
    }

    /// Returns the default of `limits.buffers_max_bytes`.
    pub(super) fn client_buffers(self) -> u64 {
        self.share(16).clamp(16 * MIB, 256 * MIB)
    }

    /// Returns the default of `storage.block_cache`.
    pub(super) fn block_cache(self) -> u64 {
        self.share(32).clamp(8 * MIB, 32 * MIB)
    }

    /// Returns the default of `storage.state_cache`.
    pub(super) fn state_cache(self) -> u64 {
        self.share(64).clamp(4 * MIB, 16 * MIB)
    }

    /// Returns the memory for the newest log entries.
    pub(super) fn log_tail(self) -> u64 {
        self.share(128).clamp(4 * MIB, 16 * MIB)
    }

    /// Returns the size of a write buffer. Several write-ahead log files of that size remain on
    /// disk, so it is also small compared with `storage.disk_max`.
    pub(super) fn write_buffer(self, disk_max: u64) -> u64 {
        match disk_max {
            0 => self.log_tail(),
            _ => self.log_tail().min(disk_max / 32).max(MIB),
        }
    }

    /// Returns a fraction of the memory, rounded to whole MiB.
    fn share(self, divisor: u64) -> u64 {
        (self.memory_bytes / divisor + MIB / 2) / MIB * MIB
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_mib(available_bytes: Option<u64>, memory_high: MemoryHigh) -> [u64; 5] {
        let sizes = CacheSizes::new(available_bytes, memory_high);
        [
            sizes.client_buffers(),
            sizes.block_cache(),
            sizes.state_cache(),
            sizes.log_tail(),
            sizes.write_buffer(0),
        ]
        .map(|bytes| bytes / MIB)
    }

    #[test]
    fn caches_follow_the_lower_of_the_available_memory_and_memory_high() {
        let (small, large) = ([32, 16, 8, 4, 4], [256, 32, 16, 16, 16]);
        let default = MemoryHigh::Percent(80);
        assert_eq!(in_mib(Some(512 * MIB), default), small);
        assert_eq!(in_mib(Some(512 * MIB), MemoryHigh::Off), small);
        assert_eq!(in_mib(Some(4096 * MIB), MemoryHigh::Percent(10)), small);
        assert_eq!(in_mib(None, MemoryHigh::Bytes(410 * MIB)), small);
        assert_eq!(in_mib(Some(4096 * MIB), default), large);
        assert_eq!(in_mib(None, default), large);
        assert_eq!(in_mib(None, MemoryHigh::Bytes(1)), [16, 8, 4, 4, 4]);
    }

    #[test]
    fn write_buffers_are_small_compared_with_the_disk_limit() {
        let sizes = CacheSizes::new(None, MemoryHigh::Off);
        let buffers = [1, 64 * MIB, 1024 * MIB].map(|disk_max| sizes.write_buffer(disk_max));
        assert_eq!(buffers, [MIB, 2 * MIB, 16 * MIB]);
    }
}
