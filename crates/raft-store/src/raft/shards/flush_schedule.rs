//! Decides when the state tables are made durable. Performs no I/O.
//!
//! The log holds everything since the last flush, so a flush only shortens the replay at the next
//! start and lets deleted rows be compacted. Each one writes a file that must be compacted later.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(30);
/// Bytes of entries, over all shards, after which the replay would take seconds.
const AFTER_BYTES: u64 = 64 << 20;
/// Replaces [`INTERVAL`] while disk space is tight, because only flushed deletions free space.
const TIGHT_INTERVAL: Duration = Duration::from_secs(2);
/// Replaces [`INTERVAL`] while there is little to replay and little space to free, which spares the
/// flash memory of a small device.
const QUIET_INTERVAL: Duration = Duration::from_hours(1);
const QUIET_BYTES_MAX: u64 = 64 << 10;
const QUIET_STATE_BYTES_MAX: u64 = 16 << 20;

/// What has happened since the last flush.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unflushed {
    pub(super) age: Duration,
    /// Bytes of the entries that were applied.
    pub(super) bytes: u64,
    /// The size of the state database on disk.
    pub(super) state_bytes: u64,
    pub(super) is_disk_tight: bool,
}

impl Unflushed {
    pub(super) fn is_due(self) -> bool {
        let interval = if self.is_disk_tight {
            TIGHT_INTERVAL
        } else if self.bytes < QUIET_BYTES_MAX && self.state_bytes < QUIET_STATE_BYTES_MAX {
            QUIET_INTERVAL
        } else {
            INTERVAL
        };
        self.age >= interval || self.bytes >= AFTER_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due_after_s(bytes: u64, state_bytes: u64, is_disk_tight: bool) -> Option<u64> {
        (0..10_000).find(|&seconds| {
            let unflushed = Unflushed {
                age: Duration::from_secs(seconds),
                bytes,
                state_bytes,
                is_disk_tight,
            };
            unflushed.is_due()
        })
    }

    #[test]
    fn only_a_quiet_node_with_a_small_state_and_free_space_waits_for_an_hour() {
        let (few, small) = (QUIET_BYTES_MAX - 1, QUIET_STATE_BYTES_MAX - 1);
        assert_eq!(due_after_s(few, small, false), Some(3_600));
        assert_eq!(due_after_s(few + 1, small, false), Some(30));
        assert_eq!(due_after_s(few, small + 1, false), Some(30));
        assert_eq!(due_after_s(few, small, true), Some(2));
    }

    #[test]
    fn a_long_replay_is_cut_at_once() {
        assert_eq!(due_after_s(AFTER_BYTES - 1, 0, false), Some(30));
        assert_eq!(due_after_s(AFTER_BYTES, 0, false), Some(0));
    }
}
