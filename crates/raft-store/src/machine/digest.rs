//! PURE. A digest of a shard's state, to compare replicas at the same log index.

use xxhash_rust::xxh3::Xxh3;

use crate::machine::Machine;
use crate::model::encoding::{encode_key, encode_record};

impl Machine {
    /// Hashes the state to compare replicas. Equal states have equal digests, whether live or
    /// replayed and regardless of what is in memory. Body contents are excluded: they never change,
    /// and the tables verify them. O(state).
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hasher = Xxh3::new();
        for key in self.keys() {
            let Some(record) = self.record(&key) else {
                continue;
            };
            for part in [encode_key(&key), encode_record(&record)] {
                hasher.update(&u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
                hasher.update(&part);
            }
        }
        hasher.digest()
    }
}
