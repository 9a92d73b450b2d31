//! Damage between the write-ahead log files of a real database, and between them and its tables.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use openraft::vote::RaftLeaderId as _;
use tempfile::TempDir;

use crate::model::ids::{NodeId, ShardId};
use crate::storage::db::{self, LogBatch, LogDb, Owner, StorageSizes};
use crate::storage::error::StoreError;
use crate::storage::type_config::{LeaderId, Vote};
use crate::storage::wal;

const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 11;
const LOG_NUMBER_AT: usize = 7;
const SHARD: ShardId = ShardId(0);

fn open(directory: &Path) -> Result<LogDb, StoreError> {
    let owner = Owner {
        cluster: "test".to_owned(),
        node: NodeId(1),
        shards: 1,
    };
    let budget = StorageSizes {
        write_buffer_bytes: 64 << 10,
        ..StorageSizes::new(1 << 20)
    };
    db::open(directory, budget, &owner).map(|(log, _)| log)
}

/// One synced write; the term of the stored vote shows the last one that survived.
fn write(log: &LogDb, number: u64) {
    let vote = Vote {
        leader_id: LeaderId::new(number, 1),
        committed: false,
    };
    let mut batch = LogBatch::default();
    batch.put_entry(SHARD, number, &[7; 1_500]);
    batch.put_vote(SHARD, &vote);
    log.write_synced(batch).unwrap();
}

fn wal_files(directory: &Path) -> Vec<(u64, PathBuf)> {
    wal::log_files(&directory.join("log")).unwrap()
}

/// What a crash leaves when flushes lag: tables, obsolete files that wait to be recycled, and live
/// files, of which the first is a recycled one.
struct Crash {
    directory: TempDir,
    /// Numbers and paths of the live files, oldest first.
    live: Vec<(u64, PathBuf)>,
    last_write: u64,
}

impl Crash {
    fn with_live_files(count: usize) -> Self {
        let running = tempfile::tempdir().unwrap();
        let log = open(running.path()).unwrap();
        let mut last_write = 300;
        (1..=last_write).for_each(|number| write(&log, number));
        // Flushes everything. The second flush starts a file that the first one freed.
        for _ in 0..2 {
            last_write += 1;
            write(&log, last_write);
            log.reclaim(SHARD, last_write);
        }
        let directory = tempfile::tempdir().unwrap();
        log.copy_files(&directory.path().join("log"));
        let mut live = BTreeMap::new();
        let mut writes_to_last_file = 0;
        while writes_to_last_file < 3 {
            last_write += 1;
            write(&log, last_write);
            let (number, newest) = wal_files(running.path()).pop().unwrap();
            let copy = directory
                .path()
                .join("log")
                .join(newest.file_name().unwrap());
            fs::copy(newest, &copy).unwrap();
            live.insert(number, copy);
            writes_to_last_file += usize::from(live.len() == count);
        }
        Self {
            directory,
            live: live.into_iter().collect(),
            last_write,
        }
    }

    /// Changes a live file. `damage` gets its content and the offset of its last write.
    fn damage(&self, file: usize, damage: impl FnOnce(&mut Vec<u8>, usize)) {
        let (number, path) = &self.live[file];
        let mut bytes = fs::read(path).unwrap();
        let offset = last_write_offset(&bytes, *number);
        damage(&mut bytes, offset);
        fs::write(path, bytes).unwrap();
    }

    fn last_surviving_write(&self) -> Result<u64, StoreError> {
        let vote = open(self.directory.path())?.vote(SHARD)?;
        Ok(vote.map_or(0, |vote| vote.leader_id.term))
    }

    #[track_caller]
    fn assert_refused(&self, expected: &str) {
        let files = wal_files(self.directory.path());
        // A refusal changes nothing, so it is repeated.
        for _ in 0..2 {
            let error = match self.last_surviving_write() {
                Ok(last) => panic!("opened at write {last} of {}", self.last_write),
                Err(error) => error,
            };
            assert!(matches!(error, StoreError::CorruptLog { .. }), "{error}");
            assert!(error.to_string().contains(expected), "{error}");
            assert_eq!(wal_files(self.directory.path()), files);
        }
    }

    fn name(&self, file: usize) -> &str {
        self.live[file].1.file_name().unwrap().to_str().unwrap()
    }
}

fn last_write_offset(bytes: &[u8], number: u64) -> usize {
    let number = u32::try_from(number).unwrap().to_le_bytes();
    let (mut offset, mut last) = (0, 0);
    while let Some(header) = bytes.get(offset..offset + HEADER_BYTES)
        && header[LOG_NUMBER_AT..] == number
    {
        // A full record, or the first fragment of one.
        if matches!(header[6], 5 | 6) {
            last = offset;
        }
        offset += HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
        if BLOCK_BYTES - offset % BLOCK_BYTES < HEADER_BYTES {
            offset = offset.next_multiple_of(BLOCK_BYTES);
        }
    }
    last
}

