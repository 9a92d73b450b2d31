//! `POST /backup`: all that the cluster stores, as one file.
//!
//! Only the client knows whether it stored the file. A client that sends
//! `Prefer: explicit-confirmation` reports that with `POST /backup/confirm`, and its download alone
//! does not update the last-success metric. For any other client the download counts if the client
//! stays connected to the end.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, future, stream};
use raft_store::BackupError;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::Answers;
use super::cluster::NoBody;
use super::problem::{Problem, ok};
use super::request::{Json, NoParams, Params};
use crate::cluster::broker::Broker;
use crate::cluster::incarnations::apply_committed;
use crate::metrics::count;

/// What is sent at once.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces that wait for the connection.
const PIECES_WAITING: usize = 4;
/// Whoever takes nothing for so long is given up: what is deleted meanwhile keeps its place on the disk.
const TAKEN_WITHIN: Duration = Duration::from_secs(30);
/// How long this node may take to apply what was acknowledged before.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(10);
/// How long the end of the response is held back for a client that does not confirm. Socket buffers
/// can absorb a whole backup, so a client whose write fails needs this time to disconnect.
const DISCONNECT_GRACE: Duration = Duration::from_millis(500);

/// The preference (RFC 7240) of a client that confirms its backup. It is a header because earlier
/// releases reject unknown parameters and fields.
pub(crate) const EXPLICIT_CONFIRMATION: &str = "explicit-confirmation";

/// What makes a backup count as successful.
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

/// Answers `POST /backup`: the file, while it is written.
pub(super) async fn backup(
    State(answers): State<Arc<Answers>>,
    headers: HeaderMap,
    _: Params<NoParams>,
    Json(_): Json<NoBody>,
) -> Result<Response, Problem> {
    let broker = Arc::clone(&answers.cluster()?.broker);
    let only_one = Arc::clone(&answers.backups).try_acquire_owned();
    let Ok(only_one) = only_one else {
        let detail = "this node writes a backup already: wait for it, or ask another node";
        return Err(Problem::conflict(detail));
    };
    catch_up(&broker).await?;
    let (pieces, sent) = mpsc::channel(PIECES_WAITING);
    let (began, has_begun) = oneshot::channel();
    let writing = tokio::task::spawn_blocking(move || {
        let _only_one = only_one;
        write(&broker, began, pieces)
    });
    if has_begun.await.is_err() {
        let reason = match writing.await {
            Ok(Err(error)) => error.to_string(),
            Ok(Ok(())) => "nothing was written".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(Problem::unavailable(reason));
    }
    let success = Success::requested(&headers);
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

/// Answers `POST /backup/confirm`. Any node accepts it: behind a load balancer it may reach another
/// node than the download did, and the alert takes the newest value of the cluster.
pub(super) async fn confirm(_: Params<NoParams>, Json(_): Json<NoBody>) -> Response {
    count::backed_up();
    ok(&json!({ "confirmed": true }))
}

/// Runs after the connection has taken the last piece, and is dropped if the client disconnects. An
/// error aborts the response, so that a partial file does not appear complete.
async fn finish(writing: JoinHandle<Result<(), BackupError>>, success: Success) -> io::Result<()> {
    writing.await?.map_err(io::Error::other)?;
    if success == Success::Downloaded {
        sleep(DISCONNECT_GRACE).await;
        count::backed_up();
    }
    Ok(())
}

/// Returns when this node has applied everything that was acknowledged before, by any node.
async fn catch_up(broker: &Broker) -> Result<(), Problem> {
    let local = broker
        .dispatch
        .incarnation()
        .ok_or_else(Problem::no_quorum)?;
    match timeout(CAUGHT_UP_WITHIN, apply_committed(&local)).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Problem::no_quorum()),
    }
}

type Pieces = mpsc::Sender<Bytes>;

/// Blocks until all is sent.
fn write(broker: &Broker, began: oneshot::Sender<()>, pieces: Pieces) -> Result<(), BackupError> {
    let members = broker.members();
    let members = members.members.iter();
    let members = members.map(|(node, member)| (*node, member.address.clone()));
    let pieces = Outgoing {
        pieces,
        runtime: Handle::current(),
    };
    // If nobody waits any more, the first piece says so.
    let began = || {
        began.send(()).ok();
    };
    let to = BufWriter::with_capacity(PIECE_BYTES, pieces);
    let written = broker.shards.back_up(members, began, to);
    match &written {
        Ok(()) => tracing::info!("a backup was written"),
        Err(error) => tracing::warn!(%error, "no backup was written"),
    }
    written
}

/// A writer whose pieces a connection sends.
struct Outgoing {
    pieces: Pieces,
    runtime: Handle,
}

impl Write for Outgoing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = self.pieces.send(Bytes::copy_from_slice(bytes));
        match self.runtime.block_on(timeout(TAKEN_WITHIN, piece)) {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(io::Error::other("the connection was closed")),
            Err(_) => Err(io::Error::other("nobody takes it")),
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
