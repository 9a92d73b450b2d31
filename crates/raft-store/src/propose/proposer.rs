//! The numbered, exactly-once FIFO stream of command batches from one incarnation of a node to one
//! shard.
//!
//! [`ProposerCore`] forms the batches. A single command is sent immediately; under load, [`Linger`]
//! decides how long a batch may wait to grow, and whether it may follow the previous one before that
//! is committed. A batch is resent, unchanged, until the local replica has applied it. The shard
//! stores the responses to the last batches of each stream.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::machine::Applied;
use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Command, Response};
use crate::model::encoding::encode_command;
use crate::model::ids::ShardId;
use crate::propose::forward::Forwarder;
use crate::propose::gathering::Gathering;
use crate::propose::proposer_core::ProposerCore;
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

    /// Returns whether the command publishes a message that the proposer's owner bounds. Such a command
    /// does not fill the queue, or a flood of messages would keep all other commands out.
    fn is_message(&self) -> bool {
        false
    }

    /// Reports, in place of [`Self::answered`], that the command's message is stored and that steps
    /// deliver it. [`Self::fanned_out`] follows.
    fn deferred(&mut self) {}

    /// Reports that a deferred message has reached all sessions, and whether a full queue rejected
    /// it. Later commands of the stream may have had their responses.
    fn fanned_out(self, index: u64, rejected: bool)
    where
        Self: Sized,
    {
        let matched = 1;
        self.answered(index, Response::Published { matched, rejected });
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
    /// Signals that the local replica has applied a batch in flight.
    answered: Notify,
    /// The queue fell below its bound.
    drained: Notify,
}

#[derive(Debug)]
struct Queue<W> {
    core: ProposerCore<W>,
    /// The earliest send deadline among the queued commands.
    due: Option<Instant>,
    /// Whether a batch was applied or refused before its predecessor had its responses.
    is_out_of_order: bool,
    gathering: Gathering,
    /// [`Linger::serial_commit_time`]. If batches overlap, their spacing already gathers messages.
    serial_commit_time: Option<Duration>,
}

/// A batch in flight, as the driver sees it.
struct Sent<'a> {
    batch: Batch,
    began: Instant,
    /// Completes when it is time to send the batch again.
    attempt: BoxFuture<'a, ()>,
}

/// What the next batch must wait for.
#[derive(Clone, Copy)]
struct Pace {
    /// The most batches in flight.
    depth: usize,
    /// When the newest batch in flight was first sent.
    last_sent: Option<Instant>,
}

