//! The numbered FIFO stream of command batches from one incarnation of a node to one shard; exactly
//! once.
//!
//! [`ProposerCore`] cuts the batches. A lone command leaves at once; under load, [`Linger`] says
//! how long a batch may wait to grow. A batch is sent again, unchanged, until this node's own
//! replica has applied it: the shard remembers the last batch of each stream and its answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::machine::Applied;
use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Command, Response};
use crate::model::encoding::encode_command;
use crate::model::ids::ShardId;
use crate::propose::forward::Forwarder;
use crate::propose::proposer_core::{BATCH_BYTES_MAX, ProposerCore};
use crate::raft::linger::{Linger, Load};

/// How long to wait for the own replica after the leader said that it applied the batch.
const LOCAL_APPLY_WAIT: Duration = Duration::from_millis(1000);
/// Pause before the same batch is sent again; a leader change ends it early.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Who waits for the response to one command.
pub trait Waiter: Send + 'static {
    /// Called once, in stream order, on the thread that applies. Must not block. `index` is that of
    /// the entry, or of a later one that repeated it.
    fn answered(self, index: u64, response: Response);

    /// When what the command brings reached this node, if somebody measures how long it takes from
    /// there.
    fn since(&self) -> Option<Instant> {
        None
    }
}

/// One stream with its driver.
#[derive(Debug)]
pub struct Proposer<W> {
    shard: ShardId,
    id: ProposerId,
    queue: Mutex<Queue<W>>,
    /// When what waits counts so much, the driver is told.
    enough: AtomicUsize,
    /// Wakes the driver when a first command waits, or enough of them for a batch.
    submitted: Notify,
    /// The batch in flight was answered.
    answered: Notify,
    /// The queue fell below its bound.
    drained: Notify,
}

#[derive(Debug)]
struct Queue<W> {
    core: ProposerCore<W>,
    /// When the first of those that wait is to leave at the latest.
    due: Option<Instant>,
}

/// Bytes that may wait in one stream before connections stop reading.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;

impl<W: Waiter> Proposer<W> {
    /// A new stream; `run` drives it.
    #[must_use]
    pub fn new(shard: ShardId, id: ProposerId) -> Self {
        Self {
            shard,
            id,
            queue: Mutex::new(Queue {
                core: ProposerCore::new(id),
                due: None,
            }),
            enough: AtomicUsize::new(1),
            submitted: Notify::new(),
            answered: Notify::new(),
            drained: Notify::new(),
        }
    }

    /// Appends a command to the stream; `waiter` gets the response once it is applied here.
    pub fn propose(&self, command: &Command, waiter: W) {
        self.propose_within(Duration::ZERO, command, waiter);
    }

    /// Like [`Self::propose`], for what nobody misses as long as `patience`: it leaves with the next
    /// command that is in a hurry, or when that time is up.
    pub fn propose_within(&self, patience: Duration, command: &Command, waiter: W) {
        let bytes = encode_command(command);
        let due = Instant::now() + patience;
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
        // The driver is told when it is to act earlier than it knows, and of the command that
        // reaches the batch target.
        let enough = self.enough.load(Ordering::Relaxed);
        if is_earlier || (before < enough && after >= enough) {
            self.submitted.notify_one();
        }
    }

    /// Somebody misses what waits now.
    pub fn hurry(&self) {
        let now = Instant::now();
        let mut queue = self.lock();
        if queue.due.is_some_and(|due| now < due) {
            queue.due = Some(now);
            self.submitted.notify_one();
        }
    }

    /// More than the bound waits in this stream.
    pub fn is_full(&self) -> bool {
        self.lock().core.waiting_bytes() >= WAITING_BYTES_MAX
    }

    /// Waits while more than the bound waits in this stream (TCP back-pressure, G9).
    pub async fn ready(&self) {
        loop {
            let notified = self.drained.notified();
            if !self.is_full() {
                return;
            }
            notified.await;
        }
    }

    /// To be called for every entry that this node's replica of the shard applied, in order.
    /// Returns [`Waiter::since`] of each command of the batch if it was this stream's and is
    /// answered now.
    pub fn on_applied(&self, index: u64, applied: &Applied) -> Vec<Option<Instant>> {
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
            waiter.answered(index, response);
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
            linger.answered(load, began.elapsed());
        }
    }

    async fn next_batch(&self, linger: &Linger) -> Batch {
        self.enough.store(linger.enough(), Ordering::Relaxed);
        loop {
            let wait = {
                let mut queue = self.lock();
                let wait = match queue.core.waiting_bytes() < BATCH_BYTES_MAX {
                    true => linger.wait(queue.load()).max(queue.patience()),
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

    /// One attempt; returns when it is time for the next one.
    async fn send_once(&self, forwarder: &Forwarder, batch: &Batch) {
        let mut installs = forwarder.installs_watch(self.shard);
        // `run` leaves this wait when the own replica has applied the batch. One that came in a
        // snapshot is not applied: the shard is asked again for its stored answers.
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
            Ok(_) => drop(timeout(LOCAL_APPLY_WAIT, installed).await),
            Err(error) => {
                tracing::debug!(shard = %self.shard, %error, "proposal not written, sending again");
                forwarder.leader_changed(self.shard, RETRY_PAUSE).await;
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
    /// Until when nobody misses what waits; `None`: somebody does.
    fn patience(&self) -> Option<Instant> {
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
        // What did not fit leaves next.
        self.due = (self.core.waiting_weight() > 0).then(Instant::now);
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::batch::Batch;
    use crate::model::ids::{Incarnation, NodeId};

    struct Nobody;

    impl Waiter for Nobody {
        fn answered(self, _: u64, _: Response) {}
    }

    fn proposer() -> Proposer<Nobody> {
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
    async fn what_nobody_misses_waits_for_the_next_command() {
        let proposer = proposer();
        let linger = Linger::default();
        let mut next = Box::pin(proposer.next_batch(&linger));
        proposer.propose_within(LONG, &Command::Hello, Nobody);
        assert!(futures::poll!(next.as_mut()).is_pending());
        proposer.propose(&Command::Hello, Nobody);
        assert_eq!(commands(next).await, 2);
    }

    #[tokio::test]
    async fn it_leaves_alone_when_somebody_misses_it_or_its_time_is_up() {
        let linger = Linger::default();
        let hurried = proposer();
        let mut next = Box::pin(hurried.next_batch(&linger));
        hurried.propose_within(LONG, &Command::Hello, Nobody);
        assert!(futures::poll!(next.as_mut()).is_pending());
        hurried.hurry();
        assert_eq!(commands(next).await, 1);

        let patient = proposer();
        patient.propose_within(Duration::from_millis(5), &Command::Hello, Nobody);
        assert_eq!(commands(patient.next_batch(&linger)).await, 1);
    }
}
