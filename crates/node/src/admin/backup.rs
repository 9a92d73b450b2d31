//! `POST /backup`: streams all of the cluster's data as one file.
//!
//! Only the client knows whether it stored the file. A client that sends
//! `Prefer: explicit-confirmation` reports that with `POST /backup/confirm`, and its download alone
//! does not update the last-success metric. For any other client the download counts if the client
//! stays connected to the end.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, future, stream};
use raft_store::BackupError;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::AdminState;
use super::audit::Attempt;
use super::problem::Problem;
use super::request::{Json, NoParams, Params};
use super::response::{Reply, ok};
use crate::api::Empty;
use crate::api::cluster::BackupConfirmed;
use crate::cluster::Cluster;
use crate::liveness::incarnations::apply_committed;
use crate::metrics::count;

/// The size of the chunks in which the file is sent.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of chunks buffered for the connection.
const CHUNKS_BUFFERED: usize = 4;
/// The backup is aborted if the client reads nothing for this long, because a backup in progress
/// prevents deleted data from being reclaimed.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that this node has to apply all previously acknowledged entries.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the end of the response is held back for a client that does not confirm. Socket buffers
/// can absorb a whole backup, so a client whose write fails needs this time to disconnect.
const DISCONNECT_GRACE: Duration = Duration::from_millis(500);

/// The preference (RFC 7240) of a client that confirms its backup.
pub(crate) const EXPLICIT_CONFIRMATION: &str = "explicit-confirmation";

/// The event that makes a backup count as successful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Success {
    Downloaded,
    Confirmed,
}

impl Success {
    fn requested(headers: &HeaderMap) -> Self {
        let values = headers.get_all("prefer").iter();
        let mut preferences =
            values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
        if preferences.any(|name| name.trim().eq_ignore_ascii_case(EXPLICIT_CONFIRMATION)) {
            Self::Confirmed
        } else {
            Self::Downloaded
        }
    }
}

/// Handles `POST /backup`: streams the file as it is written.
pub(super) async fn backup(
    State(state): State<Arc<AdminState>>,
    Extension(attempt): Extension<Attempt>,
    headers: HeaderMap,
    _: Params<NoParams>,
    Json(_): Json<Empty>,
) -> Result<Response, Problem> {
    let broker = Arc::clone(&state.queries()?.broker);
    let success = Success::requested(&headers);
    let Ok(permit) = Arc::clone(&state.backups).try_acquire_owned() else {
        let detail = "a backup is already in progress on this node: wait for it to finish, or use \
                      another node";
        return Err(Problem::conflict(detail));
    };
    catch_up(&broker.cluster).await?;
    let (chunks, sent) = mpsc::channel(CHUNKS_BUFFERED);
    let (started, has_started) = oneshot::channel();
    let writing = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let written = write(&broker.cluster, started, chunks);
        attempt.end_download(&written);
        written
    });
    if has_started.await.is_err() {
        let reason = match writing.await {
            Ok(Err(error)) => error.to_string(),
            Ok(Ok(())) => "the backup produced no data".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(Problem::unavailable(reason));
    }
    let end = stream::once(finish(writing, success));
    let end = end.filter_map(|finished| future::ready(finished.err().map(Err)));
    let body = Body::from_stream(ReceiverStream::new(sent).map(Ok).chain(end));
    let headers = [
        (header::CONTENT_TYPE, "application/zstd"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=\"holdfast-backup.tar.zst\"",
        ),
    ];
    let mut response = (headers, body).into_response();
    if success == Success::Confirmed {
        let applied = HeaderValue::from_static(EXPLICIT_CONFIRMATION);
        response.headers_mut().insert("preference-applied", applied);
    }
    Ok(response)
}

/// Handles `POST /backup/confirm`. Any node accepts it: behind a load balancer it may reach a
/// different node than the download did, and the alert uses the newest value in the cluster.
pub(super) async fn confirm(_: Params<NoParams>, Json(_): Json<Empty>) -> Reply<BackupConfirmed> {
    count::backed_up();
    ok(BackupConfirmed { confirmed: true })
}

/// Runs after the connection has taken the last chunk, and is dropped if the client disconnects. An
/// error aborts the response, so that a partial file does not appear complete.
async fn finish(writing: JoinHandle<Result<(), BackupError>>, success: Success) -> io::Result<()> {
    writing.await?.map_err(io::Error::other)?;
    if success == Success::Downloaded {
        sleep(DISCONNECT_GRACE).await;
        count::backed_up();
    }
    Ok(())
}

/// Waits until this node has applied everything that any node acknowledged before the call.
async fn catch_up(cluster: &Cluster) -> Result<(), Problem> {
    let local = cluster
        .dispatch
        .incarnation()
        .ok_or_else(Problem::no_quorum)?;
    match timeout(CATCH_UP_TIMEOUT, apply_committed(&local)).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Problem::no_quorum()),
    }
}

type Chunks = mpsc::Sender<Bytes>;

/// Writes the backup to `chunks`, and blocks until all of it is sent.
fn write(
    cluster: &Cluster,
    started: oneshot::Sender<()>,
    chunks: Chunks,
) -> Result<(), BackupError> {
    let members = cluster.members();
    let members = members.members.iter();
    let members = members.map(|(node, member)| (*node, member.address.clone()));
    let writer = ChunkWriter {
        chunks,
        runtime: Handle::current(),
    };
    // If the handler is gone, sending the first chunk fails as well.
    let on_start = || {
        started.send(()).ok();
    };
    let to = BufWriter::with_capacity(CHUNK_BYTES, writer);
    let written = cluster.shards.back_up(members, on_start, to);
    match &written {
        Ok(()) => tracing::info!("backup written"),
        Err(error) => tracing::warn!(%error, "backup failed"),
    }
    written
}

/// A blocking writer that feeds the response body.
struct ChunkWriter {
    chunks: Chunks,
    runtime: Handle,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let send = self.chunks.send(Bytes::copy_from_slice(bytes));
        match self.runtime.block_on(timeout(SEND_TIMEOUT, send)) {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::Error::other("the connection was closed")),
            Err(_) => Err(io::Error::other("timed out waiting for the client to read")),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preference_is_found_among_others_in_any_case() {
        for (values, success) in [
            (&[][..], Success::Downloaded),
            (&["wait=10"], Success::Downloaded),
            (&["explicit-confirmation"], Success::Confirmed),
            (&["wait=10, Explicit-Confirmation"], Success::Confirmed),
            (&["wait=10", "explicit-confirmation"], Success::Confirmed),
        ] {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append("prefer", HeaderValue::from_static(value));
            }
            assert_eq!(Success::requested(&headers), success, "{values:?}");
        }
    }
}
