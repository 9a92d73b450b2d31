//! Sends a snapshot to a peer, chunk by chunk on a dedicated connection.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{Stream, stream};
use openraft::StorageError;
use openraft::errors::StreamingError;
use openraft::raft::SnapshotResponse;
use openraft::type_config::TypeConfigExt;
use tokio::sync::mpsc;

use crate::proto::holdfast::raft::v1 as wire;
use crate::replica::Replica;
use crate::replica::snapshot::count_event;
use crate::replica::snapshot::outgoing::{Outgoing, read_live};
use crate::storage::entry::vote_from_wire;
use crate::storage::error::StoreError;
use crate::storage::type_config::{LogId, TypeConfig, Vote};
use crate::transport::cancellation::until_given_up;
use crate::transport::connections::Peer;

/// The peer takes nothing for this long, though it answers pings: given up, and begun again. Above
/// the longest stall of a disk that is still worth waiting for.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// How long the peer may take from the last chunk to its answer: it loads the state and makes it
/// durable, which takes seconds per million of messages.
const INSTALL_LIMIT: Duration = Duration::from_secs(300);

type Answer = Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>>;

/// Sends a replica's live tables to a peer, as the leader of `vote`, and waits until they are
/// installed there. The log after `noted` is kept until then: from there openraft goes on, also
/// when the tables are newer.
pub(crate) async fn send_snapshot(
    peer: &Peer,
    replica: Arc<Replica>,
    vote: Vote,
    noted: Option<LogId>,
) -> Answer {
    let shard = replica.shard();
    let mut client = peer.clients.snapshots.clone();
    let held = replica
        .sending()
        .begin(noted.map_or(0, |noted| noted.index));
    let Outgoing {
        parts,
        mut read,
        handed_over,
    } = read_live(replica, vote);
    // Otherwise the reading thread, and the log that is kept for the peer, would wait with the
    // transport.
    let (parts, _given_up) = until_given_up(Box::pin(part_stream(parts)));
    let call = client.install_snapshot(peer.request(parts));
    tokio::pin!(call);
    let mut sent = None;
    let mut read_all = false;
    let answer = loop {
        let before = handed_over.load(Ordering::Relaxed);
        let limit = if read_all { INSTALL_LIMIT } else { STUCK_AFTER };
        tokio::select! {
            answer = &mut call => break answer,
            result = &mut read, if !read_all => {
                read_all = true;
                sent = read_result(result)?;
            }
            () = tokio::time::sleep(limit) => {
                if read_all || handed_over.load(Ordering::Relaxed) == before {
                    return Err(peer.unreachable("it does not take the snapshot").into());
                }
            }
        }
    };
    let answer = answer.map_err(|status| peer.failed(&status))?.into_inner();
    let vote = vote_from_wire(answer.vote).map_err(|error| peer.malformed(&error))?;
    peer.answered();
    count_event("sent");
    drop(held);
    let applied = sent.map(|applied| applied.index);
    tracing::info!(shard = shard.0, applied, "sent a snapshot");
    Ok(SnapshotResponse::new(vote))
}

/// A read that failed means that the disk did: the shard stops on this node, as for its log.
fn read_result(
    result: Result<Result<Option<LogId>, StoreError>, tokio::task::JoinError>,
) -> Result<Option<LogId>, StreamingError<TypeConfig>> {
    let reason = match result {
        Ok(Ok(sent)) => return Ok(sent),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::error!(reason, "cannot read the state tables to send them");
    let source = TypeConfig::err_from_string(reason);
    Err(StorageError::read_snapshot(None, source).into())
}

fn part_stream(
    parts: mpsc::Receiver<wire::SnapshotPart>,
) -> impl Stream<Item = wire::SnapshotPart> + Send + 'static {
    stream::unfold(parts, |mut parts| async move {
        let part = parts.recv().await?;
        Some((part, parts))
    })
}
