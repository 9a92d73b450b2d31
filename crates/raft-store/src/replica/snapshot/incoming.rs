//! Receives a snapshot: verifies it chunk by chunk, and writes it to the inactive slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tonic::{Status, Streaming};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::space;
use crate::model::encoding::{EncodingError, decode_key, decode_record, unwrap_row};
use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::Replica;
use crate::storage::db::StateDb;
use crate::storage::entry::{
    AppliedState, EntryError, Slot, check_tables_format, log_id_from_wire, membership_from_wire,
    required_log_id, vote_from_wire,
};
use crate::storage::error::StoreError;
use crate::storage::history::{Lineage, Marks};
use crate::storage::type_config::{LogId, StoredMembership, Vote};

/// A transfer is aborted after this long without data, so that another leader can send a snapshot.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Size of a row's header: the lengths of the key and the value.
const ROW_HEADER_BYTES: usize = 8;

/// The reason why a snapshot was not received. The sender restarts the transfer.
#[derive(Debug, thiserror::Error)]
pub enum ReceptionError {
    /// Another snapshot of this shard is being received.
    #[error("another snapshot of this shard is being received")]
    Busy,
    /// An earlier write of this shard's state failed.
    #[error("the storage of this shard has failed: check the disk, then restart the node")]
    Stopped,
    /// The snapshot does not fit on the disk beside the current state.
    #[error("the snapshot needs {needed} bytes of free disk space, and {free} are free")]
    NoSpace {
        /// The free bytes that it needs.
        needed: u64,
        /// The bytes that are free.
        free: u64,
    },
    /// The received data failed verification.
    #[error("the snapshot is corrupt: {0}")]
    Damaged(#[from] SnapshotDamage),
    /// A message cannot be decoded.
    #[error("{0}")]
    Malformed(#[from] EntryError),
    /// The sender aborted the transfer, or timed out.
    #[error("the snapshot transfer was interrupted: {0}")]
    Ended(#[from] Interruption),
    /// The snapshot cannot be stored. Like every failed write, this is final.
    #[error("{0}")]
    Store(#[from] StoreError),
}

/// How a snapshot failed verification.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotDamage {
    /// The rows of a chunk do not match its checksum.
    #[error("chunk checksum mismatch")]
    ChunkChecksum,
    /// The chunks do not match the checksum of the whole snapshot.
    #[error("snapshot checksum mismatch")]
    SnapshotChecksum,
    /// A chunk ends in the middle of a row.
    #[error("truncated row")]
    TruncatedRow,
    /// A row cannot be decoded.
    #[error("invalid row: {0}")]
    InvalidRow(#[from] EncodingError),
    /// The number of rows differs from the count at the end of the snapshot.
    #[error("expected {expected} rows, found {found}")]
    RowCount {
        /// The number of rows that the sender counted.
        expected: u64,
        /// The number of rows that arrived.
        found: u64,
    },
    /// The stream contains more than one header.
    #[error("duplicate snapshot header")]
    DuplicateHead,
}

/// The reason why a snapshot transfer ended early.
#[derive(Debug, thiserror::Error)]
pub enum Interruption {
    /// Nothing arrived within the receive timeout.
    #[error("timed out waiting for the sender")]
    Timeout,
    /// The gRPC stream reported an error.
    #[error("{}", .0.message())]
    Stream(Status),
    /// The sender closed the stream before the last part.
    #[error("the stream closed before the end of the snapshot")]
    Closed,
    /// The task that stores the snapshot panicked or was canceled.
    #[error("{0}")]
    Task(tokio::task::JoinError),
}

/// The header of a snapshot: its sender and applied state.
#[derive(Debug)]
pub struct SnapshotHead {
    /// The leader that sends it.
    pub vote: Vote,
    /// The last entry in it.
    pub applied: LogId,
    /// The membership at that entry.
    pub membership: StoredMembership,
    /// The leaders of the entries in it.
    pub lineage: Lineage,
    /// The format of its tables.
    pub format: u32,
    /// The approximate disk space of its rows; 0 if the sender does not report it.
    pub disk_bytes: u64,
}

/// Decodes the header of a snapshot.
///
/// # Errors
/// The header is malformed, or has the format of a newer version.
pub fn head_from_wire(head: wire::SnapshotHead) -> Result<SnapshotHead, EntryError> {
    check_tables_format(head.format)?;
    let membership = membership_from_wire(head.membership.unwrap_or_default())?;
    let applied = required_log_id(head.applied, "applied")?;
    let leaders = head.leaders.into_iter().map(Into::into).collect();
    Ok(SnapshotHead {
        vote: vote_from_wire(head.vote)?,
        applied,
        format: head.format,
        disk_bytes: head.disk_bytes,
        lineage: Lineage::new(leaders, Marks::from_wire(&head.marks), applied.into()),
        membership: StoredMembership::new(head.membership_log_id.map(log_id_from_wire), membership),
    })
}

/// Verifies a chunk's checksum, and returns its keys and values.
///
/// # Errors
/// [`ReceptionError::Damaged`].
pub fn rows(chunk: &wire::SnapshotChunk) -> Result<Vec<Row<'_>>, ReceptionError> {
    if xxh3_64(&chunk.rows) != chunk.checksum {
        return Err(SnapshotDamage::ChunkChecksum.into());
    }
    let mut rest = chunk.rows.as_ref();
    let mut rows = Vec::new();
    while !rest.is_empty() {
        let (row, after) = split_row(rest).ok_or(SnapshotDamage::TruncatedRow)?;
        rows.push(row);
        rest = after;
    }
    Ok(rows)
}

/// A key and its value.
pub type Row<'a> = (&'a [u8], &'a [u8]);
/// A row and the remaining bytes.
type Split<'a> = (Row<'a>, &'a [u8]);

fn split_row(bytes: &[u8]) -> Option<Split<'_>> {
    let (lengths, rest) = bytes.split_first_chunk::<ROW_HEADER_BYTES>()?;
    let [k0, k1, k2, k3, v0, v1, v2, v3] = *lengths;
    let length = |bytes: [u8; 4]| usize::try_from(u32::from_le_bytes(bytes)).ok();
    let (key, rest) = rest.split_at_checked(length([k0, k1, k2, k3])?)?;
    let (value, rest) = rest.split_at_checked(length([v0, v1, v2, v3])?)?;
    Some(((key, value), rest))
}

/// Reads the header of a snapshot from its stream.
pub(crate) async fn first_part(
    parts: &mut Streaming<wire::SnapshotPart>,
) -> Result<wire::SnapshotHead, Status> {
    match next_part(parts).await {
        Ok(Part::Head(head)) => Ok(head),
        Ok(Part::Chunk(_) | Part::End(_)) => {
            Err(Status::invalid_argument("missing snapshot header"))
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

async fn next_part(parts: &mut Streaming<wire::SnapshotPart>) -> Result<Part, ReceptionError> {
    match tokio::time::timeout(RECEIVE_TIMEOUT, parts.message()).await {
        Err(_) => Err(Interruption::Timeout.into()),
        Ok(Err(status)) => Err(Interruption::Stream(status).into()),
        Ok(Ok(None)) => Err(Interruption::Closed.into()),
        Ok(Ok(Some(part))) => part
            .part
            .ok_or(ReceptionError::Malformed(EntryError::Missing("part"))),
    }
}

/// Reads the rest of a snapshot from its stream into the inactive slot.
pub(crate) async fn receive(
    replica: &Arc<Replica>,
    head: SnapshotHead,
    mut parts: Streaming<wire::SnapshotPart>,
) -> Result<ReceivedTables, ReceptionError> {
    let owned = Arc::clone(replica);
    let mut reception = blocking(move || Reception::begin(&owned, head)).await?;
    loop {
        match next_part(&mut parts).await? {
            Part::Chunk(chunk) => {
                reception = blocking(move || {
                    reception.add(&chunk)?;
                    Ok(reception)
                })
                .await?;
            }
            Part::End(end) => return blocking(move || reception.finish(&end)).await,
            Part::Head(_) => return Err(SnapshotDamage::DuplicateHead.into()),
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReceptionError> + Send + 'static,
) -> Result<T, ReceptionError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(Interruption::Task(error).into()))
}

/// A snapshot being received into the inactive slot. Dropping it clears the slot.
pub(crate) struct Reception {
    slot: FillingSlot,
    head: SnapshotHead,
    arrived: ChunkVerifier,
}

/// The row count and checksum of the chunks received so far, to be compared with the snapshot's
/// end.
#[derive(Default)]
pub(crate) struct ChunkVerifier {
    pub(crate) rows: u64,
    checksums: Xxh3,
}

impl ChunkVerifier {
    /// Verifies and counts the next chunk, and returns its rows.
    pub(crate) fn add<'a>(
        &mut self,
        chunk: &'a wire::SnapshotChunk,
    ) -> Result<Vec<Row<'a>>, ReceptionError> {
        let rows = rows(chunk)?;
        self.rows += u64::try_from(rows.len()).unwrap_or(0);
        self.checksums.update(&chunk.checksum.to_le_bytes());
        Ok(rows)
    }

    /// Verifies that every chunk has arrived.
    pub(crate) fn finish(&self, end: &wire::SnapshotEnd) -> Result<(), ReceptionError> {
        if end.rows != self.rows {
            let (expected, found) = (end.rows, self.rows);
            return Err(SnapshotDamage::RowCount { expected, found }.into());
        }
        if end.checksum != self.checksums.digest() {
            return Err(SnapshotDamage::SnapshotChecksum.into());
        }
        Ok(())
    }
}

/// A complete, verified snapshot in the inactive slot. Dropping it clears the slot.
pub(crate) struct ReceivedTables {
    slot: FillingSlot,
    pub(crate) state: AppliedState,
    pub(crate) rows: u64,
}

/// The exclusive right to fill the inactive slot.
struct FillingSlot {
    db: Arc<StateDb>,
    shard: ShardId,
    slot: Slot,
    live: bool,
    /// Tells the replica to reclaim the space of a cleared slot.
    emptied: Arc<AtomicBool>,
    _exclusive: OwnedMutexGuard<()>,
}

impl Drop for FillingSlot {
    fn drop(&mut self) {
        if self.live {
            return;
        }
        if let Err(error) = self.db.clear(self.shard, self.slot) {
            // The next reception, or the next start, tries again.
            tracing::error!(shard = self.shard.0, %error, "failed to delete an unused snapshot");
        }
        self.emptied.store(true, Ordering::Relaxed);
    }
}

impl Reception {
    /// Clears the inactive slot to receive a snapshot. Blocks.
    pub(crate) fn begin(replica: &Replica, head: SnapshotHead) -> Result<Self, ReceptionError> {
        let exclusive = replica.try_lock_reception().ok_or(ReceptionError::Busy)?;
        // The other slot may be the live one on disk: a failed installation can become durable
        // later, when a full disk has free space again.
        if replica.failure().is_some() {
            return Err(ReceptionError::Stopped);
        }
        space::check(replica.db(), head.disk_bytes)?;
        let slot = FillingSlot {
            db: Arc::clone(replica.db()),
            shard: replica.shard(),
            slot: replica.live_slot().other(),
            live: false,
            emptied: Arc::clone(&replica.emptied),
            _exclusive: exclusive,
        };
        let cleared = slot.db.clear(slot.shard, slot.slot);
        cleared.map_err(|error| slot.write_error(error))?;
        Ok(Self {
            slot,
            head,
            arrived: ChunkVerifier::default(),
        })
    }

    /// Stores a chunk. Blocks.
    pub(crate) fn add(&mut self, chunk: &wire::SnapshotChunk) -> Result<(), ReceptionError> {
        // The size in the header is an estimate, and other programs may use the disk.
        space::check(&self.slot.db, u64::try_from(chunk.rows.len()).unwrap_or(0))?;
        let mut rows = Vec::new();
        for (key, value) in self.arrived.add(chunk)? {
            let row = unwrap_row(chunk.rows.slice_ref(key), chunk.rows.slice_ref(value));
            let (key, value) = row.map_err(SnapshotDamage::InvalidRow)?;
            // Installation frees the old state first, so a row that fails then would stop the node.
            let record = decode_key(&key).and_then(|key| decode_record(&key, value.clone()));
            record.map_err(SnapshotDamage::InvalidRow)?;
            rows.push((key, value));
        }
        let rows = rows.iter().map(|(key, value)| (&key[..], &value[..]));
        metrics::counter!("holdfast_raft_snapshot_bytes_total", "direction" => "received")
            .increment(u64::try_from(chunk.rows.len()).unwrap_or(0));
        let FillingSlot {
            db, shard, slot, ..
        } = &self.slot;
        let filled = db.fill(*shard, *slot, rows);
        filled.map_err(|error| self.slot.write_error(error))
    }

    /// Verifies that the snapshot is complete.
    pub(crate) fn finish(self, end: &wire::SnapshotEnd) -> Result<ReceivedTables, ReceptionError> {
        self.arrived.finish(end)?;
        let state = AppliedState {
            format: self.head.format,
            applied: self.head.applied,
            membership: self.head.membership,
            slot: self.slot.slot,
            installed: Some(self.head.applied),
            leaders: self.head.lineage.leaders().to_vec(),
            marks: self.head.lineage.marks().clone(),
        };
        Ok(ReceivedTables {
            slot: self.slot,
            state,
            rows: self.arrived.rows,
        })
    }
}

impl FillingSlot {
    fn write_error(&self, source: rocksdb::Error) -> ReceptionError {
        ReceptionError::Store(StoreError::Write {
            path: self.db.path().to_owned(),
            reason: source.into_string(),
        })
    }
}

impl ReceivedTables {
    /// Keeps the slot, which is now live. Returns its state, and a guard for the other slot that
    /// must be held until that slot is cleared.
    pub(crate) fn keep(mut self) -> (AppliedState, impl Send) {
        self.slot.live = true;
        (self.state, self.slot)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::outgoing::tests::chunks;
    use super::*;

    #[test]
    fn rows_come_out_as_they_went_in() {
        let (chunks, _) = chunks(2000);
        let mut expected = 0_u32;
        for chunk in &chunks {
            for (key, value) in rows(chunk).unwrap() {
                assert_eq!(key, expected.to_be_bytes());
                assert_eq!(value, [7; 1000]);
                expected += 1;
            }
        }
        assert_eq!(expected, 2000);
    }

    #[test]
    fn a_changed_byte_or_a_truncated_row_is_detected() {
        let (chunks, _) = chunks(3);
        let chunk = &chunks[0];
        let mut changed = chunk.rows.to_vec();
        changed[20] ^= 1;
        let changed = wire::SnapshotChunk {
            rows: Bytes::from(changed),
            checksum: chunk.checksum,
        };
        assert!(matches!(rows(&changed), Err(ReceptionError::Damaged(_))));
        for length in [1, 7, 9, chunk.rows.len() - 1] {
            let cut = chunk.rows.slice(..length);
            let checksum = xxh3_64(&cut);
            let cut = wire::SnapshotChunk {
                rows: cut,
                checksum,
            };
            assert!(matches!(rows(&cut), Err(ReceptionError::Damaged(_))));
        }
    }
}
