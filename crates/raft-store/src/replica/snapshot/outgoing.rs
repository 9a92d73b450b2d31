//! A snapshot on its way out: the live tables are read on a thread of their own, all as of one
//! moment, and sent chunk by chunk on a connection of their own.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::Replica;
use crate::storage::db::{Live, Moment};
use crate::storage::entry::{
    AppliedState, FORMAT, log_id_to_wire, membership_to_wire, vote_to_wire,
};
use crate::storage::error::StoreError;
use crate::storage::type_config::{LogId, Vote};

/// Rows of one chunk, at most this and one row. Large enough that a chunk costs little besides its
/// bytes, small enough that a few of them are no memory.
const CHUNK_BYTES: usize = 256 << 10;
/// What is sent in a second, at most: whoever serves clients meanwhile has little to do besides. Twice
/// as much makes acknowledgements wait noticeably longer (`tests/process/cluster/disk_replacement.rs`).
const BYTES_PER_SECOND: u64 = 32 << 20;
/// Chunks that wait for the connection.
const CHUNKS_WAITING: usize = 4;

/// A snapshot on its way out.
pub(crate) struct Outgoing {
    /// What to send, in order. Ends early if the reading thread failed.
    pub(crate) parts: mpsc::Receiver<wire::SnapshotPart>,
    /// The reading thread's result: the last entry in it; `None` when nobody took all parts.
    pub(crate) read: JoinHandle<Result<Option<LogId>, StoreError>>,
    /// Grows with each part that was handed over: it tells a slow receiver from a stuck one.
    pub(crate) handed_over: Arc<AtomicU64>,
}

/// Starts to read the live tables of a replica, on a thread of its own, for the leader of `vote`.
pub(crate) fn read_live(replica: Arc<Replica>, vote: Vote) -> Outgoing {
    let (sender, parts) = mpsc::channel(CHUNKS_WAITING);
    let handed_over = Arc::new(AtomicU64::new(0));
    let handed = Arc::clone(&handed_over);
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
        let (db, shard) = (replica.db(), replica.shard());
        read_parts(&db.moment(), shard, &vote, send)
    });
    Outgoing {
        parts,
        read,
        handed_over,
    }
}

/// Makes parts of the live tables of a shard and hands them to `send`, until that breaks off. Returns the
/// last entry in them; `None` when not all were taken, or there are no tables. Blocks.
pub(crate) fn read_parts(
    tables: &Moment<'_>,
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

/// Makes chunks of the rows that it is given, and hands them over one by one.
struct Reader<S> {
    send: S,
    chunks: Chunks,
    pace: Pace,
}

/// Keeps what is sent below [`BYTES_PER_SECOND`].
#[derive(Default)]
struct Pace {
    sent_bytes: u64,
    began: Option<Instant>,
}

impl Pace {
    /// How long to wait before so many more bytes are sent.
    fn before(&mut self, bytes: usize) -> Duration {
        let began = *self.began.get_or_insert_with(Instant::now);
        self.due(bytes).saturating_sub(began.elapsed())
    }

    /// When so many more bytes may be sent, from the first ones on.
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
    }
}

/// Rows gathered into chunks.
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
            // Neither is longer than the largest packet of MQTT.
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

    /// Rows that are numbered in their keys, 1,000 bytes each, in chunks.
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
    fn a_second_holds_no_more_than_it_may() {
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
