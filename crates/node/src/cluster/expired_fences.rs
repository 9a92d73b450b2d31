//! The fences that are no longer needed, until `jobs/fences.rs` lifts them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::{Epoch, ShardId};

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
    pub(crate) fn take(&self, linger: Duration) -> Vec<ExpiredFence> {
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
