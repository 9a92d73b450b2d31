//! Group commit: batches that reach a shard's leader while an entry is in flight are combined into
//! the next entry.
//!
//! An entry costs about a hundred times as much as a command in it: replication to each follower, a
//! share of an fsync on each node, and task wake-ups. So each shard has at most two entries in
//! flight, and the batches of all proposers share the next one. A single batch is sent immediately;
//! after a large entry, the next one waits until it has grown ([`Linger`]).
//!
//! The queue is bounded: each proposer has at most eight batches in flight, and a batch whose sender has
//! stopped waiting is dropped.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout_at;

use crate::model::command::Responses;
use crate::raft::linger::{Linger, Load};
use crate::storage::entry::EncodedBatch;
use crate::storage::error::WriteError;

/// Maximum bytes of one entry, exceeded by at most one batch. A follower should be able to
/// acknowledge it within a heartbeat.
const ENTRY_BYTES_MAX: usize = 2 << 20;
/// Maximum batches of one entry, because each has a work budget of its own.
const ENTRY_BATCHES_MAX: usize = 16;

/// The batches queued for the next entry.
#[derive(Default)]
pub(crate) struct GroupCommit {
    queue: Mutex<Queue>,
    arrived: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<Waiting>,
    /// Set once no more batches are committed.
    closed: bool,
}

struct Waiting {
    batch: EncodedBatch,
    sender: oneshot::Sender<Result<Responses, WriteError>>,
}

/// The batches of one entry.
pub(crate) struct Group(Vec<Waiting>);

/// The callers waiting for the batches of one entry, in batch order.
pub(crate) struct Waiters(Vec<oneshot::Sender<Result<Responses, WriteError>>>);

impl GroupCommit {
    /// Queues a batch and waits for its responses.
    pub(crate) async fn write(&self, batch: EncodedBatch) -> Result<Responses, WriteError> {
        let (sender, answers) = oneshot::channel();
        {
            let mut queue = self.lock();
            if queue.closed {
                return Err(WriteError::Stopped);
            }
            // The next group may be delayed for long, and proposers resend batches that time out.
            queue.waiting.retain(|waiting| !waiting.sender.is_closed());
            queue.waiting.push(Waiting { batch, sender });
        }
        self.arrived.notify_one();
        answers.await.unwrap_or(Err(WriteError::Stopped))
    }

    /// Waits for batches, and takes as many as one entry may hold. Returns `None` once closed.
    /// Cancel-safe.
    pub(crate) async fn next(&self, linger: &Linger) -> Option<Group> {
        loop {
            let wait = {
                let mut queue = self.lock();
                if queue.closed {
                    return None;
                }
                let wait = linger.wait(load(&queue.waiting));
                if wait.is_none() {
                    let group = take_group(&mut queue.waiting);
                    if !group.is_empty() {
                        return Some(Group(group));
                    }
                }
                wait.filter(|_| !queue.waiting.is_empty())
            };
            let arrived = self.arrived.notified();
            match wait {
                Some(until) => drop(timeout_at(until, arrived).await),
                None => arrived.await,
            }
        }
    }

    /// Closes the queue; all queued and later writes fail with [`WriteError::Stopped`].
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        // Their receivers see that the senders are gone.
        queue.waiting.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

fn load(waiting: &[Waiting]) -> Load {
    let is_new_source = |(index, it): &(usize, &Waiting)| {
        let mut earlier = waiting.iter().take(*index);
        !earlier.any(|other| other.batch.shares_stream_with(&it.batch))
    };
    Load {
        weight: waiting.iter().map(|waiting| waiting.batch.weight()).sum(),
        sources: waiting.iter().enumerate().filter(is_new_source).count(),
    }
}

fn take_group(waiting: &mut Vec<Waiting>) -> Vec<Waiting> {
    waiting.retain(|waiting| !waiting.sender.is_closed());
    let mut bytes = 0_usize;
    let fits = waiting.iter().take_while(|waiting| {
        let fits = bytes < ENTRY_BYTES_MAX;
        bytes = bytes.saturating_add(waiting.batch.len_bytes());
        fits
    });
    let count = fits.take(ENTRY_BATCHES_MAX).count();
    waiting.drain(..count).collect()
}

impl Group {
    /// Returns the combined load of the batches.
    pub(crate) fn load(&self) -> Load {
        load(&self.0)
    }

