//! The database of the Raft logs, votes and purge marks of all shards.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use rocksdb::{CompactOptions, DB, Direction, IteratorMode, Range, ReadOptions, WriteBatch};

use super::{Item, WritePressure, size_property, write_pressure};
use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::storage::entry::{
    EntryError, decode_entry, entry_memory_bytes, log_id_from_wire, log_id_to_wire, vote_from_wire,
    vote_to_wire,
};
use crate::storage::error::StoreError;
use crate::storage::type_config::{Entry, LogId, Vote};

mod identity;
mod opening;
mod separators;

const VOTE: u8 = 1;
const PURGED: u8 = 2;
const ENTRY: u8 = 3;

/// The key of a record in the log database.
fn log_key(shard: ShardId, kind: u8, index: u64) -> [u8; 11] {
    let mut key = [0; 11];
    let parts = shard
        .0
        .to_be_bytes()
        .into_iter()
        .chain([kind])
        .chain(index.to_be_bytes());
    for (target, byte) in key.iter_mut().zip(parts) {
        *target = byte;
    }
    key
}

/// The RocksDB database with the Raft logs and votes of all shards.
pub struct LogDb {
    db: DB,
    path: PathBuf,
    tail_bytes_max: usize,
    pending_bytes_max: u32,
}

impl LogDb {
    /// Writes and syncs a batch directly, before the log writer has anything to write.
    pub(crate) fn write_at_start(&self, batch: LogBatch) -> Result<(), StoreError> {
        let written = self.write_synced(batch);
        written.map_err(|source| StoreError::Write {
            path: self.path.clone(),
            reason: source.into_string(),
        })
    }

    /// Returns the directory of the log database.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes and syncs a batch. Blocks on the disk. Must not be called again after an error.
    ///
    /// A separate sync also closes the previous write-ahead file, which a write with the `sync`
    /// option leaves to the flush thread. That thread offers the file for recycling first, and
    /// closing truncates it to its old length, so it could cut off new, acknowledged writes.
    pub(crate) fn write_synced(&self, batch: LogBatch) -> Result<(), rocksdb::Error> {
        self.db.write(batch.0)?;
        let syncs = true;
        self.db.flush_wal(syncs)
    }

    pub(crate) fn vote(&self, shard: ShardId) -> Result<Option<Vote>, StoreError> {
        let Some(bytes) = self.get(shard, VOTE)? else {
            return Ok(None);
        };
        let vote = wire::BallotVote::decode(bytes.as_ref()).map_err(EntryError::from);
        let vote = vote.and_then(|vote| vote_from_wire(Some(vote)));
        vote.map(Some)
            .map_err(|source| self.record_error("vote", shard, source))
    }

