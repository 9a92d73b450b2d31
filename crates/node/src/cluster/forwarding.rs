//! Follows messages through the outboxes and fan-outs of all shards, on this node's replicas.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use codec::{ClientId, TopicName};
use liveness::{Change, Seen};
use lru::LruCache;
use parking_lot::Mutex;
use raft_store::{Machine, ShardId, Shards};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::delivery::newest::Key;
use crate::delivery::routes::RouteMap;
use crate::delivery::write_budget::WriteBudget;

/// A publisher looks for its rejection within a few commits, in which far fewer occur.
const REJECTIONS_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");

/// When a full queue last rejected a publisher's retained message on a topic. The response of the topic's
/// shard cannot report the queues of other shards.
#[derive(Debug)]
pub(crate) struct RejectedValues(Mutex<LruCache<Key, Instant>>);

impl Default for RejectedValues {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(REJECTIONS_MAX)))
    }
}

impl RejectedValues {
    pub(crate) fn record(&self, publisher: &ClientId, topic: &TopicName) {
        self.0
            .lock()
            .put(Key::of_topic(publisher, topic), Instant::now());
    }

    pub(crate) fn has_any_since(
        &self,
        since: Instant,
        publisher: &ClientId,
        topic: &TopicName,
    ) -> bool {
        self.0.lock().peek(&Key::of_topic(publisher, topic)) >= Some(&since)
    }
}

/// Waits until the committed messages of these publishers have reached the sessions of all shards, and this
/// node has dispatched those entries. `relays` are the shards that may still have to pass such a message to
/// its topic's shard. Returns the entries.
pub(crate) async fn forwarded(
    shards: &Shards,
    routes: &RouteMap,
    relays: BTreeSet<ShardId>,
    publishers: &[&ClientId],
) -> Seen {
    taken(shards, routes, relays).await;
    taken(shards, routes, (0..shards.count()).map(ShardId).collect()).await;
    let mut applied = Seen::default();
    for shard in shards.iter() {
        for publisher in publishers {
            let is_done = || !shard.with_machine(|machine| machine.is_fanning_out(publisher));
            routes.until(is_done).await;
        }
        // A machine installed from a snapshot has no index until it applies its next entry.
        let index = shard
            .with_machine(Machine::index)
            .max(shard.applied_index());
        applied.add(Change::Shard(shard.id(), index));
    }
    routes.has_seen(&applied).await;
    applied
}

/// Releases the charges of committed messages once the other shards have taken their copies. Never returns.
pub(crate) async fn release_forwarded(cluster: Arc<Cluster>, writes: Arc<WriteBudget>) {
    loop {
        let charge = writes.next_committed().await;
        let sources = (0..cluster.shards.count()).map(ShardId).collect();
        taken(&cluster.shards, &cluster.dispatch.routes, sources).await;
        drop(charge);
    }
}

/// Waits until the other shards have taken the items that are now in the outboxes of `sources`.
async fn taken(shards: &Shards, routes: &RouteMap, sources: BTreeSet<ShardId>) {
    let mut ends = Vec::new();
    for source in sources.into_iter().filter_map(|it| shards.shard(it)) {
        for (target, last) in source.with_machine(Machine::outbox_ends) {
            ends.extend(
                shards
                    .shard(target)
                    .map(|target| (source.id(), target, last)),
            );
        }
    }
    for (source, target, last) in ends {
        let has_taken = || target.with_machine(|machine| machine.taken_from(source) >= last);
        routes.until(has_taken).await;
    }
}
