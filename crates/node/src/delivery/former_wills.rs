//! Tracks the connections of one incarnation that may publish only after the wills of their
//! clients' earlier connections.

use std::time::Duration;

use codec::ClientId;
use futures::future::select_all;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Epoch, FormerWill, Machine, ShardId, Shards};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;

/// How often the shards are polled when no will has changed. Installing a snapshot changes wills
/// without a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pauses up to this length are skipped.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The connections of one incarnation that must not publish yet. Bounded by the number of
/// connections.
#[derive(Debug, Default)]
pub(crate) struct FormerWills {
    waiting: Mutex<Vec<Waiting>>,
    added: Notify,
}

/// A connection that must not publish yet.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) shard: ShardId,
    pub(crate) client_id: ClientId,
    epoch: Epoch,
    /// Whether a will of the client was published but may not have reached all subscribers.
    is_published: bool,
    /// Never sends a value; dropping it allows the connection to publish.
    out: oneshot::Sender<()>,
}

impl Waiting {
    /// Returns whether the shard has decided the will or the connection has closed.
    fn is_decided(&mut self, machine: &Machine) -> bool {
        let will = machine.former_will(&self.client_id, self.epoch);
        self.is_published = will == Some(FormerWill::Published);
        will != Some(FormerWill::Waits) || self.out.is_closed()
    }
}

/// Completes when the wills of a client's earlier connections have been delivered.
#[derive(Debug)]
pub(crate) struct FormerWillsDelivered(pub(crate) oneshot::Receiver<()>);

impl FormerWillsDelivered {
    /// Waits for completion. Cancel-safe; must not be called again after it has returned.
    pub(crate) async fn wait(&mut self) {
        // The dropped sender is the signal.
        drop((&mut self.0).await);
    }
}

impl FormerWills {
    /// Registers a connection to wait for its client's earlier wills. Returns
    /// `None` if no will can arrive late.
    pub(crate) fn wait(
        &self,
        shards: &Shards,
        shard: ShardId,
        client_id: &ClientId,
        epoch: Epoch,
    ) -> Option<FormerWillsDelivered> {
        let replica = shards.shard(shard)?;
        replica.with_machine(|machine| machine.former_will(client_id, epoch))?;
        let (out, receiver) = oneshot::channel();
        let waiting = Waiting {
            shard,
            client_id: client_id.clone(),
            epoch,
            is_published: false,
            out,
        };
        self.lock().push(waiting);
        self.added.notify_one();
        Some(FormerWillsDelivered(receiver))
    }

    /// Releases the connections that have no will to wait for, and removes and returns those whose
    /// wills have been published. O(waiting connections).
    pub(crate) fn take_published(&self, shards: &Shards) -> Vec<Waiting> {
        let mut waiting = self.lock();
        let mut decided = Vec::new();
        for shard in shards.iter() {
            shard.with_machine(|machine| {
                let is_decided =
                    |one: &mut Waiting| one.shard == shard.id() && one.is_decided(machine);
                decided.extend(waiting.extract_if(.., is_decided));
            });
        }
        drop(waiting);
        decided.retain(|one| one.is_published);
        decided
    }

    /// Sleeps for `pause`, then waits until the state may have changed.
    pub(crate) async fn news(&self, changes: &mut [watch::Receiver<u64>], pause: Duration) {
        if pause > PAUSE_MIN {
            sleep(pause).await;
        }
        if self.lock().is_empty() {
            return self.added.notified().await;
        }
        let changed = select_all(changes.iter_mut().map(|one| Box::pin(one.changed())));
        tokio::select! {
            () = self.added.notified() => {}
            _ = changed => {}
            () = sleep(POLL_INTERVAL) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock()
    }
}
