//! The share of the process's open file limit that the two databases use.

use rocksdb::Options;
use rustix::process::{Resource, getrlimit};

/// Each database keeps one in this many of the process's file descriptors for its table files.
const TABLE_SHARE_DIVISOR: u64 = 16;
/// RocksDB raises a lower `max_open_files` to this value.
const TABLE_FILES_MIN: u64 = 20;
/// From this share on, a database keeps all of its tables open, because the share holds a terabyte.
/// Only then does RocksDB validate every table when it opens the database, instead of on first use.
const ALL_TABLES_FILES: u64 = 16_384;
/// The files of both databases that their table caches do not limit: write-ahead logs, manifests,
/// locks, the output of flushes and compactions, and the tables that these or an iterator read.
const OTHER_FILES: u64 = 96;
/// RocksDB rounds the capacity of each shard of the table cache up, so many shards would exceed a
/// small share.
const TABLE_CACHE_SHARD_BITS: i32 = 2;

/// Returns the number of file descriptors to reserve for storage in a process with this open file
/// limit.
#[must_use]
pub fn storage_files_max(limit: u64) -> u64 {
    2 * table_files(limit) + OTHER_FILES
}

/// Makes a database stay within its share of the current open file limit, however large it grows.
pub(super) fn limit_tables(options: &mut Options) {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    if let Some(files) = max_open_files(limit) {
        options.set_max_open_files(files);
        options.set_table_cache_num_shard_bits(TABLE_CACHE_SHARD_BITS);
    }
}

/// Returns RocksDB's option `max_open_files`, or `None` to keep all tables open.
fn max_open_files(limit: u64) -> Option<i32> {
    let files = table_files(limit);
    if files >= ALL_TABLES_FILES {
        return None;
    }
    i32::try_from(files).ok()
}

fn table_files(limit: u64) -> u64 {
    (limit / TABLE_SHARE_DIVISOR).max(TABLE_FILES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_tables_are_limited_unless_the_limit_is_high() {
        assert_eq!(max_open_files(256), Some(20));
        assert_eq!(max_open_files(1_024), Some(64));
        assert_eq!(max_open_files(262_143), Some(16_383));
        assert_eq!(max_open_files(262_144), None);
    }
}
