//! Proposes a single command and waits for its response, outside any client connection.

use std::time::Duration;

use raft_store::{Batch, Command, ProposerId, Response, Responses, ShardId, encode_command};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::waiter::CommandWaiter;

/// A shard that does not respond within this time is assumed to have no leader.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A shard did not respond to a command in time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("shard {0} did not respond; the request may still take effect")]
pub(crate) struct NoResponse(pub(crate) ShardId);

/// Proposes a command as this incarnation, which applies it in order and exactly once, and returns
/// the shard's response.
///
/// # Errors
/// The shard does not respond in time, or the incarnation ends.
pub(crate) async fn propose(
    local: &LocalIncarnation,
    shard: ShardId,
    command: &Command,
) -> Result<Response, NoResponse> {
    let (sender, receiver) = oneshot::channel();
    local.propose(shard, command, CommandWaiter::Task(sender));
    let received = timeout(PROPOSAL_TIMEOUT, receiver);
    match local.ended.run_until_cancelled(received).await {
        Some(Ok(Ok(response))) => Ok(response),
        Some(Ok(Err(_)) | Err(_)) | None => Err(NoResponse(shard)),
    }
}

/// Proposes commands that are safe to repeat. A failure is logged, and the caller retries in its
/// next round. They are never forwarded: a node that has lost the lead decided from an outdated view.
pub(crate) async fn propose_as_leader(
    cluster: &Cluster,
    shard: ShardId,
    commands: &[Command],
) -> Responses {
    if commands.is_empty() {
        return Responses::default();
    }
    let batch = unnumbered(ProposerId::Idempotent, commands);
    let written = cluster.forwarder.send_as_leader(shard, &batch).await;
    written.unwrap_or_else(|error| {
        tracing::debug!(%shard, %error, "leader proposal failed; retrying");
        Responses::default()
    })
}

/// Returns a batch that belongs to no numbered stream.
pub(crate) fn unnumbered(proposer: ProposerId, commands: &[Command]) -> Batch {
    Batch {
        proposer,
        sequence: 0,
        leader_time: codec::Timestamp::ZERO,
        commands: commands.iter().map(encode_command).collect(),
    }
}
