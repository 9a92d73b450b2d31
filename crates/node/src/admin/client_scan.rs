//! Scans all clients of the cluster in client ID order, using the local replicas of all shards.
//!
//! Each shard is read in small batches, so that the scan never delays its log for long, and the
//! batches are merged. A scan resumes after the last ID, so a client that exists for the whole scan
//! is returned exactly once, regardless of concurrent changes.

use std::collections::VecDeque;

use codec::ClientId;
use raft_store::{Machine, ShardId};

use crate::broker::Broker;

/// The upper and lower bounds on the number of clients read from a shard in one batch.
const PAGE_MAX: usize = 256;
const PAGE_MIN: usize = 16;

/// Reads up to the given number of clients that follow the given ID.
type Read<T> = fn(&Machine, Option<&ClientId>, usize) -> Vec<T>;

/// An iterator over the clients of all shards.
pub(super) struct Scan<'a, T> {
    broker: &'a Broker,
    read: Read<T>,
    client_id: fn(&T) -> &ClientId,
    page: usize,
    shards: Vec<ShardBuffer<T>>,
}

/// The entries read from one shard that have not been returned yet.
struct ShardBuffer<T> {
    shard: ShardId,
    page: VecDeque<T>,
    after: Option<ClientId>,
    at_end: bool,
}

impl<'a, T> Scan<'a, T> {
    /// Starts a scan after `after`. `wanted` is the expected number of clients, and sizes the
    /// batches.
    pub(super) fn new(
        broker: &'a Broker,
        read: Read<T>,
        client_id: fn(&T) -> &ClientId,
        after: Option<&ClientId>,
        wanted: usize,
    ) -> Self {
        let shards = broker.cluster.shards.count();
        let page = wanted.div_ceil(usize::from(shards.max(1)));
        let buffer = |shard| ShardBuffer {
            shard: ShardId(shard),
            page: VecDeque::new(),
            after: after.cloned(),
            at_end: false,
        };
        Self {
            broker,
            read,
            client_id,
            page: page.clamp(PAGE_MIN, PAGE_MAX),
            shards: (0..shards).map(buffer).collect(),
        }
    }

    fn fill(&mut self) {
        for buffer in &mut self.shards {
            if !buffer.page.is_empty() || buffer.at_end {
                continue;
            }
            let Some(shard) = self.broker.cluster.shards.shard(buffer.shard) else {
                buffer.at_end = true;
                continue;
            };
            let page = shard
                .with_machine(|machine| (self.read)(machine, buffer.after.as_ref(), self.page));
            buffer.at_end = page.is_empty();
            buffer.after = page.last().map(self.client_id).cloned();
            buffer.page = page.into();
        }
    }
}

impl<T> Iterator for Scan<'_, T> {
    type Item = (ShardId, T);

    fn next(&mut self) -> Option<(ShardId, T)> {
        self.fill();
        let client_id = self.client_id;
        let first = self
            .shards
            .iter_mut()
            .filter(|buffer| !buffer.page.is_empty())
            .min_by(|a, b| {
                let (a, b) = (a.page.front().map(client_id), b.page.front().map(client_id));
                a.cmp(&b)
            })?;
        Some((first.shard, first.page.pop_front()?))
    }
}
