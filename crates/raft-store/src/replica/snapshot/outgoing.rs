//! Reads a snapshot for sending: a dedicated thread reads a point-in-time view of the live tables
//! and splits it into chunks, which are sent on a dedicated connection.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::Replica;
use crate::storage::db::{Live, StateView};
use crate::storage::entry::{
    AppliedState, FORMAT, log_id_to_wire, membership_to_wire, tables_format, vote_to_wire,
};
use crate::storage::error::StoreError;
use crate::storage::type_config::{LogId, Vote};

/// Target size of a chunk, exceeded by at most one row. Large enough that the overhead per chunk is
/// small, and small enough that a few chunks use little memory.
const CHUNK_BYTES: usize = 256 << 10;
/// Rate limit for sending, so that nodes that serve clients are barely affected. Twice this rate
/// noticeably delays acknowledgements (`tests/process/cluster/disk_replacement.rs`).
const BYTES_PER_SECOND: u64 = 32 << 20;
/// Chunks that may be queued for the connection.
const CHUNKS_WAITING: usize = 4;

/// A snapshot that is being sent.
pub(crate) struct Outgoing {
    /// The parts to send, in order. Ends early if the reading thread failed.
    pub(crate) parts: BoxStream<'static, wire::SnapshotPart>,
    /// The reading thread's result: the snapshot's last entry, or `None` if not all parts were
    /// consumed.
    pub(crate) read: JoinHandle<Result<Option<LogId>, StoreError>>,
    /// Incremented for each part queued, to distinguish a slow receiver from a stalled one.
    pub(crate) parts_queued: Arc<AtomicU64>,
}

/// Starts a thread that reads the live tables of a replica, on behalf of the leader of `vote`.
///
/// The thread reads nothing until the first part is requested, which the transport does only once it has a
/// connection. A scan loads a block of every level-0 file, and a leader retries many times per second for
/// as long as its follower is unreachable.
pub(crate) fn read_live(replica: Arc<Replica>, vote: Vote) -> Outgoing {
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING);
    let (request, requested) = oneshot::channel();
    let parts_queued = Arc::new(AtomicU64::new(0));
    let handed = Arc::clone(&parts_queued);
    let send = move |part| {
        if let Part::Chunk(chunk) = &part {
            metrics::counter!("holdfast_raft_snapshot_bytes_total", "direction" => "sent")
                .increment(u64::try_from(chunk.rows.len()).unwrap_or(0));
        }
        let part = wire::SnapshotPart { part: Some(part) };
        let sent = sender.blocking_send(part).is_ok();
        handed.fetch_add(1, Ordering::Relaxed);
        match sent {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    };
    let read = spawn_blocking(move || {
        if requested.blocking_recv().is_err() {
            return Ok(None);
        }
        let (db, shard) = (replica.db(), replica.shard());
        let disk_bytes = db.slot_bytes(shard, replica.live_slot());
        let view = db.view();
        // Only peers are told the format: earlier releases must still be able to save a backup.
        let format = tables_format(replica.watches().overview().cluster_version);
        read_parts(&view, shard, &vote, |part| match part {
            Part::Head(head) => send(Part::Head(wire::SnapshotHead {
                format,
                disk_bytes,
                ..head
            })),
            Part::Chunk(_) | Part::End(_) => send(part),
        })
    });
    Outgoing {
        parts: part_stream(receiver, request),
        read,
        parts_queued,
    }
}

/// Returns a stream of the parts in `receiver`, which notifies `request` when it is first polled.
fn part_stream(
    mut receiver: mpsc::Receiver<wire::SnapshotPart>,
    request: oneshot::Sender<()>,
) -> BoxStream<'static, wire::SnapshotPart> {
    let mut request = Some(request);
    let parts = stream::poll_fn(move |context| {
        if let Some(request) = request.take() {
            // If the reading thread has ended, the stream ends too.
            request.send(()).ok();
        }
        receiver.poll_recv(context)
    });
    parts.boxed()
}

/// Splits the live tables of a shard into parts and passes them to `send`, until it breaks. Returns
/// their last entry; `None` if `send` broke or there are no tables. Blocks.
pub(crate) fn read_parts(
    tables: &StateView<'_>,
    shard: ShardId,
    vote: &Vote,
    send: impl FnMut(Part) -> ControlFlow<()>,
) -> Result<Option<LogId>, StoreError> {
    let mut reader = Reader {
        send,
        chunks: Chunks::default(),
        pace: Pace::default(),
    };
    let mut applied = None;
    let complete = tables.visit_live(shard, |live| match live {
        Live::State(state) => {
            applied = Some(state.applied);
            (reader.send)(Part::Head(head_to_wire(shard, vote, state)))
        }
        Live::Row(key, value) => reader.row(key, value),
    })?;
    Ok(applied.filter(|_| complete && reader.finish().is_continue()))
}

