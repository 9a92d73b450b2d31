//! Serves append streams from leaders: passes entries to openraft in order, with bounded memory
//! while the local disk is slow.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendError;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Status, Streaming};

use super::{
    Append, AppendReplies, append_from_wire, append_response_to_wire, check_append, malformed,
    stopped,
};
use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::raft::append_responses::{AppendReply, PendingAppends, hold_back};
use crate::raft::shards::Shards;
use crate::storage::entry::entry_memory_bytes;
use crate::storage::history::Marks;

/// On an almost full disk, appends from this size on are accepted at [`FULL_DISK_BYTES_PER_SECOND`].
/// A node that catches up would otherwise fill the disk faster than it can free the space of its old
/// state and log. Smaller appends, such as acknowledgements, are never delayed.
const PACED_APPEND_BYTES_MIN: u32 = 256 << 10;
const FULL_DISK_BYTES_PER_SECOND: u32 = 4 << 20;

/// The memory budget for received entries that are not in the log yet, over all shards. While the
/// disk is stalled, no more entries are read from any stream, however often they are resent.
#[derive(Clone)]
pub(super) struct ReceiveBudget {
    free: Arc<Semaphore>,
    bytes_max: u32,
}

impl ReceiveBudget {
    pub(super) fn new(bytes_max: u32) -> Self {
        let permits = usize::try_from(bytes_max).unwrap_or(Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(permits)),
            bytes_max,
        }
    }

    /// Reserves memory for an append; `None` if it has no entries. An append larger than the whole
    /// budget is admitted alone.
    async fn reserve(&self, append: &Append) -> Option<OwnedSemaphorePermit> {
        if append.entries.is_empty() {
            return None;
        }
        let bytes = bytes_of(append);
        let permit = Arc::clone(&self.free).acquire_many_owned(bytes.min(self.bytes_max));
        // The semaphore is never closed.
        permit.await.ok()
    }
}

fn bytes_of(append: &Append) -> u32 {
    let bytes = append.entries.iter().map(entry_memory_bytes).sum::<usize>();
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Delays a large append while the disk is almost full.
async fn pace(append: &Append, shards: &Shards) {
    let bytes = bytes_of(append);
    if bytes >= PACED_APPEND_BYTES_MIN && shards.is_disk_almost_full() {
        let second = Duration::from_secs(1);
        tokio::time::sleep((second * bytes / FULL_DISK_BYTES_PER_SECOND).min(second)).await;
    }
}

/// openraft's responses to the appends of one stream.
///
/// openraft keeps processing accepted appends after the sender has disconnected. So the responses
/// are always drained, and each append holds its memory permit until its response.
struct CoreResponses {
    responses: Option<stream::BoxStream<'static, AppendReply>>,
    pending: Arc<PendingAppends>,
}

impl Stream for CoreResponses {
    type Item = AppendReply;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<AppendReply>> {
        let Some(responses) = &mut self.responses else {
            return Poll::Ready(None);
        };
        let response = ready!(responses.poll_next_unpin(context));
        if response.is_none() {
            self.responses = None;
        }
        Poll::Ready(response)
    }
}

impl Drop for CoreResponses {
    fn drop(&mut self) {
        let (Some(rest), Ok(runtime)) = (self.responses.take(), Handle::try_current()) else {
            return;
        };
        let pending = Arc::clone(&self.pending);
        // This task ends once the sender's request stream has ended and every accepted append has
        // its response.
        runtime.spawn(rest.for_each(move |_| {
            pending.complete_next();
            std::future::ready(())
        }));
    }
}

/// Returns the appends of a stream after the first, which named the shard. Ends at the first
/// invalid one, because later appends must not be applied without it.
fn later_appends(
    id: ShardId,
    requests: Streaming<wire::AppendRequest>,
    pending: Arc<PendingAppends>,
    budget: ReceiveBudget,
    shards: Arc<Shards>,
) -> impl Stream<Item = Append> + Send + 'static {
    let shard = u32::from(id.0);
    stream::unfold(
        (requests, pending, budget, shards),
        move |(mut requests, pending, budget, shards)| async move {
            let request = match requests.message().await {
                Ok(Some(request)) => request,
                Ok(None) => return None,
                Err(status) => {
                    tracing::debug!(shard, %status, "append stream failed");
                    return None;
                }
            };
            if request.shard != shard {
                tracing::error!(
                    shard,
                    other = request.shard,
                    "append stream switched to a different shard"
                );
                return None;
            }
            match append_from_wire(request) {
                Ok(append) => {
                    check_append(shards.history(), id, &append, Marks::default()).ok()?;
                    pace(&append, &shards).await;
                    pending.add(budget.reserve(&append).await);
                    Some((append, (requests, pending, budget, shards)))
                }
                Err(error) => {
                    tracing::error!(shard, %error, "refused an append");
                    None
                }
            }
        },
    )
}

