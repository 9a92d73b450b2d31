//! Writes one declaration of a queue to the destination, one batch at a time.

use std::convert::Infallible;
use std::time::Duration;

use raft_store::model::paging::FREED_BODY;
use raft_store::storage::history::ClusterId;
use raft_store::{Command, Machine};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::at_most_once::Buffer;
use super::batch_limit::{BatchLimit, SizeHint};
use super::destination::{Destination, Written};
use super::error::SinkError;
use super::item::{Checkpoint, Item};
use crate::api::bridges::BridgeState;
use crate::bridge::POLL_INTERVAL;
use crate::bridge::retry::Backoff;
use crate::broker::Broker;
use crate::cluster::proposal::propose;
use crate::config::SinkConfig;
use crate::connectors::sinks::queue::{Declared, Queue, QueueError};
use crate::metrics::causes::LossCause;

/// A batch ends at this size, which its last message may exceed.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The least time between two purges of the queue, which each cost a commit.
const PURGE_INTERVAL: Duration = Duration::from_millis(20);

/// The owner's view of a queue, until its declaration changes.
pub(super) struct Writer<'a> {
    broker: &'a Broker,
    sink: &'a SinkConfig,
    queue: &'a Queue<'a>,
    buffer: &'a Buffer<'a>,
    declared: Declared,
    /// Identifies the positions of this queue. A restore and a recovery change the cluster ID.
    stream: String,
    /// The destination needs no message up to this position. The checkpoint of a database has reached it.
    done: watch::Sender<u64>,
}

/// What one attempt passes on to the next.
#[derive(Default)]
struct Attempts {
    backoff: Backoff,
    /// The last position of the write that has failed, so that the retry has the same content.
    repeat_until: Option<u64>,
    has_failed: bool,
    batch_limit: BatchLimit,
}

