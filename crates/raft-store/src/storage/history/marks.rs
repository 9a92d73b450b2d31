//! Hashes of a few committed entries of each leader, retained after log compaction.
//!
//! A node whose disk was reverted can win the same term twice. Its two leaderships then write
//! entries with equal ids, which differ only in content. Leadership never outlasts a process, so
//! they differ from their first entries on.

use std::collections::BTreeMap;

use super::lineage::LEADERS_MAX;
use crate::proto::holdfast::raft::v1 as wire;

/// The marked entries of a leader, counted from its first one. There are several because only
/// entries with commands have a hash, and because the first commands can repeat exactly.
const OFFSETS: [u64; 4] = [1, 4, 16, 64];
/// Maximum number of marks: enough for every leader in a lineage.
const MARKS_MAX: usize = LEADERS_MAX * OFFSETS.len();

/// Hashes of committed entries, by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<u64, u64>);

impl Marks {
    /// Records the entry at `index` if it is at a marked offset from `first`, its leader's first
    /// entry.
    pub(super) fn record(&mut self, first: u64, index: u64, hash: impl FnOnce() -> u64) {
        if OFFSETS.contains(&index.saturating_sub(first)) {
            self.0.insert(index, hash());
            if self.0.len() > MARKS_MAX {
                self.0.pop_first();
            }
        }
    }

    /// Returns whether the entry at `index` is marked with a different hash.
    pub(super) fn contradicts(&self, index: u64, hash: impl FnOnce() -> u64) -> bool {
        self.0.get(&index).is_some_and(|own| *own != hash())
    }

    /// Returns whether both sides have marked the same entry with different hashes.
    pub(super) fn diverges_from(&self, other: &Self) -> bool {
        let mut marks = other.0.iter();
        marks.any(|(index, hash)| self.contradicts(*index, || *hash))
    }

    pub(crate) fn to_wire(&self) -> Vec<wire::Mark> {
        let marks = self.0.iter().map(|(index, hash)| (*index, *hash));
        marks
            .map(|(index, hash)| wire::Mark { index, hash })
            .collect()
    }

    pub(crate) fn from_wire(marks: &[wire::Mark]) -> Self {
        let marks = marks.iter().rev().take(MARKS_MAX);
        Self(marks.map(|mark| (mark.index, mark.hash)).collect())
    }
}
