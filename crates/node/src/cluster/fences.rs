//! The end of fences: kept a while longer than they are needed, then lifted everywhere.
//!
//! Every replica of the client's shard says when a client's former connections are all recorded
//! closed. Each node lifts its own fence against live messages; the shard's leader lifts those in
//! the other shards. A change of leader within the while leaves a fence behind until the client is
//! taken over again: it costs its memory and refuses nothing that is current.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::{Command, Epoch, ShardId};

use crate::cluster::broker::Broker;

/// Fences waiting to be lifted at most; beyond it the oldest are lifted early.
const WAITING_MAX: usize = 100_000;
/// Fences lifted by one batch per shard.
const BATCH_MAX: usize = 1000;

/// The fences of a client that nothing needs any more.
#[derive(Clone, Debug)]
pub(crate) struct ExpiredFence {
    /// The shard of the client's session.
    pub(crate) shard: ShardId,
    /// The client whose fences have expired.
    pub(crate) client_id: ClientId,
    /// Fences of this connection and of older ones.
    pub(crate) epoch: Epoch,
}

/// Expired fences, the oldest first: each is lifted a while later.
#[derive(Debug, Default)]
pub(crate) struct ExpiredFences {
    waiting: Mutex<VecDeque<(Instant, ExpiredFence)>>,
}

impl ExpiredFences {
    /// The fences of a client have expired.
    pub(crate) fn expired(&self, fence: ExpiredFence) {
        self.lock().push_back((Instant::now(), fence));
    }

    /// Takes those that have waited long enough.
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
    // By then a declaration has reached every shard and node that serves.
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
            tracing::debug!(%shard, %error, "fences stay until their clients are taken over again");
        }
    }
}
