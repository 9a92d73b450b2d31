//! Finds the damage in a manifest on which RocksDB would loop forever.
//!
//! A manifest has blocks of 32 KiB, and records with the header `crc32c u32 | length u16 LE | type u8`.
//! If a damaged type is one that only recycled write-ahead files use, RocksDB reads that header again
//! and again, without verifying the checksum.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

const BLOCK_BYTES: u64 = 32 * 1024;
const RECYCLABLE_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Returns whether a record of this manifest has the type of a recycled file.
pub(super) fn has_recyclable_record(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let mut block = Vec::new();
    while (&file).take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        let mut records = block.as_slice();
        while let [_, _, _, _, low, high, record_type, rest @ ..] = records {
            if RECYCLABLE_TYPES.contains(record_type) {
                return Ok(true);
            }
            let length = usize::from(u16::from_le_bytes([*low, *high]));
            // RocksDB skips the rest of a block after zeroed space, which a torn write can leave.
            if *record_type == 0 && length == 0 {
                break;
            }
            records = rest.get(length..).unwrap_or_default();
        }
        block.clear();
    }
    Ok(false)
}
