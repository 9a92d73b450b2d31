//! Delivers the live messages of peers in their order with logged messages, by the rules of
//! `ahead_of_log.rs`.

use std::sync::atomic::{AtomicUsize, Ordering};

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::ShardId;
use session::StoredMessage;

use super::{LiveMessage, Registry, Source};
use crate::base::thresholds::Threshold;
use crate::delivery::ahead_of_log::{Ahead, AheadOfLog, first_missing};
use crate::delivery::routes::RouteMap;
use crate::metrics::count;

/// Memory of a waiting message beyond its content and its client ID.
const OVERHEAD_BYTES: usize = 384;

/// The live messages that wait for this node's replicas.
#[derive(Debug)]
pub(super) struct LogOrder {
    /// Stays locked while released messages are delivered, so that no later one passes them.
    waiting: Mutex<AheadOfLog<StoredMessage>>,
    /// Their memory. Every message checks it, and it is almost always 0.
    bytes: AtomicUsize,
}

impl LogOrder {
    pub(super) fn new() -> Self {
        Self {
            waiting: Mutex::new(AheadOfLog::new()),
            bytes: AtomicUsize::new(0),
        }
    }

    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }
}

fn memory(ahead: &Ahead<StoredMessage>) -> usize {
    ahead.message.message.memory_bytes() + ahead.publisher.as_str().len() + OVERHEAD_BYTES
}

impl Registry {
    /// Delivers a peer's message once this node has dispatched the entries in `after`. Never waits.
    pub(crate) fn deliver_after(
        &self,
        after: Vec<u64>,
        routes: &RouteMap,
        publisher: &ClientId,
        live: &LiveMessage<'_>,
        source: Source<'_>,
    ) {
        if self.log_order.bytes() == 0 && first_missing(&after, routes.applied()).is_none() {
            self.deliver(publisher, live, source);
            return;
        }
        let mut waiting = self.log_order.waiting.lock();
        let dispatched = Vec::from_iter(routes.applied());
        if !waiting.must_wait(publisher, &after, &dispatched) {
            self.deliver(publisher, live, source);
            return;
        }
        if self.log_order.bytes() >= Threshold::AheadOfLogBytes.get() {
            count::reached(Threshold::AheadOfLogBytes);
            self.drop_for_lack_of_memory(publisher, live);
            return;
        }
        let shards = u16::try_from(dispatched.len()).unwrap_or(u16::MAX);
        let ahead = Ahead {
            publisher: publisher.clone(),
            after,
            shard: ShardId::of_topic(live.message.topic.as_str(), shards),
            message: live.detached(),
        };
        self.log_order
            .bytes
            .fetch_add(memory(&ahead), Ordering::AcqRel);
        waiting.add(ahead, &dispatched);
    }

    /// Delivers the messages that have waited for an entry, which `routes` must show as dispatched.
    pub(crate) fn release_after(&self, entry: (ShardId, u64), routes: &RouteMap) {
        let mut waiting = self.log_order.waiting.lock();
        let dispatched = Vec::from_iter(routes.applied());
        self.deliver_released(waiting.release_after(entry, &dispatched));
    }

    /// Delivers the messages that must precede a publisher's logged message in an entry.
    pub(crate) fn release_before(
        &self,
        publisher: &ClientId,
        entry: (ShardId, u64),
        routes: &RouteMap,
    ) {
        if self.log_order.bytes() > 0 {
            let mut waiting = self.log_order.waiting.lock();
            let dispatched = Vec::from_iter(routes.applied());
            self.deliver_released(waiting.release_before(publisher, entry, &dispatched));
        }
    }

    fn deliver_released(&self, released: Vec<Ahead<StoredMessage>>) {
        for ahead in released {
            self.deliver(
                &ahead.publisher,
                &LiveMessage::of(&ahead.message),
                Source::Unacknowledged,
            );
            self.log_order
                .bytes
                .fetch_sub(memory(&ahead), Ordering::AcqRel);
        }
    }
}
