//! What waits at the leader becomes entries, one after the other.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Shard, WRITE_TIMEOUT, not_leader};
use crate::model::command::Answers;
use crate::raft::group_commit::Group;
use crate::raft::linger::Linger;
use crate::storage::entry::{EncodedBatch, Proposal};
use crate::storage::error::WriteError;
use crate::storage::type_config::TypeConfig;

/// An entry that openraft was given; ends with its answers, or when they are lost.
type EntryUnderWay<'s> = BoxFuture<'s, Result<Arc<[Answers]>, WriteError>>;

impl Shard {
    /// Makes entries of the batches that wait, one entry after the other, until the node stops.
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
            linger.answered(load, took);
            waiters.answer(answers);
        }
        self.group_commit.close();
    }

    /// What waits for the next entry. Openraft keeps what it was given although nobody waits for it
    /// any more: while its disk hangs, or no quorum answers, it is given nothing else.
    async fn next_group<'s>(
        &'s self,
        linger: &Linger,
        overdue: &mut Option<EntryUnderWay<'s>>,
    ) -> Option<Group> {
        if let Some(entry) = overdue {
            // Whoever waited for it was told that its outcome is unknown.
            drop(entry.await);
        }
        *overdue = None;
        self.group_commit.next(linger).await
    }

    /// One entry. It is `overdue` when it takes too long.
    async fn commit<'s>(
        &'s self,
        batches: Vec<EncodedBatch>,
        overdue: &mut Option<EntryUnderWay<'s>>,
    ) -> Result<Arc<[Answers]>, WriteError> {
        let own = self.leadership()?;
        let leader_time = self.replica.clock.leader_time(own);
        let proposal = Proposal::new(leader_time, batches);
        let mut entry: EntryUnderWay<'s> = Box::pin(async move {
            // What was proposed in a lost term is answered by the next leader, or by nobody.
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

/// What became of an entry.
fn committed(
    written: Result<
        ClientWriteResponse<TypeConfig>,
        RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    >,
) -> Result<Arc<[Answers]>, WriteError> {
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
