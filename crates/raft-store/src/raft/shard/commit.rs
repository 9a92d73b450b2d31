//! Commits the batches queued at the leader: one entry at a time or, where a commit takes long, two.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Shard, WRITE_TIMEOUT, not_leader};
use crate::model::command::Responses;
use crate::raft::group_commit::Group;
use crate::raft::linger::{Linger, Load};
use crate::storage::entry::{EncodedBatch, Proposal};
use crate::storage::error::WriteError;
use crate::storage::type_config::TypeConfig;

/// More entries in flight cost more fsyncs, and lower the latency only a little.
const ENTRIES_IN_FLIGHT_MAX: usize = 2;

impl Shard {
    /// Returns this node's round trip to a majority or its fsync time, whichever is longer, without
    /// the effect of load. [`Duration::MAX`] until it has been measured.
    pub(crate) fn io_latency(&self) -> Duration {
        *self.io_latency.lock()
    }

    /// Sets the shortest recent round trip to a majority, and the shortest recent write to the log.
    pub fn set_io_latency(&self, round_trip: Duration, write: Duration) {
        *self.io_latency.lock() = round_trip.max(write);
    }

    /// Commits the queued batches until the node stops.
    pub(crate) async fn commit_groups(&self, stop: CancellationToken) {
        let mut linger = Linger::default();
        let mut entries = FuturesUnordered::new();
        let mut last_began = Instant::now();
        loop {
            let in_flight = entries.len();
            tokio::select! {
                // An entry must reach openraft before the next one is taken.
                biased;
                Some((load, took)) = entries.next() => linger.record(load, took, self.io_latency()),
                () = stop.cancelled() => break,
                group = self.next_group(&linger, in_flight, last_began) => {
                    let Some(group) = group else { break };
                    last_began = Instant::now();
                    entries.push(self.commit(group, &stop));
                }
            }
        }
        while entries.next().await.is_some() {}
        self.group_commit.close();
    }

    /// Returns the batches for the next entry. openraft keeps a submitted entry even if no caller
    /// waits for it, so nothing more is submitted while the disk is stalled or no quorum responds.
    async fn next_group(
        &self,
        linger: &Linger,
        in_flight: usize,
        last_began: Instant,
    ) -> Option<Group> {
        let Some(pipelining) = linger.pipelining() else {
            return match in_flight {
                0 => self.group_commit.next(linger).await,
                _ => pending().await,
            };
        };
        // Proposers do not wait for their responses either, so there is nothing to linger for.
        let immediately = Linger::default();
        let next = self.group_commit.next(&immediately);
        if in_flight == 0 {
            return next.await;
        }
        if in_flight < ENTRIES_IN_FLIGHT_MAX && last_began.elapsed() < WRITE_TIMEOUT {
            let due = last_began + pipelining.between_entries;
            if Instant::now() < due {
                sleep_until(due).await;
            }
            if let Ok(group) = timeout_at(last_began + WRITE_TIMEOUT, next).await {
                return group;
            }
        }
        pending().await
    }

    /// Commits one entry, and responds to its callers. If that times out, they are notified that the
    /// outcome is unknown, but the entry stays in flight.
    async fn commit(&self, group: Group, stop: &CancellationToken) -> (Load, Duration) {
        let (load, began) = (group.load(), Instant::now());
        let (batches, waiters) = group.into_parts();
        let mut entry = Box::pin(self.write_entry(batches));
        let answers = timeout(WRITE_TIMEOUT, &mut entry).await;
        let (took, is_overdue) = (began.elapsed(), answers.is_err());
        self.counters.duration.record(took);
        waiters.respond(answers.unwrap_or(Err(WriteError::Unknown)));
        if is_overdue {
            drop(stop.run_until_cancelled(entry).await);
        }
        (load, took)
    }

    async fn write_entry(
        &self,
        batches: Vec<EncodedBatch>,
    ) -> Result<Arc<[Responses]>, WriteError> {
        let own = self.leadership()?;
        let replica = &self.replica;
        let log_end = || (replica.applied_index(), replica.log().last_log_id());
        let proposal = Proposal::new(replica.clock.leader_time(own, log_end), batches);
        // An entry proposed in a lost term is completed by the next leader, or never.
        let mut server = self.server.clone();
        let lost =
            async { while self.leadership() == Ok(own) && server.changed().await.is_ok() {} };
        tokio::select! {
            written = self.raft.client_write(proposal) => committed(written),
            () = lost => Err(WriteError::Unknown),
        }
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
