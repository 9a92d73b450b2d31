//! Gives each large log entry a table block of its own, between two small blocks.
//!
//! A compaction or an iterator keeps one block of every level-0 file in memory, and the log has dozens of
//! those files. RocksDB never splits a value, so each of those blocks could be as large as a whole message.
//! With small blocks on both sides, a file waits on a small block until its large entry is next.
//!
//! The small blocks hold *separators*, which are deletions of keys that never exist. No reader sees them,
//! so earlier releases can still open the log, and a compaction discards them.

use rocksdb::WriteBatch;

use super::{ENTRY, log_key};
use crate::model::ids::ShardId;

/// Entries from this size on get separators. The blocks of smaller entries take at most this much memory
/// per file.
pub(super) const LARGE_ENTRY_BYTES: usize = 256 << 10;
/// RocksDB ends a block once the block has reached this size, which is its default.
const BLOCK_BYTES: usize = 4096;

/// Adds the separators around the entry at `index`.
pub(super) fn add_around(batch: &mut WriteBatch, shard: ShardId, index: u64) {
    let previous = index.saturating_sub(1);
    // The manifest records the first and the last key of each file, so those keys must be short.
    batch.delete(key_after(shard, previous, 1));
    // This key fills the current block, so that the entry starts a new one.
    batch.delete(key_after(shard, previous, BLOCK_BYTES));
    batch.delete(key_after(shard, index, 1));
}

/// Returns a key that sorts between the entry at `index` and the next entry.
fn key_after(shard: ShardId, index: u64, padding_bytes: usize) -> Vec<u8> {
    let mut key = log_key(shard, ENTRY, index).to_vec();
    key.resize(key.len() + padding_bytes, 0);
    key
}
