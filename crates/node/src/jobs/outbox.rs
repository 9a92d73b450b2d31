//! Drains the outboxes of the shards that this node leads into their target shards, and reports to
//! each shard which items this node has taken from its outbox.
//!
//! A target shard takes each item exactly once, even across leader changes: items are numbered, and
//! the target stores the last number that it took from each source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_store::model::command;
use raft_store::{Command, OutboxTarget, ProposerId, Response, Shard, ShardId};
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::ticks;
use crate::cluster::Cluster;
use crate::delivery::waiter::CommandWaiter;
use crate::delivery::write_budget::budget_bytes;

/// Maximum number of items in a batch.
const ITEMS_MAX: usize = 512;
/// The memory of an item in a batch beyond its message.
const ITEM_BYTES: usize = 256;
/// The range of the size limit of a batch. One message may exceed that limit.
const BATCH_BYTES_MIN: usize = 8 * 1024;
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Delay before a failed batch is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long taken items may stay in the outbox. Trimming costs a command, and nothing waits for it.
const TRIM_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of taken items left in the outbox. They are offered again after a leader change.
const UNTRIMMED_ITEMS_MAX: u64 = 4096;
/// Interval at which an idle outbox is polled.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which this node reports its taken items to each shard.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// Moves the items for `target` out of the outbox of `source` until the node stops.
pub(crate) async fn drain(cluster: Arc<Cluster>, source: ShardId, target: ShardId) {
    let Some(replica) = cluster.shards.shard(source) else {
        return;
    };
    let mut pushes = replica.outbox_watch();
    let mut drain = Drain::new(source, target);
    loop {
        pushes.mark_unchanged();
        if !replica.is_leader() {
            drain = Drain::new(source, target);
        } else if drain.batch(&cluster).await {
            continue;
        }
        // Also poll, because leader changes and snapshots do not signal `pushes`.
        drop(timeout_at(drain.next_poll(), pushes.changed()).await);
    }
}

/// The progress of the transfer between one pair of shards.
struct Drain {
    source: ShardId,
    target: ShardId,
    /// The last item that the target has taken.
    taken: u64,
    /// The last item that was reported to the source as taken.
    trimmed: u64,
    /// When the remaining taken items are reported.
    trim_at: Option<Instant>,
}

impl Drain {
    fn new(source: ShardId, target: ShardId) -> Self {
        Self {
            source,
            target,
            taken: 0,
            trimmed: 0,
            trim_at: None,
        }
    }

    fn next_poll(&self) -> Instant {
        let idle = ticks::next(IDLE_INTERVAL);
        self.trim_at.map_or(idle, |trim_at| trim_at.min(idle))
    }

