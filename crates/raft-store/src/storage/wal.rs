//! Distinguishes a torn final write from corruption in the write-ahead log, before RocksDB opens
//! it.
//!
//! RocksDB's point-in-time recovery (the only mode compatible with recycled files) drops everything
//! after the first unreadable record. That is correct for a torn write, which never finished and so
//! was never acknowledged. If the record was damaged later, it would silently lose acknowledged
//! entries. The two cases can be distinguished because each write is synced before the next one
//! starts: **if a later write follows an unreadable record, then that record was once on disk and
//! acknowledged.**
//!
//! RocksDB does not detect every gap either. It skips zeroed space and missing files, and it treats
//! a record with another log number as old content of a recycled file, after which it silently
//! drops all later files unless their sequence numbers follow. So **the sequence numbers must be
//! contiguous from the tables through every live file**, however a file ends.
//!
//! These do not indicate corruption:
//! - Files waiting to be recycled are obsolete; the manifest specifies which files are live.
//! - RocksDB starts a new file with an empty write while it is still repairing a torn write, and a
//!   crash may leave both. Only a write that changes something counts.
//! - A torn write may contain a client's payload that looks like a record. Within a file, a write
//!   counts only if its sequence number can follow the preceding one, which clients do not know.
//!
//! The loss of the last writes, or of the newest of several live files, cannot be detected: both
//! look like a crash before those writes.
//!
//! The format is RocksDB's: blocks of 32 KiB, and records with the header
//! `crc32c masked u32 LE | length u16 LE | type u8 | log number u32 LE`. No record crosses a block
//! boundary. A write starts with `sequence u64 LE | number of changes u32 LE`, and each change
//! takes the next sequence number.
//!
//! The file `wal_start` holds, as decimal text, the number of the log file that the last open
//! created. `wal_start.new` exists while an open is in progress.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::storage::directory_sync::sync_parent;
use crate::storage::error::LogDamage;

const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 11;
pub(crate) const START_FILE: &str = "wal_start";
const OPENING_FILE: &str = "wal_start.new";

/// Record types of recyclable files. RocksDB has others for non-recyclable files, which Holdfast
/// never writes.
const FULL: u8 = 5;
const FIRST: u8 = 6;
const MIDDLE: u8 = 7;
const LAST: u8 = 8;

/// What has been flushed to table files, according to the manifest.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flushed {
    /// Sequence number of the last change in a table.
    pub(crate) last_sequence: u64,
    /// Log files with lower numbers are obsolete.
    pub(crate) first_live_file: u64,
}

/// Scans all live log files. Returns `Ok(Some(…))` if acknowledged writes are lost, and `Ok(None)`
/// if the log is intact or only its final write is torn.
///
/// Reads the write-ahead log once (bounded by the write buffers), with one fsync per file.
pub(crate) fn find_corruption(directory: &Path, flushed: Flushed) -> io::Result<Option<LogDamage>> {
    let mut files = log_files(directory)?;
    files.retain(|(number, _)| *number >= flushed.first_live_file);
    let required = read_start(directory)?.max(flushed.first_live_file);
    let newest = files.last().map_or(0, |(number, _)| *number);
    // The empty file that an interrupted open created need not have reached the disk.
    if newest < required && !directory.join(OPENING_FILE).try_exists()? {
        return Ok(Some(LogDamage::MissingFile { number: required }));
    }
    let mut expected = flushed.last_sequence.saturating_add(1);
    for (number, file) in files {
        // After a kill, the last write may be only in the page cache. Recovery continues from its
        // sequence number, so it must survive a power failure.
        File::open(&file)?.sync_data()?;
        let scan = scan(&fs::read(&file)?, number);
        if let Some(offset) = scan.corrupt_at {
            return Ok(Some(LogDamage::Record { file, offset }));
        }
        let Some(found) = scan.first_change else {
            continue;
        };
        if found > expected {
            return Ok(Some(LogDamage::Gap {
                file,
                expected,
                found,
            }));
        }
        expected = expected.max(scan.next.unwrap_or(0));
    }
    Ok(None)
}

/// Records that RocksDB is about to replace the log files. Durable when it returns.
pub(crate) fn record_opening(directory: &Path) -> io::Result<()> {
    let opening = directory.join(OPENING_FILE);
    File::create(&opening)?.sync_all()?;
    sync_parent(&opening)
}

