//! The numbered, exactly-once FIFO stream of command batches from one incarnation of a node to one
//! shard.
//!
//! [`ProposerCore`] forms the batches. A single command is sent immediately; under load, [`Linger`]
//! decides how long a batch may wait to grow. A batch is resent, unchanged, until the local replica
//! has applied it. The shard stores the last batch of each stream and its responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::machine::Applied;
use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Command, Effect, Response};
use crate::model::encoding::encode_command;
use crate::model::ids::ShardId;
use crate::propose::forward::Forwarder;
use crate::propose::proposer_core::{BATCH_BYTES_MAX, ProposerCore};
use crate::raft::linger::{Linger, Load};

/// How long to wait for the local replica after the leader reported that it applied the batch.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_millis(1000);
/// Delay before the same batch is resent; a leader change ends it early.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The receiver of the response to one command.
pub trait Waiter: Send + 'static {
    /// Delivers the response. Called once, in stream order, on the apply thread; must not block.
    /// `index` is that of the entry, or of a later entry that repeated it.
    fn answered(self, index: u64, response: Response);

    /// Reports, in place of [`Self::answered`], that the command's message is stored and that steps
    /// deliver it. [`Self::fanned_out`] follows.
    fn deferred(&self) {}

    /// Reports that a deferred message has reached all sessions, and whether a full queue rejected
    /// it. Later commands of the stream may have had their responses.
    fn fanned_out(self, index: u64, rejected: bool)
    where
        Self: Sized,
    {
        let matched = 1;
        self.answered(index, Response::Published { matched, rejected });
    }

    /// Returns when the command's data reached this node, if its latency is measured.
    fn since(&self) -> Option<Instant> {
        None
    }
}

/// One stream of batches and its driver.
#[derive(Debug)]
pub struct Proposer<W> {
    shard: ShardId,
    id: ProposerId,
    queue: Mutex<Queue<W>>,
    /// The waiters of deferred messages, by the number of their fan-out.
    deferred: Mutex<BTreeMap<u64, W>>,
    /// The queued weight at which the driver is notified.
    enough: AtomicUsize,
    /// Wakes the driver when the first command is queued, or enough for a batch.
    submitted: Notify,
    /// Signals that the batch in flight has its responses.
    answered: Notify,
    /// The queue fell below its bound.
    drained: Notify,
}

#[derive(Debug)]
struct Queue<W> {
    core: ProposerCore<W>,
    /// The earliest send deadline among the queued commands.
    due: Option<Instant>,
}

/// Bytes that may be queued in one stream before connections stop reading.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;

impl<W: Waiter> Proposer<W> {
    /// Creates a stream; [`Self::run`] drives it.
    #[must_use]
    pub fn new(shard: ShardId, id: ProposerId) -> Self {
        Self {
            shard,
            id,
            queue: Mutex::new(Queue {
                core: ProposerCore::new(id),
                due: None,
            }),
            deferred: Mutex::default(),
            enough: AtomicUsize::new(1),
            submitted: Notify::new(),
            answered: Notify::new(),
            drained: Notify::new(),
        }
    }

    /// Appends a command to the stream; `waiter` gets the response once it is applied here.
    pub fn propose(&self, command: &Command, waiter: W) {
        self.propose_delayed(Duration::ZERO, command, waiter);
    }

    /// Like [`Self::propose`], for a command that may be delayed by up to `max_delay`. It is sent
    /// with the next urgent command, or when the delay expires.
    pub fn propose_delayed(&self, max_delay: Duration, command: &Command, waiter: W) {
        let bytes = encode_command(command);
        let due = Instant::now() + max_delay;
        let (is_earlier, before, after) = {
            let mut queue = self.lock();
            let before = queue.core.waiting_weight();
            queue.core.submit(bytes, waiter);
            let is_earlier = queue.due.is_none_or(|earliest| due < earliest);
            if is_earlier {
                queue.due = Some(due);
            }
            (is_earlier, before, queue.core.waiting_weight())
        };
        // Notify the driver if the deadline is now earlier, or this command reaches the batch
        // target.
        let enough = self.enough.load(Ordering::Relaxed);
        if is_earlier || (before < enough && after >= enough) {
            self.submitted.notify_one();
        }
    }

    /// Cancels the remaining delay of the queued commands.
    pub fn hurry(&self) {
        let now = Instant::now();
        let mut queue = self.lock();
        if queue.due.is_some_and(|due| now < due) {
            queue.due = Some(now);
            self.submitted.notify_one();
        }
    }

    /// Returns whether the queue of this stream has reached its limit.
    pub fn is_full(&self) -> bool {
        self.lock().core.waiting_bytes() >= WAITING_BYTES_MAX
    }

    /// Waits while the queue of this stream is full (TCP backpressure, G9).
    pub async fn ready(&self) {
        loop {
            let notified = self.drained.notified();
            if !self.is_full() {
                return;
            }
            notified.await;
        }
    }

    /// Call this, in order, for every entry that the local replica of the shard applies. If the
    /// entry completes this stream's batch in flight, returns [`Waiter::since`] of each of its
    /// commands.
    pub fn on_applied(&self, index: u64, applied: &Applied) -> Vec<Option<Instant>> {
        let since = self.deliver_responses(index, applied);
        let mut deferred = self.deferred.lock();
        if deferred.is_empty() {
            return since;
        }
        for effect in &applied.effects {
            if let Effect::FannedOut { numbers, rejected } = effect {
                for (_, waiter) in deferred.extract_if(numbers.clone(), |_, _| true) {
                    waiter.fanned_out(index, *rejected);
                }
            }
        }
        since
    }

