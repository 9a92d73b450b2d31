//! Orders the messages of a new connection after the wills of the client's earlier connections
//! (section 3.1.4 of the standard), for every subscriber and in the retained messages.
//!
//! The node of the new connection enforces this (decision 0038): its replica of the client's shard
//! shows whether such a will is pending. While one is, CONNACK is delayed briefly, and the client's
//! publishes are held until the will is complete. A will is complete when
//! 1. it has left the client's shard: published, or cancelled by a DISCONNECT with 0x00;
//! 2. the other shards have taken it from the outbox, according to this node's replicas;
//! 3. no shard has a pending fan-out of the client;
//! 4. every node that has clients has dispatched all of those entries, and has delivered their
//!    messages from its fan-out queue.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use raft_store::{Machine, Shard, ShardId};
use tokio::time::{Instant, timeout};

use crate::base::ticks::Rest;
use crate::cluster::broker::Broker;
use crate::delivery::former_wills::Waiting;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::seen::{Change, Seen};

/// Maximum wait of a client, as a multiple of `node_down_after`. Its former node is declared down
/// after one such period, and a node that must deliver the will after another. A longer wait
/// indicates a fault, which must not block a device indefinitely.
pub(crate) const WILL_WAIT_FACTOR: u32 = 3;
/// The pause between two scans, each of which visits all waiting connections.
const REST: Rest = Rest {
    factor: 10,
    max: Duration::from_millis(500),
};
/// Maximum number of groups of wills in delivery. Wills that arrive beyond it form one group.
const GROUPS_MAX: usize = 16;

/// Allows each connection to publish as soon as the wills that precede it are complete. Runs until
/// the incarnation ends.
pub(crate) async fn release(broker: Arc<Broker>, local: Arc<LocalIncarnation>) {
    let wills = &local.former_wills;
    let mut changes: Vec<_> = broker.shards.iter().map(Shard::wills_watch).collect();
    let mut groups = FuturesUnordered::new();
    let mut published = Vec::new();
    loop {
        for changes in &mut changes {
            changes.mark_unchanged();
        }
        let started = Instant::now();
        // Scan even at the group limit: other connections may have nothing left to wait for.
        published.extend(wills.take_published(&broker.shards));
        if !published.is_empty() && groups.len() < GROUPS_MAX {
            groups.push(wait_until_delivered(
                &broker,
                std::mem::take(&mut published),
            ));
        }
        let news = wills.news(&mut changes, REST.after(started.elapsed()));
        tokio::pin!(news);
        loop {
            tokio::select! {
                () = local.ended.cancelled() => return,
                () = &mut news => break,
                Some(()) = groups.next() => {
                    if !published.is_empty() {
                        break;
                    }
                }
            }
        }
    }
}

/// Waits until the outbox items created by these clients' wills have reached every subscriber.
async fn wait_until_delivered(broker: &Broker, published: Vec<Waiting>) {
    let sources: BTreeSet<ShardId> = published.iter().map(|one| one.shard).collect();
    let everywhere = async {
        for source in sources {
            taken(broker, source).await;
        }
        for shard in broker.shards.iter() {
            for waiting in &published {
                let is_pending = |machine: &Machine| machine.is_fanning_out(&waiting.client_id);
                let is_done = || !shard.with_machine(is_pending);
                broker.dispatch.routes.until(is_done).await;
            }
        }
        let needed = applied(broker);
        delivered_here(broker, &needed).await;
        broker.visibility.everywhere(broker, &needed).await;
    };
    let wait_max = broker.config.cluster.node_down_after * WILL_WAIT_FACTOR;
    if timeout(wait_max, everywhere).await.is_err() {
        tracing::warn!(
            "timed out waiting for a shard or node to accept wills; they may arrive late"
        );
    }
    drop(published);
}

/// Waits until the messages of the entries up to `needed` are in the mailboxes of this node's clients.
pub(super) async fn delivered_here(broker: &Broker, needed: &Seen) {
    broker.dispatch.routes.has_seen(needed).await;
    if let Some(local) = broker.dispatch.incarnation() {
        let is_needed = |shard, index| needed.subscription_index.get(&shard) >= Some(&index);
        let delivered = local.registry.fan_out.delivered(is_needed);
        local.ended.run_until_cancelled(delivered).await;
    }
}

/// Waits until the other shards have taken the items that are now in the outbox of `source`.
async fn taken(broker: &Broker, source: ShardId) {
    let Some(replica) = broker.shards.shard(source) else {
        return;
    };
    for (target, last) in replica.with_machine(Machine::outbox_ends) {
        let Some(target) = broker.shards.shard(target) else {
            continue;
        };
        let has_taken = || target.with_machine(|machine| machine.taken_from(source) >= last);
        broker.dispatch.routes.until(has_taken).await;
    }
}

/// Returns the applied index of each local replica.
fn applied(broker: &Broker) -> Seen {
    let mut applied = Seen::default();
    for shard in broker.shards.iter() {
        // A machine installed from a snapshot has no index until it applies its next entry.
        let index = shard
            .with_machine(Machine::index)
            .max(shard.applied_index());
        applied.add(Change::Shard(shard.id(), index));
    }
    applied
}