/// Records the log file that the open created. Called before the first write; durable when it
/// returns.
pub(crate) fn record_opened(directory: &Path) -> io::Result<()> {
    let (newest, path) = log_files(directory)?.pop().ok_or(io::ErrorKind::NotFound)?;
    File::open(path)?.sync_all()?;
    let opening = directory.join(OPENING_FILE);
    let mut file = File::create(&opening)?;
    file.write_all(newest.to_string().as_bytes())?;
    file.sync_all()?;
    let start = directory.join(START_FILE);
    fs::rename(&opening, &start)?;
    sync_parent(&start)
}

fn read_start(directory: &Path) -> io::Result<u64> {
    match fs::read(directory.join(START_FILE)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes)
            .trim()
            .parse()
            .map_err(|error| {
                let problem = format!(
                    "the file {START_FILE} does not contain a number ({error}); it has no data, so \
                     as an exception to the following, delete it if it is the only damage"
                );
                io::Error::new(io::ErrorKind::InvalidData, problem)
            }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Returns the log files with their numbers, oldest first.
pub(crate) fn log_files(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    let items = match fs::read_dir(directory) {
        Ok(items) => items,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        Err(error) => return Err(error),
    };
    for item in items {
        let path = item?.path();
        if path.extension().is_none_or(|extension| extension != "log") {
            continue;
        }
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str())
            .and_then(|stem| stem.parse().ok());
        if let Some(number) = number {
            files.push((number, path));
        }
    }
    files.sort();
    Ok(files)
}

struct Scan {
    /// Sequence number of the first write that changes something.
    first_change: Option<u64>,
    /// Sequence number that follows the last readable write.
    next: Option<u64>,
    /// Offset of an unreadable record that a later write follows.
    corrupt_at: Option<u64>,
}

fn scan(bytes: &[u8], number: u64) -> Scan {
    let mut first_change = None;
    let mut expected = Expected::default();
    let mut head = Vec::new();
    let mut offset = 0;
    loop {
        let left = BLOCK_BYTES - offset % BLOCK_BYTES;
        if left < HEADER_BYTES {
            // Too short for a header: the next record starts in the next block.
            offset += left;
            continue;
        }
        let Some(record) = Record::read(bytes, offset, number).filter(Record::is_intact) else {
            break;
        };
        offset += record.bytes.len();
        if record.begins_write() {
            head.clear();
        }
        head.extend(record.payload().iter().take(WRITE_HEAD_BYTES - head.len()));
        let write = WriteHead::read(&head);
        if let Some(write) = write.filter(|write| write.changes > 0) {
            first_change.get_or_insert(write.sequence);
        }
        if !matches!(record.kind, FIRST | MIDDLE) {
            expected = Expected {
                sequence: write.and_then(WriteHead::next),
                offset,
            };
        }
    }
    let is_corrupt = has_later_write(bytes, offset + 1, number, expected);
    Scan {
        first_change,
        next: expected.sequence,
        corrupt_at: is_corrupt.then(|| u64::try_from(offset).unwrap_or(u64::MAX)),
    }
}

/// Constraints on the next write in a file.
#[derive(Clone, Copy, Default)]
struct Expected {
    /// Its sequence number, if known.
    sequence: Option<u64>,
    /// The lowest offset at which it can start.
    offset: usize,
}

impl Expected {
    /// Returns whether a write at `offset` can belong to this log, given that each change takes at
    /// least one byte.
    fn allows(self, write: WriteHead, offset: usize) -> bool {
        let distance = u64::try_from(offset.saturating_sub(self.offset)).unwrap_or(u64::MAX);
        self.sequence.is_none_or(|next| {
            write
                .sequence
                .checked_sub(next)
                .is_some_and(|ahead| ahead <= distance)
        })
    }
}

/// Returns whether a write of this log starts at or after `from`.
fn has_later_write(bytes: &[u8], from: usize, number: u64, expected: Expected) -> bool {
    let types = bytes.iter().enumerate().skip(from + TYPE_OFFSET);
    types
        .filter(|(_, kind)| matches!(**kind, FULL | FIRST))
        .filter_map(|(at, _)| {
            Some((
                at - TYPE_OFFSET,
                Record::read(bytes, at - TYPE_OFFSET, number)?,
            ))
        })
        .any(|(offset, record)| {
            // Verify the checksum last: it is slow, and a client's payload may contain many
            // plausible headers.
            let write = WriteHead::read(record.payload());
            write.is_none_or(|write| expected.allows(write, offset)) && record.is_intact()
        })
}

/// Offset of the type byte in a record.
const TYPE_OFFSET: usize = 6;

/// A candidate record of this log, not yet verified.
struct Record<'a> {
    kind: u8,
    checksum: u32,
    bytes: &'a [u8],
}

