//! Lifts fences on all nodes and shards, after a delay, once they are no longer needed.
//!
//! Every replica of a client's shard reports when all former connections of the client are recorded
//! as closed. Each node then lifts its own fence for live messages, and the shard's leader lifts
//! the fences in the other shards. A leader change during the delay leaves a fence in place until
//! the client's next takeover. Such a fence only costs memory: it rejects nothing from a current
//! connection.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::{Command, Epoch, ShardId};

use crate::cluster::broker::Broker;

/// Maximum number of fences waiting to be lifted; beyond it the oldest are lifted early.
const WAITING_MAX: usize = 100_000;
/// Maximum number of fences lifted in one batch per shard.
const BATCH_MAX: usize = 1000;

/// The fences of a client that are no longer needed.
#[derive(Clone, Debug)]
pub(crate) struct ExpiredFence {
    /// The shard of the client's session.
    pub(crate) shard: ShardId,
    /// The client whose fences have expired.
    pub(crate) client_id: ClientId,
    /// Covers the fences of this epoch and of older ones.
    pub(crate) epoch: Epoch,
}

/// Expired fences waiting to be lifted, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ExpiredFences {
    waiting: Mutex<VecDeque<(Instant, ExpiredFence)>>,
}

impl ExpiredFences {
    /// Queues the expired fences of a client.
    pub(crate) fn expired(&self, fence: ExpiredFence) {
        self.lock().push_back((Instant::now(), fence));
    }

    /// Removes and returns the fences that have waited for `linger`.
    fn take(&self, linger: Duration) -> Vec<ExpiredFence> {
        let mut waiting = self.lock();
        let mut taken = Vec::new();
        while taken.len() < BATCH_MAX {
            let crowded = waiting.len() > WAITING_MAX;
            let Some((_, fence)) =
                waiting.pop_front_if(|(since, _)| crowded || since.elapsed() >= linger)
            else {
                break;
            };
            taken.push(fence);
        }
        taken
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, VecDeque<(Instant, ExpiredFence)>> {
        self.waiting.lock()
    }
}

/// Lifts the fences that have waited long enough.
pub(crate) async fn lift(broker: &Broker) {
    // After this delay, a `NodeDown` has reached every shard and every serving node.
    let taken = broker
        .dispatch
        .fences
        .take(broker.config.cluster.node_down_after);
    let local = broker.dispatch.incarnation();
    let mut commands: BTreeMap<ShardId, Vec<Command>> = BTreeMap::new();
    for ExpiredFence {
        shard,
        client_id,
        epoch,
    } in taken
    {
        if let Some(local) = &local {
            local.registry.fence_end(&client_id, epoch);
        }
        if !broker.leads(shard) {
            continue;
        }
        for other in (0..broker.shards.count())
            .map(ShardId)
            .filter(|other| *other != shard)
        {
            let end = Command::FenceEnd {
                client_id: client_id.clone(),
                epoch,
            };
            commands.entry(other).or_default().push(end);
        }
    }
    for (shard, commands) in commands {
        if let Err(error) = broker.propose_idempotent(shard, &commands).await {
            tracing::debug!(%shard, %error, "failed to lift fences; kept until the next takeover");
        }
    }
}
