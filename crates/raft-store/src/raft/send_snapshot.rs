//! Sends a snapshot to a peer, chunk by chunk on a dedicated connection.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::StorageError;
use openraft::errors::StreamingError;
use openraft::raft::SnapshotResponse;
use openraft::type_config::TypeConfigExt;

use crate::replica::Replica;
use crate::replica::snapshot::count_event;
use crate::replica::snapshot::outgoing::{Outgoing, read_live};
use crate::storage::entry::vote_from_wire;
use crate::storage::error::StoreError;
use crate::storage::type_config::{LogId, TypeConfig, Vote};
use crate::transport::cancellation::cancel_on_drop;
use crate::transport::connections::Peer;

/// The transfer is aborted and restarted if the peer reads nothing for this long, even though it
/// responds to pings. Longer than any disk stall worth waiting for.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the peer may take to respond after the last chunk. It loads the state and makes it
/// durable, which takes seconds per million messages.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

type SendResult = Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>>;

/// Sends a replica's live tables to a peer, as the leader of `vote`, and waits until they are
/// installed. The log after `snapshot_end` is retained until then, because openraft resumes from
/// there even if the tables are newer.
pub(crate) async fn send_snapshot(
    peer: &Peer,
    replica: Arc<Replica>,
    vote: Vote,
    snapshot_end: Option<LogId>,
) -> SendResult {
    let shard = replica.shard();
    let mut client = peer.clients.snapshots.clone();
    let held = replica
        .sending()
        .begin(snapshot_end.map_or(0, |snapshot_end| snapshot_end.index));
    let Outgoing {
        parts,
        mut read,
        parts_queued,
    } = read_live(replica, vote);
    // Otherwise the reading thread and the retained log would be held for as long as the transport
    // blocks.
    let (parts, cancel_guard) = cancel_on_drop(parts);
    let call = client.install_snapshot(peer.request(parts));
    tokio::pin!(call);
    let mut sent = None;
    let mut read_all = false;
    let response = loop {
        let before = parts_queued.load(Ordering::Relaxed);
        let limit = if read_all {
            INSTALL_TIMEOUT
        } else {
            STALL_TIMEOUT
        };
        tokio::select! {
            response = &mut call => break response.map_err(|status| peer.failed(&status)),
            result = &mut read, if !read_all => {
                read_all = true;
                sent = read_result(result)?;
            }
            () = tokio::time::sleep(limit) => {
                if read_all || parts_queued.load(Ordering::Relaxed) == before {
                    break Err(peer.unreachable("the snapshot transfer timed out"));
                }
            }
        }
    };
    // The next attempt follows immediately, and the memory of its scan must not add to that of this one.
    drop(cancel_guard);
    if !read_all {
        sent = read_result(read.await)?;
    }
    let response = response?.into_inner();
    let vote = vote_from_wire(response.vote).map_err(|error| peer.malformed(&error))?;
    peer.record_response();
    count_event("sent");
    drop(held);
    let applied = sent.map(|applied| applied.index);
    tracing::info!(shard = shard.0, applied, "sent a snapshot");
    Ok(SnapshotResponse::new(vote))
}

/// Converts the reader's result. A failed read means a failed disk, so the shard stops on this
/// node, as it does for a log failure.
fn read_result(
    result: Result<Result<Option<LogId>, StoreError>, tokio::task::JoinError>,
) -> Result<Option<LogId>, StreamingError<TypeConfig>> {
    let reason = match result {
        Ok(Ok(sent)) => return Ok(sent),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::error!(reason, "failed to read the state tables for a snapshot");
    let source = TypeConfig::err_from_string(reason);
    Err(StorageError::read_snapshot(None, source).into())
}
