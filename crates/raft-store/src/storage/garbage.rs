//! Decides when the state database is compacted to free the space of deleted rows.
//!
//! Compacting after each flush of deletions would make draining a backlog quadratic. RocksDB counts
//! the deleted rows but not their bytes, so a few deletions may hide most of the space.

use std::time::Duration;

/// The state is compacted when a third of its rows are deleted, and those are this many or it has
/// this size.
const DELETED_SHARE_DIVISOR: u64 = 3;
const DELETIONS_MIN: u64 = 2048;
const STATE_BYTES_MIN: u64 = 16 << 20;
/// Replaces [`DELETED_SHARE_DIVISOR`] while disk space is low.
const SHORTAGE_DELETED_SHARE_DIVISOR: u64 = 20;
/// A few deleted rows may be large, so they are compacted after this many seconds per MiB of state:
/// about a hundred times what that takes.
const FEW_DELETIONS_SECONDS_PER_MIB: u64 = 2;

/// What is known about the unused space in the state database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Garbage {
    pub(crate) values: u64,
    pub(crate) deletions: u64,
    pub(crate) state_bytes: u64,
    /// About the free space that one compaction needs. While disk space is low, a state up to this
    /// size is compacted after any change.
    pub(crate) compaction_bytes: u64,
    /// Whether entries were applied since the last compaction.
    pub(crate) has_changed: bool,
    /// How long a compaction has been allowed.
    pub(crate) age: Duration,
}

impl Garbage {
    /// Returns whether to compact now. `free_bytes` is given while disk space is low.
    pub(crate) fn is_worth_compacting(self, free_bytes: Option<u64>) -> bool {
        let divisor = free_bytes.map_or(DELETED_SHARE_DIVISOR, |_| SHORTAGE_DELETED_SHARE_DIVISOR);
        let is_large_share = self.deletions >= self.values / divisor;
        if is_large_share && self.deletions >= DELETIONS_MIN {
            return true;
        }
        let Some(free_bytes) = free_bytes else {
            let seconds = (self.state_bytes >> 20).saturating_mul(FEW_DELETIONS_SECONDS_PER_MIB);
            let is_due = is_large_share || self.age.as_secs() >= seconds;
            return is_due && self.deletions > 0 && self.state_bytes >= STATE_BYTES_MIN;
        };
        let is_small = self.state_bytes <= self.compaction_bytes;
        let fits = self.state_bytes.min(self.compaction_bytes) <= free_bytes / 3 * 2;
        // If most rows are deleted, a compaction writes little, however large they were.
        let is_mostly_deleted = self.deletions > self.values / 2;
        is_mostly_deleted || (fits && (self.deletions > 0 || (is_small && self.has_changed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 400 deleted rows among many others.
    const FEW: Garbage = Garbage {
        values: 100_000,
        deletions: 400,
        state_bytes: 600 << 20,
        compaction_bytes: 256 << 20,
        has_changed: true,
        age: Duration::ZERO,
    };

    #[test]
    fn few_deletions_are_compacted_in_a_shortage_if_there_is_space_and_otherwise_late() {
        assert!(FEW.is_worth_compacting(Some(1 << 30)));
        assert!(!FEW.is_worth_compacting(Some(100 << 20)));
        assert!(!FEW.is_worth_compacting(None));
        let age = Duration::from_secs(1200);
        assert!(Garbage { age, ..FEW }.is_worth_compacting(None));
        assert!(Garbage { values: 900, ..FEW }.is_worth_compacting(None));
    }

    #[test]
    fn a_drained_state_of_few_large_rows_is_compacted_on_a_full_disk() {
        let drained = Garbage { values: 410, ..FEW };
        assert!(drained.is_worth_compacting(Some(10 << 20)));
    }

    #[test]
    fn a_large_state_without_deletions_is_never_compacted() {
        let clean = Garbage {
            deletions: 0,
            age: Duration::MAX,
            ..FEW
        };
        assert!(!clean.is_worth_compacting(None));
        assert!(!clean.is_worth_compacting(Some(1 << 40)));
    }
}