/// Bytes other than messages that may be queued in one stream before connections stop reading.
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
                is_out_of_order: false,
                gathering: Gathering::default(),
                serial_commit_time: None,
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
            let row_bytes = command.row_bytes();
            if waiter.is_message() {
                queue.core.submit_message(bytes, row_bytes, waiter);
            } else {
                queue.core.submit(bytes, row_bytes, waiter);
            }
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

    /// Returns the delay for a message whose publisher was idle for this long. Call it once for each.
    pub fn delay_after(&self, idle: Duration) -> Duration {
        let Some(allowance) = Gathering::allowance(idle) else {
            return Duration::ZERO;
        };
        let mut queue = self.lock();
        let Some(commit) = queue.serial_commit_time else {
            return Duration::ZERO;
        };
        queue.gathering.wait(allowance, commit, Instant::now())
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
        self.lock().core.other_bytes() >= WAITING_BYTES_MAX
    }

    /// Returns whether every command has received its response.
    pub fn is_idle(&self) -> bool {
        let queue = self.lock();
        queue.core.waiting_bytes() == 0 && queue.core.in_flight().next().is_none()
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

    /// Passes a response from [`Self::take_responses`] to its waiter.
    pub fn respond(&self, index: u64, mut waiter: W, response: Response) {
        if let Response::Deferred { number } = response {
            waiter.deferred();
            self.deferred.lock().insert(number, waiter);
        } else {
            waiter.answered(index, response);
        }
    }

    /// Notifies the waiters of the deferred messages whose steps have ended in this entry.
    pub fn on_fanned_out(&self, index: u64, numbers: RangeInclusive<u64>, rejected: bool) {
        for (_, waiter) in self.deferred.lock().extract_if(numbers, |_, _| true) {
            waiter.fanned_out(index, rejected);
        }
    }

    /// Returns the waiter and the response of each command, if this proposer awaits the batch that the local
    /// replica has applied.
    pub fn take_responses(&self, applied: &Applied) -> Vec<(W, Response)> {
        if applied.proposer != self.id {
            return Vec::new();
        }
        let answered = {
            let mut queue = self.lock();
            if queue.core.is_behind_oldest(applied.sequence) {
                queue.is_out_of_order = true;
                self.answered.notify_one();
            }
            queue.core.on_answers(applied.sequence, &applied.answers)
        };
        if answered.is_empty() {
            return Vec::new();
        }
        self.answered.notify_one();
        answered
    }

    /// Drives the stream until the task is aborted.
    pub async fn run(self: Arc<Self>, forwarder: Arc<Forwarder>) {
        let mut linger = Linger::default();
        let mut sent: VecDeque<Sent<'_>> = VecDeque::new();
        let attempt = |batch: &Batch| self.send_once(&forwarder, batch.clone()).boxed();
        loop {
            let pace = Pace {
                depth: linger
                    .pipelining()
                    .map_or(1, |_| forwarder.batches_in_flight_max(self.shard)),
                last_sent: sent.back().map(|it| it.began),
            };
            let must_resend = tokio::select! {
                // A batch must be on its way before the next one is taken.
                biased;
                () = self.answered.notified() => {
                    let (oldest, is_out_of_order) = self.progress();
                    while let Some(done) = sent.pop_front_if(|it| it.batch.sequence < oldest) {
                        let io_latency = forwarder.io_latency(self.shard);
                        linger.record(load_of(&done.batch), done.began.elapsed(), io_latency);
                    }
                    is_out_of_order
                }
                () = any_attempt_ends(&mut sent) => true,
                batch = self.next_batch(&linger, pace) => {
                    self.drained.notify_waiters();
                    sent.push_back(Sent { attempt: attempt(&batch), batch, began: Instant::now() });
                    false
                }
            };
            if must_resend {
                sent.iter_mut()
                    .for_each(|it| it.attempt = attempt(&it.batch));
            }
        }
    }

    /// Returns the sequence number of the oldest batch in flight, and takes `is_out_of_order`.
    fn progress(&self) -> (u64, bool) {
        let mut queue = self.lock();
        let oldest = queue
            .core
            .in_flight()
            .next()
            .map_or(u64::MAX, |it| it.sequence);
        (oldest, std::mem::take(&mut queue.is_out_of_order))
    }

    /// Waits until a batch is due. Cancel-safe.
    async fn next_batch(&self, linger: &Linger, pace: Pace) -> Batch {
        if pace.depth == 1 && pace.last_sent.is_some() {
            // The response to the batch in flight restarts this wait.
            std::future::pending::<()>().await;
        }
        let spaced = linger
            .pipelining()
            .zip(pace.last_sent)
            .map(|(it, at)| at + it.between_batches);
        let enough = if pace.depth == 1 { linger.enough() } else { 1 };
        self.enough.store(enough, Ordering::Relaxed);
        loop {
            let wait = {
                let mut queue = self.lock();
                queue.serial_commit_time = linger.serial_commit_time();
                let paced = match pace.depth {
                    1 => linger.wait(queue.load()),
                    _ => spaced.filter(|until| Instant::now() < *until),
                };
                let wait = if queue.core.has_full_batch() {
                    None
                } else {
                    paced.max(queue.delayed_until())
                };
                if wait.is_none()
                    && let Some(batch) = queue.next_batch(pace.depth)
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
    async fn send_once(&self, forwarder: &Forwarder, batch: Batch) {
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
            sent = forwarder.send(self.shard, &batch) => sent,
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

    fn lock(&self) -> parking_lot::MutexGuard<'_, Queue<W>> {
        self.queue.lock()
    }
}

/// Waits until the attempt of any batch has ended. Attempts start in the order of their batches.
async fn any_attempt_ends(sent: &mut VecDeque<Sent<'_>>) {
    poll_fn(|context| {
        let has_ended = sent
            .iter_mut()
            .any(|it| it.attempt.poll_unpin(context).is_ready());
        if has_ended {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

fn load_of(batch: &Batch) -> Load {
    let bytes = batch.commands.iter().map(Bytes::len).sum();
    Load {
        weight: weight(batch.commands.len(), bytes),
        sources: 1,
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

    fn next_batch(&mut self, depth: usize) -> Option<Batch> {
        let batch = self.core.next_batch(depth)?;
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

    const IDLE: Pace = Pace {
        depth: 1,
        last_sent: None,
    };
    const LONG: Duration = Duration::from_secs(600);

    async fn commands(batch: impl Future<Output = Batch>) -> usize {
        let batch = timeout(Duration::from_secs(60), batch).await;
        batch.unwrap().commands.len()
    }

    #[tokio::test]
    async fn a_delayed_command_is_sent_with_the_next_urgent_one() {
        let proposer = proposer();
        let linger = Linger::default();
        let mut next = Box::pin(proposer.next_batch(&linger, IDLE));
        proposer.propose_delayed(LONG, &Command::Hello, NoopWaiter);
        assert!(futures::poll!(next.as_mut()).is_pending());
        proposer.propose(&Command::Hello, NoopWaiter);
        assert_eq!(commands(next).await, 2);
    }

    #[tokio::test]
    async fn a_delayed_command_is_sent_alone_when_hurried_or_due() {
        let linger = Linger::default();
        let hurried = proposer();
        let mut next = Box::pin(hurried.next_batch(&linger, IDLE));
        hurried.propose_delayed(LONG, &Command::Hello, NoopWaiter);
        assert!(futures::poll!(next.as_mut()).is_pending());
        hurried.hurry();
        assert_eq!(commands(next).await, 1);

        let delayed = proposer();
        delayed.propose_delayed(Duration::from_millis(5), &Command::Hello, NoopWaiter);
        assert_eq!(commands(delayed.next_batch(&linger, IDLE)).await, 1);
    }
}