const WRITE_HEAD_BYTES: usize = 12;

/// The header of a write batch.
#[derive(Clone, Copy)]
struct WriteHead {
    sequence: u64,
    changes: u32,
}

impl WriteHead {
    fn read(payload: &[u8]) -> Option<Self> {
        let (sequence, rest) = payload.split_first_chunk()?;
        Some(Self {
            sequence: u64::from_le_bytes(*sequence),
            changes: u32::from_le_bytes(*rest.first_chunk()?),
        })
    }

    /// Returns the sequence number of the next write.
    fn next(self) -> Option<u64> {
        self.sequence.checked_add(u64::from(self.changes))
    }
}

impl<'a> Record<'a> {
    /// Returns the record at `offset`, if its header is valid and it is complete.
    fn read(bytes: &'a [u8], offset: usize, number: u64) -> Option<Self> {
        let header: &[u8; HEADER_BYTES] = bytes.get(offset..)?.first_chunk()?;
        let [c0, c1, c2, c3, l0, l1, kind, log @ ..] = *header;
        if !is_known(kind) || u32::from_le_bytes(log) != low_bits(number) {
            return None;
        }
        let length = HEADER_BYTES + usize::from(u16::from_le_bytes([l0, l1]));
        let left = BLOCK_BYTES - offset % BLOCK_BYTES;
        // A write continues in the next block only if this block is full.
        let fits = match kind {
            FIRST | MIDDLE => length == left,
            _ => length <= left,
        };
        if !fits {
            return None;
        }
        Some(Self {
            kind,
            checksum: u32::from_le_bytes([c0, c1, c2, c3]),
            bytes: bytes.get(offset..offset + length)?,
        })
    }

    /// Verifies the checksum, which covers everything from the type byte on.
    fn is_intact(&self) -> bool {
        let checked = self.bytes.get(TYPE_OFFSET..).unwrap_or_default();
        mask(crc32c(checked)) == self.checksum
    }

    fn begins_write(&self) -> bool {
        matches!(self.kind, FULL | FIRST)
    }

    fn payload(&self) -> &[u8] {
        self.bytes.get(HEADER_BYTES..).unwrap_or_default()
    }
}

fn low_bits(number: u64) -> u32 {
    u32::try_from(number & u64::from(u32::MAX)).unwrap_or(0)
}

fn is_known(kind: u8) -> bool {
    // RocksDB skips the last two.
    matches!(kind, FULL..=LAST | 11 | 131)
}

