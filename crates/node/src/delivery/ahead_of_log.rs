//! Keeps the live messages that have reached this node ahead of their publisher's logged ones (G4).
//! Performs no I/O.
//!
//! Only that publisher's messages wait, so a replica that lags stops neither the stream nor other clients.

use std::collections::{BTreeSet, HashMap, VecDeque};

use codec::ClientId;
use raft_store::ShardId;

/// A live message that must follow log entries.
#[derive(Debug)]
pub(crate) struct Ahead<M> {
    pub(crate) publisher: ClientId,
    /// For each shard, the entry that this node must dispatch first.
    pub(crate) after: Vec<u64>,
    /// The shard of the message's topic.
    pub(crate) shard: ShardId,
    pub(crate) message: M,
}

/// The waiting messages of each publisher, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct AheadOfLog<M> {
    queues: HashMap<ClientId, VecDeque<Ahead<M>>>,
    /// Includes an entry that the oldest message of each publisher waits for.
    awaited: BTreeSet<(ShardId, u64, Option<ClientId>)>,
}

/// Returns an entry among `after` that is not dispatched yet.
pub(crate) fn first_missing(
    after: &[u64],
    dispatched: impl Iterator<Item = u64>,
) -> Option<(ShardId, u64)> {
    for ((needed, own), shard) in after.iter().zip(dispatched).zip(0..) {
        if own < *needed {
            return Some((ShardId(shard), *needed));
        }
    }
    None
}

impl<M> AheadOfLog<M> {
    pub(crate) fn new() -> Self {
        Self {
            queues: HashMap::new(),
            awaited: BTreeSet::new(),
        }
    }

    /// Returns whether a message must be added instead of being delivered.
    pub(crate) fn must_wait(
        &self,
        publisher: &ClientId,
        after: &[u64],
        dispatched: &[u64],
    ) -> bool {
        self.queues.contains_key(publisher)
            || first_missing(after, dispatched.iter().copied()).is_some()
    }

    /// Adds a message that [must wait](Self::must_wait).
    pub(crate) fn add(&mut self, ahead: Ahead<M>, dispatched: &[u64]) {
        let queue = self.queues.entry(ahead.publisher.clone()).or_default();
        if queue.is_empty()
            && let Some((shard, index)) = first_missing(&ahead.after, dispatched.iter().copied())
        {
            self.awaited
                .insert((shard, index, Some(ahead.publisher.clone())));
        }
        queue.push_back(ahead);
    }

    /// Removes and returns the messages that are due once an entry has been dispatched.
    pub(crate) fn release_after(
        &mut self,
        (shard, index): (ShardId, u64),
        dispatched: &[u64],
    ) -> Vec<Ahead<M>> {
        let reached = (shard, 0, None)..(shard, index.saturating_add(1), None);
        let reached = Vec::from_iter(self.awaited.extract_if(reached, |_| true));
        let mut due = Vec::new();
        for publisher in reached
            .into_iter()
            .filter_map(|(_, _, publisher)| publisher)
        {
            self.advance(publisher, dispatched, &mut due);
        }
        due
    }

    /// Removes and returns the messages that a publisher's logged message in this entry must not overtake.
    /// They are on topics of the same shard, and have waited only for other shards.
    pub(crate) fn release_before(
        &mut self,
        publisher: &ClientId,
        (shard, index): (ShardId, u64),
        dispatched: &[u64],
    ) -> Vec<Ahead<M>> {
        let Some(queue) = self.queues.get_mut(publisher) else {
            return Vec::new();
        };
        let is_later = |it: &Ahead<M>| it.after.get(usize::from(shard.0)) >= Some(&index);
        let earlier = queue.iter().position(is_later).unwrap_or(queue.len());
        let (mut due, others): (Vec<_>, Vec<_>) =
            queue.drain(..earlier).partition(|it| it.shard == shard);
        for other in others.into_iter().rev() {
            queue.push_front(other);
        }
        self.advance(publisher.clone(), dispatched, &mut due);
        due
    }

    /// Moves a publisher's oldest messages to `due`, up to the first that must still wait.
    fn advance(&mut self, publisher: ClientId, dispatched: &[u64], due: &mut Vec<Ahead<M>>) {
        let Some(queue) = self.queues.get_mut(&publisher) else {
            return;
        };
        while let Some(oldest) = queue.front() {
            if let Some((shard, index)) = first_missing(&oldest.after, dispatched.iter().copied()) {
                self.awaited.insert((shard, index, Some(publisher)));
                return;
            }
            due.extend(queue.pop_front());
        }
        self.queues.remove(&publisher);
    }
}