    /// Returns whether any of the first `shards` shards has a vote.
    pub(crate) fn has_vote(&self, shards: u16) -> Result<bool, StoreError> {
        for shard in (0..shards).map(ShardId) {
            if self.vote(shard)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn purged(&self, shard: ShardId) -> Result<Option<LogId>, StoreError> {
        let Some(bytes) = self.get(shard, PURGED)? else {
            return Ok(None);
        };
        let log_id = wire::LogId::decode(bytes.as_ref()).map_err(EntryError::from);
        let log_id = log_id.map_err(|source| self.record_error("purge mark", shard, source))?;
        Ok(Some(log_id_from_wire(log_id)))
    }

    fn last_item(&self, shard: ShardId) -> Option<Result<Item, rocksdb::Error>> {
        let end = log_key(shard, ENTRY, u64::MAX);
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(log_key(shard, ENTRY, 0));
        let from_end = IteratorMode::From(&end, Direction::Reverse);
        self.db.iterator_opt(from_end, options).next()
    }

    /// Returns the last entry of a shard's log.
    pub(crate) fn last_entry(&self, shard: ShardId) -> Result<Option<Entry>, StoreError> {
        let item = self.last_item(shard);
        item.map(|item| self.entry_of(shard, item)).transpose()
    }

    /// Returns the highest index that was known to be committed when the last entry was written.
    pub(crate) fn committed(&self, shard: ShardId) -> Result<Option<u64>, StoreError> {
        let Some(item) = self.last_item(shard) else {
            return Ok(None);
        };
        let (_, value) = item.map_err(|source| self.read_error(shard, source))?;
        let entry = wire::Entry::decode(Bytes::from(value));
        let entry = entry.map_err(|source| self.record_error("log entry", shard, source.into()))?;
        Ok(entry.committed)
    }

    /// Returns the first entry of a shard's log at or after `start`. Costs far more than [`Self::entry`].
    pub(crate) fn first_entry(
        &self,
        shard: ShardId,
        start: u64,
    ) -> Result<Option<Entry>, StoreError> {
        let first = log_key(shard, ENTRY, start);
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(log_key(shard, ENTRY + 1, 0));
        let mut items = self
            .db
            .iterator_opt(IteratorMode::From(&first, Direction::Forward), options);
        items
            .next()
            .map(|item| self.entry_of(shard, item))
            .transpose()
    }

    /// Reads the entries in `start..end`, stopping at the first missing entry or once they reach
    /// `bytes_max`. Blocks; O(entries read).
    pub(crate) fn entries(
        &self,
        shard: ShardId,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in start..end {
            let Some(entry) = self.entry(shard, index)? else {
                break;
            };
            bytes += entry_memory_bytes(&entry);
            entries.push(entry);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Reads one entry. Unlike a lookup, an iterator would load a block from each of the many level-0 files.
    pub(crate) fn entry(&self, shard: ShardId, index: u64) -> Result<Option<Entry>, StoreError> {
        let value = self.db.get(log_key(shard, ENTRY, index));
        let value = value.map_err(|source| self.read_error(shard, source))?;
        value
            .map(|value| self.decoded(shard, value.into()))
            .transpose()
    }

    /// Returns the approximate size of a shard's entries on disk, excluding those not yet flushed.
    pub(crate) fn flushed_bytes(&self, shard: ShardId) -> u64 {
        let (start, end) = (log_key(shard, ENTRY, 0), log_key(shard, ENTRY + 1, 0));
        let sizes = self.db.get_approximate_sizes(&[Range::new(&start, &end)]);
        sizes.first().copied().unwrap_or(0)
    }

    /// Deletes the files that contain only entries up to and including `upto`. Call this once their
    /// purge is durable. Blocks briefly. RocksDB skips level 0, whose files need [`Self::reclaim`].
    ///
    /// Unlike in `delete_range`, the end of this range is inclusive, so the range must not cover a
    /// file whose last key is the first retained entry.
    ///
    /// Deleting a file's tombstones may resurrect entries in older files; those are also purged,
    /// and are never read.
    pub(crate) fn drop_purged_files(
        &self,
        shard: ShardId,
        upto: u64,
    ) -> Result<(), rocksdb::Error> {
        self.db
            .delete_file_in_range(log_key(shard, ENTRY, 0), log_key(shard, ENTRY, upto))
    }

    /// Compacts the purged part of a shard's log. Blocks until the compaction finishes.
    pub(crate) fn reclaim(&self, shard: ShardId, upto: u64) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        self.db.compact_range_opt(
            Some(log_key(shard, ENTRY, 0)),
            Some(log_key(shard, ENTRY, upto)),
            &options,
        );
    }

    /// Returns the total size of the table files.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        size_property(&self.db)
    }

    /// Copies the files as killing the process now would leave them.
    #[cfg(test)]
    pub(crate) fn copy_files(&self, to: &Path) {
        super::copy_files(&self.db, &self.path, to);
    }

    /// Returns the compaction backlog and write stall state.
    pub(crate) fn pressure(&self) -> WritePressure {
        write_pressure(&self.db)
    }

    /// Stops background compaction. No writes are possible afterward.
    pub(crate) fn cancel_background_work(&self) {
        self.db.cancel_all_background_work(false);
    }

    /// Returns the memory limit for the tail of one shard's log.
    pub(crate) fn tail_bytes_max(&self) -> usize {
        self.tail_bytes_max
    }

    /// Returns the memory limit for the entries of all shards that wait to be written.
    pub(crate) fn pending_bytes_max(&self) -> u32 {
        self.pending_bytes_max
    }

    fn entry_of(
        &self,
        shard: ShardId,
        item: Result<Item, rocksdb::Error>,
    ) -> Result<Entry, StoreError> {
        let (_, value) = item.map_err(|source| self.read_error(shard, source))?;
        self.decoded(shard, value.into())
    }

    fn decoded(&self, shard: ShardId, bytes: Bytes) -> Result<Entry, StoreError> {
        decode_entry(bytes).map_err(|source| self.record_error("log entry", shard, source))
    }

    fn get(&self, shard: ShardId, kind: u8) -> Result<Option<Vec<u8>>, StoreError> {
        self.db
            .get(log_key(shard, kind, 0))
            .map_err(|source| self.read_error(shard, source))
    }

    fn read_error(&self, shard: ShardId, source: rocksdb::Error) -> StoreError {
        StoreError::Read {
            path: self.path.clone(),
            shard,
            source,
        }
    }

    fn record_error(&self, what: &str, shard: ShardId, source: EntryError) -> StoreError {
        StoreError::Record {
            path: self.path.clone(),
            what: what.to_owned(),
            shard,
            source,
        }
    }
}

/// Changes to the logs of any shards that become durable atomically.
#[derive(Default)]
pub(crate) struct LogBatch(WriteBatch);

impl LogBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn put_entry(&mut self, shard: ShardId, index: u64, bytes: &[u8]) {
        // Adding the separators after the entry would make the batch grow, and copy the entry.
        if bytes.len() >= separators::LARGE_ENTRY_BYTES {
            separators::add_around(&mut self.0, shard, index);
        }
        self.0.put(log_key(shard, ENTRY, index), bytes);
    }

    pub(crate) fn put_vote(&mut self, shard: ShardId, vote: &Vote) {
        self.0
            .put(log_key(shard, VOTE, 0), vote_to_wire(vote).encode_to_vec());
    }

    /// Removes all entries from `from` on.
    pub(crate) fn truncate(&mut self, shard: ShardId, from: u64) {
        self.0
            .delete_range(log_key(shard, ENTRY, from), log_key(shard, ENTRY + 1, 0));
    }

    /// Removes all entries up to `upto`, inclusive.
    pub(crate) fn purge(&mut self, shard: ShardId, upto: &LogId) {
        self.0.put(
            log_key(shard, PURGED, 0),
            log_id_to_wire(upto).encode_to_vec(),
        );
        self.0.delete_range(
            log_key(shard, ENTRY, 0),
            log_key(shard, ENTRY, upto.index.saturating_add(1)),
        );
    }
}

#[cfg(test)]
mod tests {
    use codec::Timestamp;
    use openraft::EntryPayload;
    use openraft::vote::RaftLeaderId;
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;
    use crate::model::batch::{Batch, ProposerId};
    use crate::model::ids::NodeId;
    use crate::storage::db::{Owner, StorageSizes};
    use crate::storage::entry::{EncodedBatch, Proposal, encode_entry};
    use crate::storage::type_config::LeaderId;