    fn deliver_responses(&self, index: u64, applied: &Applied) -> Vec<Option<Instant>> {
        if applied.proposer != self.id {
            return Vec::new();
        }
        let answered = self
            .lock()
            .core
            .on_answers(applied.sequence, &applied.answers);
        if answered.is_empty() && !applied.answers.is_empty() {
            return Vec::new();
        }
        self.answered.notify_one();
        let answered = answered.into_iter().map(|(waiter, response)| {
            let since = waiter.since();
            if let Response::Deferred { number } = response {
                waiter.deferred();
                self.deferred.lock().insert(number, waiter);
            } else {
                waiter.answered(index, response);
            }
            since
        });
        answered.collect()
    }

    /// Drives the stream until the task is aborted.
    pub async fn run(self: Arc<Self>, forwarder: Arc<Forwarder>) {
        let mut linger = Linger::default();
        loop {
            let batch = self.next_batch(&linger).await;
            self.drained.notify_waiters();
            let began = Instant::now();
            while self.is_in_flight(batch.sequence) {
                tokio::select! {
                    () = self.answered.notified() => {}
                    () = self.send_once(&forwarder, &batch) => {}
                }
            }
            let bytes = batch.commands.iter().map(Bytes::len).sum();
            let load = Load {
                weight: weight(batch.commands.len(), bytes),
                sources: 1,
            };
            linger.record(load, began.elapsed());
        }
    }

    async fn next_batch(&self, linger: &Linger) -> Batch {
        self.enough.store(linger.enough(), Ordering::Relaxed);
        loop {
            let wait = {
                let mut queue = self.lock();
                let wait = match queue.core.waiting_bytes() < BATCH_BYTES_MAX {
                    true => linger.wait(queue.load()).max(queue.delayed_until()),
                    false => None,
                };
                if wait.is_none()
                    && let Some(batch) = queue.next_batch()
                {
                    return batch;
                }
                wait.filter(|_| queue.core.waiting_weight() > 0)
            };
            let submitted = self.submitted.notified();
            match wait {
                Some(until) => drop(timeout_at(until, submitted).await),
                None => submitted.await,
            }
        }
    }

    /// Makes one attempt, and returns when it is time for the next one.
    async fn send_once(&self, forwarder: &Forwarder, batch: &Batch) {
        let mut installs = forwarder.installs_watch(self.shard);
        // `run` cancels this wait when the local replica applies the batch. A batch covered by a
        // snapshot is never applied locally, so it is resent to get its stored responses.
        let installed = async {
            match &mut installs {
                Some(installs) => drop(installs.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::pin!(installed);
        let sent = tokio::select! {
            sent = forwarder.send(self.shard, batch) => sent,
            () = &mut installed => return,
        };
        match sent {
            Ok(_) => drop(timeout(LOCAL_APPLY_TIMEOUT, installed).await),
            Err(error) => {
                tracing::debug!(shard = %self.shard, %error, "proposal failed; retrying");
                forwarder.leader_changed(self.shard, RETRY_DELAY).await;
            }
        }
    }

    fn is_in_flight(&self, sequence: u64) -> bool {
        self.lock()
            .core
            .in_flight()
            .is_some_and(|batch| batch.sequence == sequence)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Queue<W>> {
        self.queue.lock()
    }
}

impl<W> Queue<W> {
    /// Returns until when the queued commands may be delayed; `None` if they are due.
    fn delayed_until(&self) -> Option<Instant> {
        self.due.filter(|due| Instant::now() < *due)
    }

    fn load(&self) -> Load {
        Load {
            weight: self.core.waiting_weight(),
            sources: 1,
        }
    }

    fn next_batch(&mut self) -> Option<Batch> {
        let batch = self.core.next_batch()?;
        // The remainder is sent in the next batch, without delay.
        self.due = (self.core.waiting_weight() > 0).then(Instant::now);
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::batch::Batch;
    use crate::model::ids::{Incarnation, NodeId};

    struct NoopWaiter;

    impl Waiter for NoopWaiter {
        fn answered(self, _: u64, _: Response) {}
    }

    fn proposer() -> Proposer<NoopWaiter> {
        let id = ProposerId::Node {
            node: NodeId(1),
            incarnation: Incarnation(1),
        };
        Proposer::new(ShardId::ZERO, id)
    }

    const LONG: Duration = Duration::from_secs(600);

    async fn commands(batch: impl Future<Output = Batch>) -> usize {
        let batch = timeout(Duration::from_secs(60), batch).await;
        batch.unwrap().commands.len()
    }

    #[tokio::test]
    async fn a_delayed_command_is_sent_with_the_next_urgent_one() {
        let proposer = proposer();
        let linger = Linger::default();
        let mut next = Box::pin(proposer.next_batch(&linger));
        proposer.propose_delayed(LONG, &Command::Hello, NoopWaiter);
        assert!(futures::poll!(next.as_mut()).is_pending());
        proposer.propose(&Command::Hello, NoopWaiter);
        assert_eq!(commands(next).await, 2);
    }

    #[tokio::test]
    async fn a_delayed_command_is_sent_alone_when_hurried_or_due() {
        let linger = Linger::default();
        let hurried = proposer();
        let mut next = Box::pin(hurried.next_batch(&linger));
        hurried.propose_delayed(LONG, &Command::Hello, NoopWaiter);
        assert!(futures::poll!(next.as_mut()).is_pending());
        hurried.hurry();
        assert_eq!(commands(next).await, 1);

        let delayed = proposer();
        delayed.propose_delayed(Duration::from_millis(5), &Command::Hello, NoopWaiter);
        assert_eq!(commands(delayed.next_batch(&linger)).await, 1);
    }
}
