//! Streams of entries from the leaders: taken into openraft in order, and no more than fits into
//! memory while this node's disk is slow.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{Stream, StreamExt, stream};
use openraft::raft::StreamAppendError;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Status, Streaming};

use super::{Answers, Append, append_answer, append_from_wire, check_append, malformed, stopped};
use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::raft::append_responses::{Answer, Unanswered, hold_back};
use crate::raft::shards::Shards;
use crate::storage::entry::entry_memory_bytes;
use crate::storage::history::Marks;
use crate::transport::local_history::LocalHistory;

/// Bytes of entries in memory that peers have sent and that are not in the log yet, over all
/// shards: what a fast network brings within a slow fsync.
const ARRIVING_BYTES_MAX: u32 = 64 << 20;

/// Room for entries on their way from peers into the logs, over all shards. While the disk hangs,
/// no more of them are taken from the streams, whoever sends them and however often.
#[derive(Clone)]
pub(super) struct Arriving(Arc<Semaphore>);

impl Arriving {
    pub(super) fn new() -> Self {
        let bytes = usize::try_from(ARRIVING_BYTES_MAX).unwrap_or(Semaphore::MAX_PERMITS);
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// Waits for the room that an append needs; `None`: it has no entries. One that is larger than
    /// all of the room still passes, alone.
    async fn room(&self, append: &Append) -> Option<OwnedSemaphorePermit> {
        if append.entries.is_empty() {
            return None;
        }
        let bytes = append.entries.iter().map(entry_memory_bytes).sum::<usize>();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let room = Arc::clone(&self.0).acquire_many_owned(bytes.min(ARRIVING_BYTES_MAX));
        // Never closed.
        room.await.ok()
    }
}

/// What openraft answers to the appends of one stream.
///
/// It goes on with what it has taken although the sender is gone. So the answers are taken to the
/// end in any case: what they stand for keeps its room until then.
struct CoreAnswers {
    answers: Option<stream::BoxStream<'static, Answer>>,
    unanswered: Arc<Unanswered>,
}

impl Stream for CoreAnswers {
    type Item = Answer;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let Some(answers) = &mut self.answers else {
            return Poll::Ready(None);
        };
        let answer = ready!(answers.poll_next_unpin(context));
        if answer.is_none() {
            self.answers = None;
        }
        Poll::Ready(answer)
    }
}

impl Drop for CoreAnswers {
    fn drop(&mut self) {
        let (Some(rest), Ok(runtime)) = (self.answers.take(), Handle::try_current()) else {
            return;
        };
        let unanswered = Arc::clone(&self.unanswered);
        // Ends with the stream's requests, which end with their sender, once all taken are
        // answered.
        runtime.spawn(rest.for_each(move |_| {
            unanswered.answered();
            std::future::ready(())
        }));
    }
}

/// The appends of one stream after the first, which named the shard. Ends at the first bad one:
/// what was sent after it must not be applied without it.
fn later_appends(
    id: ShardId,
    requests: Streaming<wire::AppendRequest>,
    unanswered: Arc<Unanswered>,
    arriving: Arriving,
    history: Arc<LocalHistory>,
) -> impl Stream<Item = Append> + Send + 'static {
    let shard = u32::from(id.0);
    stream::unfold(
        (requests, unanswered, arriving, history),
        move |(mut requests, unanswered, arriving, history)| async move {
            let request = match requests.message().await {
                Ok(Some(request)) => request,
                Ok(None) => return None,
                Err(status) => {
                    tracing::debug!(shard, %status, "an append stream broke");
                    return None;
                }
            };
            if request.shard != shard {
                tracing::error!(
                    shard,
                    other = request.shard,
                    "an append stream changed its shard"
                );
                return None;
            }
            match append_from_wire(request) {
                Ok(append) => {
                    check_append(&history, id, &append, Marks::default()).ok()?;
                    unanswered.add(arriving.room(&append).await);
                    Some((append, (requests, unanswered, arriving, history)))
                }
                Err(error) => {
                    tracing::error!(shard, %error, "refused an append");
                    None
                }
            }
        },
    )
}

/// Waits for the first append, which names the shard, and serves the stream from there. The caller
/// has answered already: the first append may come much later.
pub(super) async fn serve_appends(
    shards: Arc<Shards>,
    mut requests: Streaming<wire::AppendRequest>,
    arriving: Arriving,
) -> Answers {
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
        return fail(Status::not_found(format!("no shard {number} here")));
    };
    let marks = Marks::from_wire(&first.marks);
    let first = match append_from_wire(first) {
        Ok(first) => first,
        Err(error) => return fail(malformed(error)),
    };
    let history = Arc::clone(shards.history());
    if let Err(diverged) = check_append(&history, shard.id(), &first, marks) {
        return fail(diverged.into());
    }
    let heard = shard.heard_from_leader();
    let unanswered = Arc::new(Unanswered::default());
    unanswered.add(arriving.room(&first).await);
    let later = later_appends(
        shard.id(),
        requests,
        Arc::clone(&unanswered),
        arriving,
        history,
    );
    let appends = stream::once(std::future::ready(first)).chain(later);
    let answers = shard.raft().stream_append(appends).map(move |answer| {
        let result = answer.map_err(|error| stopped(&error))?;
        if !matches!(result, Err(StreamAppendError::HigherVote(_))) {
            heard.now();
        }
        Ok(append_answer(&result))
    });
    let answers = CoreAnswers {
        answers: Some(answers.boxed()),
        unanswered: Arc::clone(&unanswered),
    };
    hold_back(answers, unanswered).boxed()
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

    /// A leader that read its log while it was cut off sends what was left of it.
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
    async fn what_the_core_has_taken_keeps_its_room_although_the_sender_is_gone() {
        let arriving = Arriving::new();
        let all = arriving.0.available_permits();
        let append = append_from_wire(request(Some(4), &[5])).unwrap();
        let unanswered = Arc::new(Unanswered::default());
        for _ in 0..2 {
            unanswered.add(arriving.room(&append).await);
        }
        let taken = all - arriving.0.available_permits();
        assert!(taken > 0);
        let (core, answers) = mpsc::channel::<Answer>(2);
        let answers = stream::unfold(answers, |mut answers| async move {
            Some((answers.recv().await?, answers))
        });
        drop(CoreAnswers {
            answers: Some(answers.boxed()),
            unanswered,
        });
        assert_eq!(all - arriving.0.available_permits(), taken);

        core.send(Err(Status::unavailable("one"))).await.unwrap();
        core.send(Err(Status::unavailable("two"))).await.unwrap();
        drop(core);
        let whole = u32::try_from(all).unwrap();
        drop(arriving.0.acquire_many(whole).await.unwrap());
    }
}