    const SHARD: ShardId = ShardId(0);
    /// The number of level-0 files in [`log_of_files`].
    const FILES: u64 = 12;

    fn entry(index: u64, bytes: usize) -> Entry {
        let batch = Batch {
            proposer: ProposerId::Idempotent,
            sequence: 0,
            leader_time: Timestamp::ZERO,
            commands: vec![Bytes::from(vec![7; bytes])],
        };
        let proposal = Proposal::new(Timestamp::ZERO, vec![EncodedBatch::new(batch)]);
        Entry {
            log_id: LogId {
                leader_id: LeaderId::new(1, 1),
                index,
            },
            payload: EntryPayload::Normal(proposal),
        }
    }

    /// A compacted file can end at any entry, including the first retained one.
    #[test]
    fn the_first_entry_that_stays_outlives_the_files_of_those_before_it() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 1,
        };
        let budget = StorageSizes {
            write_buffer_bytes: 64 << 10,
            table_file_bytes: 32 << 10,
            log_files_before_merge: 4,
            ..StorageSizes::new(1 << 20)
        };
        let (log, _state) = crate::storage::db::open(directory.path(), budget, &owner).unwrap();
        for index in 0..100 {
            let mut batch = LogBatch::default();
            batch.put_entry(SHARD, index, &encode_entry(&entry(index, 10_000)));
            log.write_synced(batch).unwrap();
        }
        log.reclaim(SHARD, 99);
        let files = log.db.live_files().unwrap();
        let merged = files.iter().filter(|file| file.level > 0).count();
        assert!(merged > 10, "{merged} merged files");

