//! Requests receipts for the QoS 1 and 2 messages that nodes take from a log, so that a slow transient
//! subscriber delays their acknowledgements as it does those of live messages (decision 0023).
//!
//! The log already ensures that such a message arrives. Its acknowledgement therefore waits for a peer's
//! receipt only while too many receipts of that peer are outstanding: its *receipt window* is full.

use std::sync::Arc;

use raft_store::{NodeId, ShardId};

use crate::base::proto::ReceiptRequest;
use crate::base::proto::live_item::Kind as ItemKind;
use crate::connection::Connection;
use crate::connection::route_choice::Route;
use crate::delivery::delayed_acks::Hold;
use crate::delivery::waiter::LiveWaiter;

/// The receipts to request for a PUBLISH once its message is committed.
#[derive(Debug)]
pub(super) struct LogReceipts {
    tag: u64,
    route: Route,
    /// The shard from whose log the nodes take the message.
    shard: ShardId,
    nodes: Vec<NodeId>,
}

impl Connection {
    /// Records that `nodes` have subscribers for the message of a PUBLISH, and take it from a shard's log.
    pub(super) fn expect_receipts(
        &mut self,
        tag: u64,
        route: Route,
        shard: ShardId,
        nodes: Vec<NodeId>,
    ) {
        if !nodes.is_empty() {
            self.publishes.unrequested.push_back(LogReceipts {
                tag,
                route,
                shard,
                nodes,
            });
        }
    }

    /// Requests the receipts for the oldest PUBLISHes that wait for nothing else.
    pub(super) fn request_receipts(&mut self) {
        while let Some(receipts) = self.publishes.unrequested.pop_front() {
            let Some(publish) = self.publishes.find(receipts.tag) else {
                continue;
            };
            if publish.awaited > 0 {
                self.publishes.unrequested.push_front(receipts);
                return;
            }
            let LogReceipts {
                tag,
                route,
                shard,
                nodes,
            } = receipts;
            let index = match publish.index {
                Some(index) if route != Route::Relay => index,
                // No response has named the entry, but this node has dispatched it.
                Some(_) | None => self
                    .local
                    .routes
                    .applied()
                    .nth(usize::from(shard.0))
                    .unwrap_or(0),
            };
            for node in nodes {
                if node == self.broker.cluster.node {
                    self.request_own_receipt(tag, (shard, index));
                } else {
                    self.request_peer_receipt(tag, (shard, index), node);
                }
            }
        }
    }

    fn request_own_receipt(&mut self, tag: u64, entry: (ShardId, u64)) {
        let hold = || Hold::Here(LiveWaiter::new(Arc::clone(&self.mailbox), tag));
        let (registry, routes) = (&self.local.registry, &self.local.routes);
        if registry.delay_receipt(&self.client.client_id, entry, routes, hold) {
            self.publishes.delayed(tag);
        }
    }

    fn request_peer_receipt(&mut self, tag: u64, (shard, index): (ShardId, u64), peer: NodeId) {
        let (Some(link), Some(publish)) = (self.local.links.get(&peer), self.publishes.find(tag))
        else {
            return;
        };
        let limits = self.broker.cluster.live_limits();
        let waiter = if let Some(room) = link.receipt_window.reserve(publish.bytes, limits) {
            LiveWaiter::Window { _room: room }
        } else {
            publish.awaited = publish.awaited.saturating_add(1);
            self.requests.outstanding = self.requests.outstanding.saturating_add(1);
            LiveWaiter::new(Arc::clone(&self.mailbox), tag)
        };
        let request = ReceiptRequest {
            client_id: self.client.client_id.as_str().to_owned(),
            shard: shard.0.into(),
            index,
        };
        let bytes = request.client_id.len();
        link.send(ItemKind::ReceiptRequest(request), bytes, Some(waiter));
    }
}