/// Damages each file that has a successor, in a database of its own.
fn check_older_files(damage: impl Fn(&mut Vec<u8>, usize)) {
    for file in 0..2 {
        let crash = Crash::with_live_files(3);
        crash.damage(file, &damage);
        crash.assert_refused(crash.name(file + 1));
    }
}

#[test]
fn a_zeroed_tail_of_an_older_file_is_refused() {
    check_older_files(|bytes, last| bytes[last..].fill(0));
}

#[test]
fn a_damaged_log_number_in_an_older_file_is_refused() {
    check_older_files(|bytes, last| bytes[last + LOG_NUMBER_AT] ^= 0x40);
}

#[test]
fn an_older_file_that_is_truncated_between_writes_is_refused() {
    check_older_files(|bytes, last| bytes.truncate(last));
}

#[test]
fn an_empty_older_file_is_refused() {
    check_older_files(|bytes, _| bytes.clear());
}

#[test]
fn a_missing_older_file_is_refused() {
    for file in 0..2 {
        let crash = Crash::with_live_files(3);
        fs::remove_file(&crash.live[file].1).unwrap();
        crash.assert_refused(crash.name(file + 1));
    }
}

#[test]
fn the_loss_of_the_only_live_file_is_refused() {
    let crash = Crash::with_live_files(1);
    fs::remove_file(&crash.live[0].1).unwrap();
    crash.assert_refused("is missing");
}

#[test]
fn the_loss_of_the_first_file_ever_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    write(&open(directory.path()).unwrap(), 1);
    for (_, path) in wal_files(directory.path()) {
        fs::remove_file(path).unwrap();
    }
    let error = open(directory.path()).err().expect("it is refused");
    assert!(matches!(error, StoreError::CorruptLog { .. }), "{error}");
}

/// RocksDB takes a truncated manifest for a crash, and would delete the table that it forgot.
#[test]
fn a_manifest_that_lost_a_flush_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    write(&open(directory.path()).unwrap(), 1);
    let log = open(directory.path()).unwrap();
    let current = fs::read_to_string(log.path().join("CURRENT")).unwrap();
    let manifest = log.path().join(current.trim());
    let before = fs::read(&manifest).unwrap();
    let (_, flushed) = wal_files(directory.path()).pop().unwrap();
    (2..60).for_each(|number| write(&log, number));
    drop(log);
    fs::write(manifest, before).unwrap();
    // As if it had been recycled.
    drop(fs::remove_file(flushed));
    let error = open(directory.path()).err().expect("it is refused");
    assert!(matches!(error, StoreError::CorruptLog { .. }), "{error}");
}

#[test]
fn recycled_files_with_old_records_at_their_ends_are_replayed() {
    let crash = Crash::with_live_files(3);
    assert_eq!(crash.last_surviving_write().unwrap(), crash.last_write);
}

#[test]
fn a_torn_write_in_the_newest_file_is_dropped() {
    let crash = Crash::with_live_files(3);
    crash.damage(2, |bytes, last| bytes[last..].fill(0));
    for _ in 0..2 {
        assert_eq!(crash.last_surviving_write().unwrap(), crash.last_write - 1);
    }
}

#[test]
fn damage_in_an_obsolete_file_is_ignored() {
    let crash = Crash::with_live_files(2);
    let (number, path) = wal_files(crash.directory.path()).remove(0);
    assert!(number < crash.live[0].0, "a file waits to be recycled");
    let mut bytes = fs::read(&path).unwrap();
    bytes[20] ^= 1;
    fs::write(path, bytes).unwrap();
    assert_eq!(crash.last_surviving_write().unwrap(), crash.last_write);
}

#[test]
fn a_file_beside_the_database_is_not_mistaken_for_a_log_file() {
    let crash = Crash::with_live_files(2);
    fs::write(crash.directory.path().join("2026.log"), "notes").unwrap();
    assert_eq!(crash.last_surviving_write().unwrap(), crash.last_write);
}

/// The open moves the last write into a table, which only the end of the manifest lists.
#[test]
fn a_manifest_that_loses_its_end_after_an_open_never_loses_a_write() {
    let directory = tempfile::tempdir().unwrap();
    write(&open(directory.path()).unwrap(), 7);
    let log = open(directory.path()).unwrap();
    let current = fs::read_to_string(log.path().join("CURRENT")).unwrap();
    let manifest = fs::read(log.path().join(current.trim())).unwrap();
    let mut rejections = 0;
    // No record is shorter than its header of 7 bytes, so this loses each in turn.
    for length in (0..manifest.len()).step_by(7) {
        let copy = tempfile::tempdir().unwrap();
        let path = copy.path().join("log");
        log.copy_files(&path);
        fs::write(path.join(current.trim()), &manifest[..length]).unwrap();
        match open(copy.path()) {
            Ok(opened) => assert!(opened.vote(SHARD).unwrap().is_some(), "{length} bytes"),
            Err(error) => {
                assert!(error.concerns_data_dir(), "{length} bytes: {error}");
                rejections += 1;
            }
        }
    }
    assert!(rejections > 0);
}
