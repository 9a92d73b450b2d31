//! Commits the batches queued at the leader, one entry at a time.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Shard, WRITE_TIMEOUT, not_leader};
use crate::model::command::Responses;
use crate::raft::group_commit::Group;
use crate::raft::linger::Linger;
use crate::storage::entry::{EncodedBatch, Proposal};
use crate::storage::error::WriteError;
use crate::storage::type_config::TypeConfig;

/// An entry submitted to openraft; completes with its responses, or when they are lost.
type PendingEntry<'s> = BoxFuture<'s, Result<Arc<[Responses]>, WriteError>>;

impl Shard {
    /// Commits the queued batches, one entry at a time, until the node stops.
    pub(crate) async fn commit_groups(&self, stop: CancellationToken) {
        let mut linger = Linger::default();
        let mut overdue = None;
        while let Some(Some(group)) = stop
            .run_until_cancelled(self.next_group(&linger, &mut overdue))
            .await
        {
            let (load, began) = (group.load(), Instant::now());
            let (batches, waiters) = group.into_parts();
            let answers = self.commit(batches, &mut overdue).await;
            let took = began.elapsed();
            self.counters.duration.record(took);
            linger.record(load, took);
            waiters.respond(answers);
        }
        self.group_commit.close();
    }

    /// Returns the batches for the next entry. openraft keeps a submitted entry even if no caller
    /// waits for it, so nothing more is submitted while the disk is stalled or no quorum responds.
    async fn next_group<'s>(
        &'s self,
        linger: &Linger,
        overdue: &mut Option<PendingEntry<'s>>,
    ) -> Option<Group> {
        if let Some(entry) = overdue {
            // Its callers were already notified that the outcome is unknown.
            drop(entry.await);
        }
        *overdue = None;
        self.group_commit.next(linger).await
    }

    /// Commits one entry. If that times out, the pending write is left in `overdue`.
    async fn commit<'s>(
        &'s self,
        batches: Vec<EncodedBatch>,
        overdue: &mut Option<PendingEntry<'s>>,
    ) -> Result<Arc<[Responses]>, WriteError> {
        let own = self.leadership()?;
        let leader_time = self.replica.clock.leader_time(own);
        let proposal = Proposal::new(leader_time, batches);
        let mut entry: PendingEntry<'s> = Box::pin(async move {
            // An entry proposed in a lost term is completed by the next leader, or never.
            let mut server = self.server.clone();
            let lost =
                async { while self.leadership() == Ok(own) && server.changed().await.is_ok() {} };
            tokio::select! {
                written = self.raft.client_write(proposal) => committed(written),
                () = lost => Err(WriteError::Unknown),
            }
        });
        if let Ok(answers) = tokio::time::timeout(WRITE_TIMEOUT, &mut entry).await {
            return answers;
        }
        *overdue = Some(entry);
        Err(WriteError::Unknown)
    }
}

/// Converts the result of an openraft write.
fn committed(
    written: Result<
        ClientWriteResponse<TypeConfig>,
        RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    >,
) -> Result<Arc<[Responses]>, WriteError> {
    match written {
        Ok(written) => Ok(written.data),
        Err(RaftError::Fatal(_)) => Err(WriteError::Stopped),
        Err(RaftError::APIError(error)) => Err(match error {
            ClientWriteError::ForwardToLeader(forward) => not_leader(&forward),
            ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_) => WriteError::Unknown,
        }),
    }
}