/// Waits for the first append, which names the shard, and then serves the stream. The caller has
/// already sent the response headers, because the first append may arrive much later.
pub(super) async fn serve_appends(
    shards: Arc<Shards>,
    mut requests: Streaming<wire::AppendRequest>,
    budget: ReceiveBudget,
) -> AppendReplies {
    let fail = |status| stream::once(std::future::ready(Err(status))).boxed();
    let first = match requests.message().await {
        Ok(Some(first)) => first,
        Ok(None) => return stream::empty().boxed(),
        Err(status) => return fail(status),
    };
    let number = first.shard;
    let Some(shard) = u16::try_from(number)
        .ok()
        .and_then(|id| shards.shard(ShardId(id)))
    else {
        return fail(Status::not_found(format!("shard {number} not found")));
    };
    let marks = Marks::from_wire(&first.marks);
    let first = match append_from_wire(first) {
        Ok(first) => first,
        Err(error) => return fail(malformed(error)),
    };
    if let Err(diverged) = check_append(shards.history(), shard.id(), &first, marks) {
        return fail(diverged.into());
    }
    // Responses keep their order, so the later ones also follow the entries of earlier streams.
    shard.await_durable_log().await;
    let heard = shard.heard_from_leader();
    let pending = Arc::new(PendingAppends::default());
    pace(&first, &shards).await;
    pending.add(budget.reserve(&first).await);
    let later = later_appends(
        shard.id(),
        requests,
        Arc::clone(&pending),
        budget,
        Arc::clone(&shards),
    );
    let appends = stream::once(std::future::ready(first)).chain(later);
    let responses = shard.raft().stream_append(appends).map(move |response| {
        let result = response.map_err(|error| stopped(&error))?;
        if !matches!(result, Err(AppendError::HigherVote(_))) {
            heard.now();
        }
        Ok(append_response_to_wire(&result))
    });
    let responses = CoreResponses {
        responses: Some(responses.boxed()),
        pending: Arc::clone(&pending),
    };
    hold_back(responses, pending).boxed()
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use tokio::sync::mpsc;

    use super::*;
    use crate::storage::entry::{EntryError, entry_to_wire, log_id_to_wire};
    use crate::storage::type_config::{Entry, LeaderId, LogId, Payload};

    fn log_id(index: u64) -> LogId {
        LogId {
            leader_id: LeaderId::new(1, 1),
            index,
        }
    }

    fn request(previous: Option<u64>, entries: &[u64]) -> wire::AppendRequest {
        let entry = |index: &u64| Entry {
            log_id: log_id(*index),
            payload: Payload::Blank,
        };
        wire::AppendRequest {
            marks: Vec::new(),
            format: crate::storage::entry::FORMAT,
            shard: 0,
            vote: Some(crate::storage::entry::vote_to_wire(
                &crate::storage::type_config::Vote::new(1, 1),
            )),
            previous: previous.map(|index| log_id_to_wire(&log_id(index))),
            committed: None,
            entries: entries
                .iter()
                .map(entry)
                .map(|e| entry_to_wire(&e))
                .collect(),
        }
    }

    /// A leader that read its log during a purge sends only the remaining entries.
    #[test]
    fn entries_with_a_gap_before_or_between_them_are_refused() {
        for (previous, entries) in [(None, &[0, 1, 2][..]), (Some(4), &[5, 6]), (Some(4), &[])] {
            assert!(append_from_wire(request(previous, entries)).is_ok());
        }
        for (previous, entries, expected, found) in [
            (None, &[1][..], 0, 1),
            (Some(4), &[7, 8], 5, 7),
            (Some(4), &[5, 7], 6, 7),
            (Some(4), &[5, 5], 6, 5),
        ] {
            let refused = append_from_wire(request(previous, entries)).err();
            assert_eq!(refused, Some(EntryError::Gap { expected, found }));
        }
    }

    #[tokio::test]
    async fn accepted_appends_keep_their_permits_after_the_sender_disconnects() {
        let budget = ReceiveBudget::new(16 << 20);
        let all = budget.free.available_permits();
        let append = append_from_wire(request(Some(4), &[5])).unwrap();
        let pending = Arc::new(PendingAppends::default());
        for _ in 0..2 {
            pending.add(budget.reserve(&append).await);
        }
        let taken = all - budget.free.available_permits();
        assert!(taken > 0);
        let (core, responses) = mpsc::channel::<AppendReply>(2);
        let responses = stream::unfold(responses, |mut responses| async move {
            Some((responses.recv().await?, responses))
        });
        drop(CoreResponses {
            responses: Some(responses.boxed()),
            pending,
        });
        assert_eq!(all - budget.free.available_permits(), taken);

        core.send(Err(Status::unavailable("one"))).await.unwrap();
        core.send(Err(Status::unavailable("two"))).await.unwrap();
        drop(core);
        let whole = u32::try_from(all).unwrap();
        drop(budget.free.acquire_many(whole).await.unwrap());
    }
}