/// Masks a checksum as RocksDB does, so that checksums over data that contains checksums stay
/// strong.
fn mask(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Computes CRC-32C (Castagnoli) with a byte-wise table; 64 MiB take about 200 ms.
fn crc32c(bytes: &[u8]) -> u32 {
    const TABLE: [u32; 256] = crc32c_table();
    let step = |crc: u32, byte: &u8| {
        let [low, ..] = crc.to_le_bytes();
        (crc >> 8) ^ TABLE.get(usize::from(low ^ byte)).copied().unwrap_or(0)
    };
    !bytes.iter().fold(u32::MAX, step)
}

#[expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "constant, checked at compile time"
)]
const fn crc32c_table() -> [u32; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 {
                (crc >> 1) ^ 0x82f6_3b78
            } else {
                crc >> 1
            };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    const NUMBER: u64 = 9;
    /// The sequence number of the first write.
    const FIRST_SEQUENCE: u64 = 70_000;

    fn record_of(number: u32, kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut checked = vec![kind];
        checked.extend(number.to_le_bytes());
        checked.extend(payload);
        let mut record = mask(crc32c(&checked)).to_le_bytes().to_vec();
        record.extend(u16::try_from(payload.len()).unwrap().to_le_bytes());
        record.extend(checked);
        record
    }

    fn payload(sequence: u64, changes: u32, content: &[u8]) -> Vec<u8> {
        let mut payload = sequence.to_le_bytes().to_vec();
        payload.extend(changes.to_le_bytes());
        payload.extend(content);
        payload
    }

    /// Returns a write with one change, at the given position in the log.
    fn write(position: u64, content: &[u8]) -> Vec<u8> {
        record_of(9, FULL, &payload(FIRST_SEQUENCE + position, 1, content))
    }

    /// Returns the number of readable writes, or `None` if the file is corrupt.
    fn check(bytes: &[u8]) -> Option<u64> {
        let scan = scan(bytes, NUMBER);
        let writes = scan.next.map_or(0, |next| next - FIRST_SEQUENCE);
        scan.corrupt_at.is_none().then_some(writes)
    }

    #[test]
    fn the_checksum_is_castagnoli() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn a_cut_or_garbled_last_record_is_a_torn_end() {
        let mut log = [write(0, b"first"), write(1, b"second")].concat();
        assert_eq!(check(&log), Some(2));
        log.truncate(log.len() - 2);
        assert_eq!(check(&log), Some(1));
        log.extend([0; 2]);
        assert_eq!(check(&log), Some(1));
    }

    #[test]
    fn a_damaged_record_before_an_intact_one_is_corruption() {
        let log = [write(0, b"first"), write(1, b"second"), write(2, b"third")].concat();
        let second = write(0, b"first").len();
        let third = second + write(1, b"second").len();
        for at in second..third {
            let mut log = log.clone();
            log[at] ^= 1;
            assert_eq!(check(&log), None, "byte {at}");
        }
    }

    #[test]
    fn the_rest_of_the_torn_write_is_no_corruption() {
        let begin = payload(FIRST_SEQUENCE, 1, &[7; BLOCK_BYTES - HEADER_BYTES - 12]);
        let mut log = [record_of(9, FIRST, &begin), record_of(9, LAST, b"end")].concat();
        assert_eq!(check(&log), Some(1));
        log[HEADER_BYTES] ^= 1;
        assert_eq!(check(&log), Some(0));
        log[HEADER_BYTES] ^= 1;
        log.truncate(BLOCK_BYTES);
        assert_eq!(check(&log), Some(0));
    }

    #[test]
    fn what_an_earlier_use_of_the_file_left_is_no_corruption() {
        let stale = record_of(8, FULL, &payload(1, 1, b"an older and longer record"));
        let log = [write(0, b"new"), stale, vec![0; 64]].concat();
        assert_eq!(check(&log), Some(1));
    }

    /// A client's message in the torn write looks like a later write.
    #[test]
    fn what_a_client_sent_is_no_corruption() {
        let sent = [
            record_of(9, FULL, &payload(1, 1, b"too old")),
            record_of(9, FULL, &payload(FIRST_SEQUENCE + 9_000, 1, b"too new")),
            record_of(9, FIRST, b""),
        ];
        let mut log = [write(0, b"first"), write(1, &sent.concat())].concat();
        log.truncate(log.len() - 2);
        assert_eq!(check(&log), Some(1));
    }

    /// Checks whether a torn file followed by a later file is reported as corruption.
    #[test]
    fn only_a_change_that_does_not_follow_proves_that_something_is_missing() {
        let later = |sequence, changes| {
            let payload = payload(FIRST_SEQUENCE + sequence, changes, b"");
            record_of(10, FULL, &payload)
        };
        let torn = [write(0, b"first"), write(1, b"second")].concat();
        let torn = &torn[..torn.len() - 3];
        for (later, is_corrupt) in [
            (Vec::new(), false),
            // A repair that was interrupted by a second crash.
            (later(1, 0), false),
            (later(2, 1), true),
            ([later(2, 0), later(2, 1)].concat(), true),
            // The file was complete, and ends in old content from before it was recycled.
            (later(1, 1), false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("000009.log"), torn).unwrap();
            fs::write(directory.path().join("000010.log"), &later).unwrap();
            let flushed = Flushed {
                last_sequence: FIRST_SEQUENCE - 1,
                first_live_file: NUMBER,
            };
            let found = find_corruption(directory.path(), flushed).unwrap();
            assert_eq!(found.is_some(), is_corrupt, "{later:?}");
        }
    }
}