    /// Writes one batch to the target, and trims the source if that is due. Returns `false` if no
    /// items are pending.
    async fn batch(&mut self, cluster: &Cluster) -> bool {
        let due = self.trim_at.is_some_and(|at| at <= Instant::now());
        if due || self.taken.saturating_sub(self.trimmed) >= UNTRIMMED_ITEMS_MAX {
            self.trim(cluster, self.taken, Vec::new()).await;
        }
        let Some(replica) = cluster.shards.shard(self.source) else {
            return false;
        };
        let to = OutboxTarget::Shard(self.target);
        let settled = replica.with_machine(|machine| machine.outbox_settled(to));
        let buffers_max = usize::try_from(cluster.limits().buffers_max_bytes).unwrap_or(usize::MAX);
        let (items_max, bytes_max) = batch_limits(buffers_max, cluster.shards.count());
        let items = replica.outbox_items(to, self.taken, items_max, bytes_max);
        let Some((first, _)) = items.front() else {
            return false;
        };
        let (first, last) = (*first, items.back().map_or(*first, |(number, _)| *number));
        let items = items.into_iter().map(|(_, item)| item).collect();
        let mut commands = missed_declarations(cluster, replica, self.target);
        commands.push(Command::TakeOutbox(command::TakeOutbox {
            source: self.source,
            settled,
            first,
            items,
        }));
        let proposer = ProposerId::Outbox {
            source: self.source,
        };
        let written = cluster.write(self.target, proposer, &commands).await;
        match written.as_deref().map(<[Response]>::last) {
            Ok(Some(Response::TookOutbox { refused })) if refused.is_empty() => {
                self.taken = last;
                self.trim_at
                    .get_or_insert_with(|| Instant::now() + TRIM_DELAY);
            }
            // Only this task knows the refused items, so report them before sending more.
            Ok(Some(Response::TookOutbox { refused })) => {
                let refused = refused.clone();
                self.trim(cluster, last, refused).await;
                self.taken = self.trimmed.max(self.taken);
            }
            Ok(answer) => {
                let (source, target) = (self.source, self.target);
                tracing::error!(%source, %target, ?answer, "target shard rejected outbox items");
                *self = Self::new(source, target);
                sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                let (source, target) = (self.source, self.target);
                tracing::debug!(%source, %target, %error, "failed to write outbox items; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
        true
    }

    /// Reports to the source which items the target has taken and which it has refused.
    async fn trim(&mut self, cluster: &Cluster, upto: u64, refused: Vec<u64>) {
        let command = [Command::Taken {
            target: OutboxTarget::Shard(self.target),
            upto,
            refused,
        }];
        match cluster.propose_idempotent(self.source, &command).await {
            Ok(_) => {
                self.trimmed = upto;
                self.trim_at = None;
            }
            // The next trim covers these items; refused ones are offered and refused again.
            Err(error) => {
                let (source, target) = (self.source, self.target);
                tracing::debug!(%source, %target, %error, "failed to trim outbox; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Returns the most items and bytes in a batch. Every pair of shards has a batch in flight, and together those
/// batches should fit into the write budget, although they also carry wills, which are not charged to it.
fn batch_limits(buffers_max: usize, shards: u16) -> (usize, usize) {
    let pairs = usize::from(shards) * usize::from(shards.saturating_sub(1));
    let bytes =
        (budget_bytes(buffers_max, shards) / pairs.max(1)).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX);
    (ITEMS_MAX.min(bytes / ITEM_BYTES), bytes)
}

/// Returns `NodeDown` commands for incarnations that have ended in the source but not in the
/// target. They precede the items, so a message that such an incarnation still has in flight cannot
/// follow its client's later ones (G4).
fn missed_declarations(cluster: &Cluster, source: &Shard, target: ShardId) -> Vec<Command> {
    // Declarations originate in shard 0.
    let target = cluster
        .shards
        .shard(target)
        .filter(|_| target != ShardId::ZERO);
    let Some(target) = target else {
        return Vec::new();
    };
    let live = target.with_machine(|machine| {
        let live = machine.incarnations().filter(|(_, _, is_down)| !is_down);
        live.map(|(node, incarnation, _)| (node, incarnation))
            .collect()
    });
    let ended = source.with_machine(|machine| machine.ended_among(live));
    let declare = |(node, incarnation)| Command::NodeDown { node, incarnation };
    ended.into_iter().map(declare).collect()
}

/// Periodically reports to each shard which items the current incarnation has taken.
pub(crate) async fn report_taken(cluster: Arc<Cluster>) {
    let mut reported = BTreeMap::new();
    loop {
        ticks::pause(REPORT_INTERVAL).await;
        let Some(local) = cluster.dispatch.incarnation() else {
            continue;
        };
        for shard in (0..cluster.shards.count()).map(ShardId) {
            let upto = cluster.dispatch.outbox_taken(shard);
            let report = (local.id.incarnation, upto);
            if upto == 0 || reported.get(&shard) == Some(&report) {
                continue;
            }
            reported.insert(shard, report);
            let target = OutboxTarget::Node(cluster.node, local.id.incarnation);
            let command = Command::Taken {
                target,
                upto,
                refused: Vec::new(),
            };
            local.propose(shard, &command, CommandWaiter::None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_shrink_with_the_pairs_of_shards_on_a_small_node() {
        let limits = |buffers_mib: usize, shards| batch_limits(buffers_mib << 20, shards);
        assert_eq!(limits(256, 4), (512, 1 << 20));
        assert_eq!(limits(16, 2), (512, 1 << 20));
        assert_eq!(limits(16, 16), (136, 34_952));
        assert_eq!(limits(16, 256), (32, 8 << 10));
    }
}