/// Consecutive messages of the queue.
#[derive(Default)]
struct Page {
    items: Vec<Item>,
    /// The positions of the messages before them that have expired.
    expired: Vec<u64>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        broker: &'a Broker,
        sink: &'a SinkConfig,
        queue: &'a Queue<'a>,
        buffer: &'a Buffer<'a>,
        declared: Declared,
        cluster: ClusterId,
    ) -> Self {
        let stream = declared.stream(cluster);
        Self {
            broker,
            sink,
            queue,
            buffer,
            declared,
            stream,
            done: watch::Sender::new(0),
        }
    }

    /// Returns when the queue has been deleted or declared again.
    pub(super) async fn run(&self) {
        let has_changed = async {
            while self
                .queue
                .shard
                .with_machine(|it| self.queue.has(it, &self.declared))
            {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = has_changed => {}
            () = self.purge() => {}
            () = self.retry() => {}
        }
    }

    /// Removes the messages that are done from the queue. Never returns.
    async fn purge(&self) {
        let (queue, mut done) = (self.queue, self.done.subscribe());
        loop {
            let before = done.borrow_and_update().saturating_add(1);
            if !queue
                .shard
                .with_machine(|it| it.has_purgeable(&queue.client_id, before))
            {
                done.changed().await.ok();
                continue;
            }
            let (client_id, epoch) = (queue.client_id.clone(), Some(self.declared.epoch));
            if let Some(local) = self.broker.cluster.serving() {
                let command = Command::PurgeQueue {
                    client_id,
                    before,
                    epoch,
                };
                propose(&local, queue.shard.id(), &command).await.ok();
            }
            let is_behind = queue.shard.with_machine(|it| {
                queue.has(it, &self.declared) && it.has_purgeable(&queue.client_id, before)
            });
            if !is_behind || self.broker.cluster.serving().is_none() {
                sleep(PURGE_INTERVAL).await;
            }
        }
    }

    /// Opens the destination and writes to it, again after each failure. Returns if the queue has changed.
    async fn retry(&self) {
        let (name, mut attempts) = (self.sink.name.as_str(), Attempts::default());
        loop {
            let Err(error) = self.attempt(&mut attempts).await;
            if matches!(error, SinkError::Queue(QueueError::Changed)) {
                return;
            }
            // Only a success resets the delay.
            let delay = attempts
                .backoff
                .next_delay(Duration::ZERO)
                .max(error.retry_after());
            attempts.has_failed = true;
            let reason = error.to_string();
            tracing::warn!(name, reason, again_in = ?delay, "sink cannot write");
            self.broker
                .connectors
                .sinks
                .set_state(name, error.state(), Some(reason));
            sleep(delay).await;
        }
    }

    async fn attempt(&self, attempts: &mut Attempts) -> Result<Infallible, SinkError> {
        let (destination, checkpoint) = Destination::open(self.sink, &self.stream).await?;
        if let Some(checkpoint) = checkpoint {
            self.resume_at(checkpoint).await?;
            self.report_rollback(&destination, checkpoint.position, self.confirmed())
                .await?;
        }
        loop {
            let max = attempts.batch_limit.within(destination.batch_max());
            let page = block_in_place(|| self.read(max, attempts.repeat_until))?;
            let has_queued = !page.items.is_empty() || !page.expired.is_empty();
            if let Some(&last) = page.expired.last() {
                destination.advance(self.sink, last).await?;
                self.advance(last);
                let (sinks, expired) = (&self.broker.connectors.sinks, page.expired.len());
                sinks.add_dropped(&self.sink.name, LossCause::Expired, expired);
            }
            self.write(&destination, &page.items, attempts, &mut 0)
                .await?;
            if attempts
                .repeat_until
                .is_some_and(|last| !has_queued || last <= *self.done.borrow())
            {
                attempts.repeat_until = None;
                continue;
            }
            let live = self.buffer.take(max, BATCH_BYTES_MAX);
            let mut lost = Lost {
                buffer: self.buffer,
                total: live.len(),
                written: 0,
            };
            self.write(&destination, &live, attempts, &mut lost.written)
                .await?;
            if has_queued || !live.is_empty() {
                continue;
            }
            // Only a request shows that a webhook has recovered.
            if checkpoint.is_some() || !attempts.has_failed {
                self.succeed(attempts);
            }
            tokio::select! {
                () = self.broker.cluster.dispatch.routes.until(|| self.queue.shard.with_machine(|it| self.has_work(it))) => {}
                () = self.buffer.arrived() => {}
                () = destination.closed() => return Err(SinkError::Closed),
            }
        }
    }

    fn has_work(&self, machine: &Machine) -> bool {
        let positions = machine.queued_positions(&self.queue.client_id);
        positions.is_some_and(|it| it.end > self.done.borrow().saturating_add(1))
    }

    fn advance(&self, position: u64) {
        self.done.send_modify(|done| *done = position.max(*done));
    }

    /// Returns the last position that the destination has confirmed, to this owner or to an earlier one.
    fn confirmed(&self) -> u64 {
        let stored = self.queue.stored();
        let stored = stored.filter(|it| it.view.epoch == self.declared.epoch);
        stored.map_or(0, |it| it.confirmed).max(*self.done.borrow())
    }

    /// Reports the messages that a database has lost, if its `checkpoint` is behind what it had `confirmed`.
    /// A checkpoint that was lost too is at position 0. Then advances the checkpoint, so that the messages
    /// are reported once.
    async fn report_rollback(
        &self,
        destination: &Destination<'_>,
        checkpoint: u64,
        confirmed: u64,
    ) -> Result<(), SinkError> {
        if checkpoint >= confirmed {
            return Ok(());
        }
        let (first, name) = (checkpoint.saturating_add(1), self.sink.name.as_str());
        tracing::error!(
            name,
            stream = self.stream,
            first_position = first,
            last_position = confirmed,
            "the checkpoint of a sink has gone back: the database has lost rows that it had confirmed"
        );
        self.broker
            .connectors
            .sinks
            .add_rollback(name, first..=confirmed);
        self.advance(confirmed);
        destination.advance(self.sink, confirmed).await
    }

    fn succeed(&self, attempts: &mut Attempts) {
        (attempts.backoff, attempts.has_failed) = (Backoff::default(), false);
        self.broker
            .connectors
            .sinks
            .set_state(&self.sink.name, BridgeState::Connected, None);
    }

    /// Continues after the checkpoint. If the queue has never had that message, the data directories were
    /// put back to an earlier state, and its positions need a new stream.
    async fn resume_at(&self, checkpoint: Checkpoint) -> Result<(), SinkError> {
        let queue = self.queue;
        // This replica may lack what a later owner has written.
        let local = self.broker.cluster.serving().ok_or(QueueError::NoQuorum)?;
        propose(&local, queue.shard.id(), &Command::Barrier)
            .await
            .map_err(QueueError::from)?;
        let (next, found) = queue.shard.with_machine(|it| {
            let found = it
                .deliveries_from(&queue.client_id, checkpoint.position, 1)
                .and_then(|mut it| it.pop());
            (
                it.next_position(&queue.client_id)
                    .filter(|_| queue.has(it, &self.declared)),
                found,
            )
        });
        let found = found.filter(|(position, _)| *position == checkpoint.position);
        let stored = found.and_then(|(_, it)| queue.shard.message(it.body));
        let differs = stored
            .filter(|_| checkpoint.digest != 0)
            .is_some_and(|it| Item::new(None, it.message.clone()).digest() != checkpoint.digest);
        if differs || checkpoint.position >= next.ok_or(QueueError::Changed)?.max(1) {
            tracing::warn!(
                name = self.sink.name,
                "the queue of a sink is older than its checkpoint; starting a new stream"
            );
            queue.renew(self.sink, &self.declared).await?;
            return Err(QueueError::Changed.into());
        }
        self.advance(checkpoint.position);
        Ok(())
    }

    /// Reads the next messages, up to the position `until`. May block on the disk.
    fn read(&self, max: usize, until: Option<u64>) -> Result<Page, SinkError> {
        let (queue, from) = (self.queue, self.done.borrow().saturating_add(1));
        let deliveries = queue.shard.with_machine(|it| {
            queue
                .has(it, &self.declared)
                .then(|| it.deliveries_from(&queue.client_id, from, max))
        });
        let deliveries = deliveries
            .ok_or(QueueError::Changed)?
            .ok_or(SinkError::Unreadable(from))?;
        let (mut page, mut bytes, now) = (Page::default(), 0_usize, queue.shard.leader_time());
        for (position, delivery) in deliveries {
            if bytes >= BATCH_BYTES_MAX || until.is_some_and(|last| position > last) {
                break;
            }
            match queue.shard.message(delivery.body) {
                Some(stored) if stored.expires_at.is_none_or(|at| at > now) => {
                    bytes = bytes.saturating_add(stored.message.memory_bytes());
                    page.items
                        .push(Item::new(Some(position), stored.message.clone()));
                }
                // The next page starts with it.
                _ if !page.items.is_empty() => break,
                None if delivery.body != FREED_BODY => {
                    if self.still_has(position, delivery.body) {
                        return Err(SinkError::Unreadable(position));
                    }
                    // A limit, a purge or its expiry has just removed it. What follows is read again.
                    break;
                }
                Some(_) | None => page.expired.push(position),
            }
        }
        Ok(page)
    }

    fn still_has(&self, position: u64, body: u64) -> bool {
        let queue = self.queue;
        let found = queue
            .shard
            .with_machine(|it| it.deliveries_from(&queue.client_id, position, 1)?.pop());
        found.is_some_and(|(at, it)| at == position && it.body == body)
    }

    /// Writes messages in order. Halves a rejected batch until it has found each rejected message. Adds
    /// those that need no further attempt to `finished`.
    async fn write(
        &self,
        destination: &Destination<'_>,
        items: &[Item],
        attempts: &mut Attempts,
        finished: &mut usize,
    ) -> Result<(), SinkError> {
        let mut parts = vec![items];
        while let Some(part) = parts.pop()
            && let Some(last) = part.last()
        {
            attempts.repeat_until = last.position.or(attempts.repeat_until);
            let confirmed = *self.done.borrow();
            let written = match destination.write(self.sink, part).await {
                Ok(written) => {
                    attempts.batch_limit.record_success(part.len());
                    self.broker
                        .connectors
                        .sinks
                        .add_written(&self.sink.name, written.new);
                    written
                }
                Err(error) if !error.is_rejection() => {
                    let hint = error.size_hint();
                    attempts.batch_limit.record_failure(part.len(), hint);
                    self.report_failing(part);
                    return Err(error);
                }
                Err(error) if part.len() > 1 => {
                    if error.size_hint() == SizeHint::Likely {
                        let limit = &mut attempts.batch_limit;
                        limit.record_failure(part.len(), SizeHint::Likely);
                    }
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                    continue;
                }
                Err(error) => {
                    self.report_failing(part);
                    self.set_aside(destination, last, error).await?
                }
            };
            *finished = finished.saturating_add(part.len());
            last.position.inspect(|position| self.advance(*position));
            attempts.repeat_until = None;
            self.succeed(attempts);
            // Behind a pooler, the connection outlasts a failover of the database.
            if let Some(checkpoint) = written.checkpoint {
                self.report_rollback(destination, checkpoint, confirmed)
                    .await?;
            }
        }
        Ok(())
    }

    /// Allows an operator to skip the message of a batch that has failed, if it has only one.
    fn report_failing(&self, batch: &[Item]) {
        if let [item] = batch {
            self.broker
                .connectors
                .sinks
                .set_failing(&self.sink.name, item.position);
        }
    }

    /// Moves a rejected message to the rejects table or the dead-letter topic.
    async fn set_aside(
        &self,
        destination: &Destination<'_>,
        item: &Item,
        error: SinkError,
    ) -> Result<Written, SinkError> {
        let (name, reason) = (self.sink.name.as_str(), error.to_string());
        let written = destination
            .reject(self.broker, self.sink, item, error)
            .await?;
        if written.new > 0 {
            // The log limits how often a line repeats.
            let topic = item.message.topic.as_str();
            tracing::warn!(name, topic, reason, "sink has set a message aside");
            self.broker.connectors.sinks.add_rejected(name, reason);
        }
        Ok(written)
    }
}

/// Counts the QoS 0 messages of a write that fails or is cancelled. Another attempt could repeat them.
struct Lost<'a> {
    buffer: &'a Buffer<'a>,
    total: usize,
    written: usize,
}

impl Drop for Lost<'_> {
    fn drop(&mut self) {
        self.buffer
            .count_lost(self.total.saturating_sub(self.written));
    }
}