        for upto in 0..99 {
            let mut batch = LogBatch::default();
            batch.purge(SHARD, &entry(upto, 0).log_id);
            log.write_synced(batch).unwrap();
            log.drop_purged_files(SHARD, upto).unwrap();
            let first = log.first_entry(SHARD, upto + 1).unwrap();
            assert_eq!(first, Some(entry(upto + 1, 10_000)));
        }
        let left = log.disk_bytes();
        assert!(left < 200_000, "{left} bytes of a million");
    }

    /// Opens a log of three shards whose level-0 files each have one entry of every shard.
    fn log_of_files(directory: &Path, entry_bytes: usize) -> LogDb {
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 3,
        };
        let budget = StorageSizes::new(1 << 20);
        let (log, _state) = crate::storage::db::open(directory, budget, &owner).unwrap();
        for index in 1..=FILES {
            let mut batch = LogBatch::default();
            for shard in (0..owner.shards).map(ShardId) {
                batch.put_entry(shard, index, &encode_entry(&entry(index, entry_bytes)));
            }
            log.write_synced(batch).unwrap();
            log.db.flush().unwrap();
        }
        log
    }

    /// Returns the result of `read`, and the size of the blocks that it loads from disk.
    fn with_loaded_bytes<R>(read: impl FnOnce() -> R) -> (R, usize) {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        let result = read();
        let bytes = counters.metric(PerfMetric::BlockReadByte);
        (result, bytes.try_into().unwrap())
    }

    #[test]
    fn reading_an_entry_does_not_load_the_entries_of_other_files() {
        const ENTRY_BYTES: usize = 100_000;
        let directory = tempfile::tempdir().unwrap();
        let log = log_of_files(directory.path(), ENTRY_BYTES);

        let (entries, bytes) = with_loaded_bytes(|| log.entries(ShardId(1), 1, FILES, 1).unwrap());
        assert_eq!(entries, [entry(1, ENTRY_BYTES)]);
        assert!((ENTRY_BYTES..3 * ENTRY_BYTES).contains(&bytes), "{bytes}");
    }

    #[test]
    fn finding_the_ends_of_a_log_does_not_load_the_large_entries_of_other_files() {
        const ENTRY_BYTES: usize = separators::LARGE_ENTRY_BYTES;
        let directory = tempfile::tempdir().unwrap();
        let log = log_of_files(directory.path(), ENTRY_BYTES);

        // An iterator also loads the neighbors of the entry that it returns.
        let bytes_max = 4 * ENTRY_BYTES;
        for shard in (0..3).map(ShardId) {
            let (first, bytes) = with_loaded_bytes(|| log.first_entry(shard, 0).unwrap());
            assert!(first == Some(entry(1, ENTRY_BYTES)));
            assert!(bytes < bytes_max, "{bytes} for the first entry");
            let (last, bytes) = with_loaded_bytes(|| log.last_entry(shard).unwrap());
            assert!(last == Some(entry(FILES, ENTRY_BYTES)));
            assert!(bytes < bytes_max, "{bytes} for the last entry");
        }
    }

    #[test]
    fn separators_hide_no_entry_and_keep_the_keys_in_the_manifest_short() {
        const ENTRY_BYTES: usize = separators::LARGE_ENTRY_BYTES;
        let directory = tempfile::tempdir().unwrap();
        let log = log_of_files(directory.path(), ENTRY_BYTES);
        for file in log.db.live_files().unwrap() {
            for key in [file.start_key, file.end_key] {
                assert!(key.unwrap().len() < 100);
            }
        }

        let mut batch = LogBatch::default();
        batch.purge(SHARD, &entry(3, 0).log_id);
        batch.truncate(SHARD, 9);
        log.write_synced(batch).unwrap();
        let remaining = Vec::from_iter((4..9).map(|index| entry(index, ENTRY_BYTES)));
        let assert_remaining = || {
            assert!(log.entries(SHARD, 4, FILES, usize::MAX).unwrap() == remaining);
            assert!(log.first_entry(SHARD, 0).unwrap().as_ref() == remaining.first());
            assert!(log.last_entry(SHARD).unwrap().as_ref() == remaining.last());
        };
        assert_remaining();
        log.reclaim(SHARD, 3);
        log.drop_purged_files(SHARD, 3).unwrap();
        assert_remaining();
    }

    /// A file that is closed only after it was recycled loses its new writes.
    #[test]
    fn a_write_leaves_only_the_current_write_ahead_file_open() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 1,
        };
        let budget = StorageSizes {
            write_buffer_bytes: 64 << 10,
            ..StorageSizes::new(1 << 20)
        };
        let (log, _state) = crate::storage::db::open(directory.path(), budget, &owner).unwrap();
        let path = log.path().canonicalize().unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for index in 0..100 {
            let mut batch = LogBatch::default();
            batch.put_entry(SHARD, index, &encode_entry(&entry(index, 100_000)));
            log.write_synced(batch).unwrap();
            let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
            let open: Vec<PathBuf> = descriptors
                .filter_map(|item| std::fs::read_link(item.ok()?.path()).ok())
                .filter(|it| it.starts_with(&path) && it.extension() == Some("log".as_ref()))
                .collect();
            assert_eq!(open.len(), 1, "after write {index}: {open:?}");
            seen.extend(open);
        }
        assert!(seen.len() >= 50, "only {} files were used", seen.len());
    }

    #[test]
    fn a_compaction_frees_the_purged_files_of_level_0() {
        let directory = tempfile::tempdir().unwrap();
        let owner = Owner {
            cluster: "test".to_owned(),
            node: NodeId(1),
            shards: 1,
        };
        let budget = StorageSizes::new(1 << 20);
        let (log, _state) = crate::storage::db::open(directory.path(), budget, &owner).unwrap();
        for index in 0..10 {
            let mut batch = LogBatch::default();
            batch.put_entry(SHARD, index, &encode_entry(&entry(index, 100_000)));
            log.write_synced(batch).unwrap();
            log.db.flush().unwrap();
        }
        let mut batch = LogBatch::default();
        batch.purge(SHARD, &entry(8, 0).log_id);
        log.write_synced(batch).unwrap();
        log.drop_purged_files(SHARD, 8).unwrap();
        assert!(log.disk_bytes() > 1_000_000);
        log.reclaim(SHARD, 8);
        let files = log.db.live_files().unwrap();
        let left: usize = files.iter().map(|file| file.size).sum();
        assert!(left < 200_000, "{left} bytes of a million");
        assert_eq!(log.first_entry(SHARD, 0).unwrap(), Some(entry(9, 100_000)));
    }
}