/// Groups rows into chunks and sends each one.
struct Reader<S> {
    send: S,
    chunks: Chunks,
    pace: Pace,
}

/// Limits the send rate to [`BYTES_PER_SECOND`].
#[derive(Default)]
struct Pace {
    sent_bytes: u64,
    began: Option<Instant>,
}

impl Pace {
    /// Returns how long to wait before sending `bytes` more.
    fn before(&mut self, bytes: usize) -> Duration {
        let began = *self.began.get_or_insert_with(Instant::now);
        self.due(bytes).saturating_sub(began.elapsed())
    }

    /// Returns when `bytes` more may be sent, relative to the start of the transfer.
    fn due(&mut self, bytes: usize) -> Duration {
        let due_ms = self.sent_bytes.saturating_mul(1_000) / BYTES_PER_SECOND;
        let more = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.sent_bytes = self.sent_bytes.saturating_add(more);
        Duration::from_millis(due_ms)
    }
}

impl<S: FnMut(Part) -> ControlFlow<()>> Reader<S> {
    fn row(&mut self, key: &[u8], value: &[u8]) -> ControlFlow<()> {
        match self.chunks.push(key, value) {
            Some(chunk) => {
                std::thread::sleep(self.pace.before(chunk.rows.len()));
                (self.send)(Part::Chunk(chunk))
            }
            None => ControlFlow::Continue(()),
        }
    }

    fn finish(mut self) -> ControlFlow<()> {
        let (last, end) = self.chunks.finish();
        if let Some(last) = last {
            (self.send)(Part::Chunk(last))?;
        }
        (self.send)(Part::End(end))
    }
}

fn head_to_wire(shard: ShardId, vote: &Vote, state: &AppliedState) -> wire::SnapshotHead {
    wire::SnapshotHead {
        format: FORMAT,
        shard: u32::from(shard.0),
        vote: Some(vote_to_wire(vote)),
        applied: Some(log_id_to_wire(&state.applied)),
        membership_log_id: state.membership.log_id().as_ref().map(log_id_to_wire),
        membership: Some(membership_to_wire(state.membership.membership())),
        leaders: state.leaders.iter().map(|id| (*id).into()).collect(),
        marks: state.marks.to_wire(),
        disk_bytes: 0,
    }
}

/// Accumulates rows into chunks.
#[derive(Default)]
struct Chunks {
    rows: Vec<u8>,
    count: u64,
    checksums: Xxh3,
}

impl Chunks {
    /// Adds a row; returns a chunk when it is full.
    fn push(&mut self, key: &[u8], value: &[u8]) -> Option<wire::SnapshotChunk> {
        for part in [key, value] {
            // Neither is longer than the largest MQTT packet.
            let length = u32::try_from(part.len()).unwrap_or(u32::MAX);
            self.rows.extend(length.to_le_bytes());
        }
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(value);
        self.count += 1;
        (self.rows.len() >= CHUNK_BYTES).then(|| self.cut())
    }

    fn cut(&mut self) -> wire::SnapshotChunk {
        let next = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
        let rows = Bytes::from(std::mem::replace(&mut self.rows, next));
        let checksum = xxh3_64(&rows);
        self.checksums.update(&checksum.to_le_bytes());
        wire::SnapshotChunk { rows, checksum }
    }

    fn finish(mut self) -> (Option<wire::SnapshotChunk>, wire::SnapshotEnd) {
        let last = (!self.rows.is_empty()).then(|| self.cut());
        let end = wire::SnapshotEnd {
            rows: self.count,
            checksum: self.checksums.digest(),
        };
        (last, end)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns chunks of 1,000-byte rows whose keys are their numbers.
    pub(crate) fn chunks(rows: u32) -> (Vec<wire::SnapshotChunk>, wire::SnapshotEnd) {
        let mut chunks = Chunks::default();
        let mut cut = Vec::new();
        for row in 0..rows {
            cut.extend(chunks.push(&row.to_be_bytes(), &[7; 1000]));
        }
        let (last, end) = chunks.finish();
        cut.extend(last);
        (cut, end)
    }

    #[test]
    fn the_send_rate_is_limited() {
        let (mut pace, chunk) = (
            Pace::default(),
            usize::try_from(BYTES_PER_SECOND / 4).unwrap(),
        );
        let due = [(); 3].map(|()| pace.due(chunk).as_millis());
        assert_eq!(due, [0, 250, 500]);
    }

    #[test]
    fn chunks_are_bounded() {
        let (chunks, end) = chunks(2000);
        assert_eq!(end.rows, 2000);
        assert!(chunks.len() > 7);
        for chunk in &chunks {
            assert!(chunk.rows.len() < CHUNK_BYTES + 2000);
        }
    }
}
