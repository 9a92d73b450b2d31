//! The alerts that name the sessions whose queues are filling the disk.

use std::cmp::Reverse;

use codec::ClientId;
use raft_store::{Machine, Shard};

use super::{MIB, warning};
use crate::api::alerts::{Alert, AlertName};
use crate::base::printable::shortened;
use crate::cluster::Cluster;

/// A queue is large from this fraction of the disk share on. The share falls as the queue grows, so
/// a single queue is then halfway to its limit.
const LARGE_DIVISOR: u64 = 4;
/// The number of sessions that are named.
const ALERTS_MAX: usize = 10;
/// The number of sessions read while a shard is locked.
const BATCH_SESSIONS: usize = 1_000;

/// A large queue, and the size at which it stops growing.
struct Large {
    client_id: ClientId,
    bytes: u64,
    share: u64,
}

/// Returns an alert for each of the largest queues, while disk space limits them.
pub(super) async fn alerts(cluster: &Cluster) -> Vec<Alert> {
    let mut largest = Vec::new();
    for shard in cluster.shards.iter() {
        add_largest(shard, &mut largest).await;
    }
    let alert = |Large {
                     client_id,
                     bytes,
                     share,
                 }| {
        let state = if bytes < share {
            "will stop growing at"
        } else {
            "has reached its limit of"
        };
        let client_id = shortened(client_id.as_str());
        let detail = format!(
            "The queue of client {client_id} holds {} MiB, and {state} about {} MiB because disk \
             space is limited. Reconnect its consumer, or end the session",
            bytes / MIB,
            share / MIB,
        );
        warning(AlertName::QueueLarge, None, detail)
    };
    largest.into_iter().map(alert).collect()
}

async fn add_largest(shard: &Shard, largest: &mut Vec<Large>) {
    let limits = shard.with_machine(Machine::queue_limits);
    let Some(share) = limits.and_then(|limits| limits.disk_share_bytes) else {
        return;
    };
    let mut after = None;
    loop {
        after = shard.with_machine(|machine| {
            machine.visit_queue_sizes(after.as_ref(), BATCH_SESSIONS, |client_id, bytes| {
                if bytes >= share / LARGE_DIVISOR {
                    let client_id = client_id.clone();
                    largest.push(Large {
                        client_id,
                        bytes,
                        share,
                    });
                }
            })
        });
        largest.sort_by_key(|large| Reverse(large.bytes));
        largest.truncate(ALERTS_MAX);
        if after.is_none() {
            return;
        }
        tokio::task::yield_now().await;
    }
}