    pub(crate) fn into_parts(self) -> (Vec<EncodedBatch>, Waiters) {
        let (batches, senders) = self
            .0
            .into_iter()
            .map(|waiting| (waiting.batch, waiting.sender))
            .unzip();
        (batches, Waiters(senders))
    }
}

impl Waiters {
    /// Sends each caller the responses to its batch.
    pub(crate) fn respond(self, answers: Result<Arc<[Responses]>, WriteError>) {
        for (position, sender) in self.0.into_iter().enumerate() {
            let response = match &answers {
                Ok(answers) => answers.get(position).cloned().ok_or(WriteError::Unknown),
                Err(error) => Err(*error),
            };
            // A caller that stopped waiting resends the batch, or needs no response.
            drop(sender.send(response));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use codec::Timestamp;

    use super::*;
    use crate::model::batch::{Batch, ProposerId};

    fn batch(len: usize) -> EncodedBatch {
        EncodedBatch::new(Batch {
            proposer: ProposerId::Idempotent,
            sequence: 0,
            leader_time: Timestamp::ZERO,
            commands: vec![Bytes::from(vec![0; len])],
        })
    }

    fn answers(count: usize) -> Arc<[Responses]> {
        (0..count).map(|_| Responses::from([])).collect()
    }

    #[tokio::test]
    async fn queued_batches_form_one_group_and_each_gets_its_responses() {
        let group_commit = GroupCommit::default();
        let write =
            async { tokio::join!(group_commit.write(batch(1)), group_commit.write(batch(2))) };
        let commit = async {
            let (batches, waiters) = group_commit
                .next(&Linger::default())
                .await
                .unwrap()
                .into_parts();
            waiters.respond(Ok(answers(batches.len())));
            batches.len()
        };
        let ((first, second), count) = tokio::join!(write, commit);
        assert!(first.is_ok() && second.is_ok());
        assert_eq!(count, 2);
    }

    #[tokio::test]
    async fn an_entry_is_bounded_and_a_single_large_batch_passes() {
        let group_commit = Arc::new(GroupCommit::default());
        for _ in 0..3 {
            let group_commit = Arc::clone(&group_commit);
            tokio::spawn(async move { group_commit.write(batch(ENTRY_BYTES_MAX)).await });
        }
        for _ in 0..3 {
            let (batches, waiters) = group_commit
                .next(&Linger::default())
                .await
                .unwrap()
                .into_parts();
            assert_eq!(batches.len(), 1);
            waiters.respond(Ok(answers(1)));
        }
    }

    #[tokio::test]
    async fn batches_beyond_the_limit_of_an_entry_go_into_the_next_one() {
        let group_commit = GroupCommit::default();
        let writes = (0..=ENTRY_BATCHES_MAX).map(|_| group_commit.write(batch(1)));
        let commit = async {
            for expected in [ENTRY_BATCHES_MAX, 1] {
                let group = group_commit.next(&Linger::default()).await.unwrap();
                let (batches, waiters) = group.into_parts();
                assert_eq!(batches.len(), expected);
                waiters.respond(Ok(answers(expected)));
            }
        };
        let (written, ()) = tokio::join!(biased; futures::future::join_all(writes), commit);
        assert!(written.iter().all(Result::is_ok));
    }

    fn batch_of(commands: usize) -> EncodedBatch {
        EncodedBatch::new(Batch {
            proposer: ProposerId::Idempotent,
            sequence: 0,
            leader_time: Timestamp::ZERO,
            commands: vec![Bytes::new(); commands],
        })
    }

    #[tokio::test]
    async fn after_a_large_batch_the_next_one_waits_for_the_others() {
        let group_commit = Arc::new(GroupCommit::default());
        let linger = Linger::waiting_for(100);
        let mut next = Box::pin(group_commit.next(&linger));
        let mut writes = Vec::new();
        for commands in [40, 20, 40] {
            let early = futures::poll!(next.as_mut());
            assert!(early.is_pending());
            let mut write = Box::pin(group_commit.write(batch_of(commands)));
            let answered = futures::poll!(write.as_mut());
            assert!(answered.is_pending());
            writes.push(write);
        }
        assert_eq!(next.await.unwrap().load().weight, 100);
    }

    #[tokio::test]
    async fn a_small_group_is_sent_when_the_linger_expires() {
        let group_commit = GroupCommit::default();
        let mut linger = Linger::default();
        let large = Load {
            weight: 100,
            sources: 1,
        };
        linger.record(large, Duration::from_millis(5), Duration::ZERO);
        let (_, group) = tokio::join!(
            tokio::time::timeout(Duration::from_secs(60), group_commit.write(batch_of(10))),
            async {
                let group = group_commit.next(&linger).await.unwrap();
                group_commit.close();
                group.load().weight
            }
        );
        assert_eq!(group, 10);
    }

    #[tokio::test]
    async fn a_batch_whose_sender_is_gone_is_not_written() {
        let group_commit = GroupCommit::default();
        drop(futures::poll!(Box::pin(group_commit.write(batch(1)))));
        let (batches, _) = {
            let write = Box::pin(group_commit.write(batch(2)));
            let linger = Linger::default();
            let next = Box::pin(group_commit.next(&linger));
            match futures::future::select(next, write).await {
                futures::future::Either::Left((group, _)) => group.unwrap().into_parts(),
                futures::future::Either::Right(_) => panic!("not committed"),
            }
        };
        assert_eq!(batches.len(), 1);
    }

    #[tokio::test]
    async fn batches_that_are_sent_again_do_not_pile_up_while_no_entry_leaves() {
        let group_commit = GroupCommit::default();
        for _ in 0..10 {
            drop(futures::poll!(Box::pin(group_commit.write(batch(1)))));
        }
        assert_eq!(group_commit.lock().waiting.len(), 1);
    }

    #[tokio::test]
    async fn writes_fail_after_close() {
        let group_commit = GroupCommit::default();
        let close = async { group_commit.close() };
        let (waiting, ()) = tokio::join!(group_commit.write(batch(1)), close);
        assert_eq!(waiting, Err(WriteError::Stopped));
        assert_eq!(group_commit.write(batch(1)).await, Err(WriteError::Stopped));
        assert!(group_commit.next(&Linger::default()).await.is_none());
    }
}
