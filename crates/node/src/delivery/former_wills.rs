//! The connections of one incarnation that publish after the wills of their clients' earlier
//! connections.

use std::time::Duration;

use codec::ClientId;
use futures::future::select_all;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Epoch, FormerWill, Machine, ShardId, Shards};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep};

/// How often the shards are asked although no will has changed: a snapshot brings changes without
/// notice.
const LOOK: Duration = Duration::from_millis(200);
/// A shorter pause is none.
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
    client_id: ClientId,
    epoch: Epoch,
    until: Instant,
    /// A will of the client was published, and not everybody need have it yet.
    is_on_its_way: bool,
    /// Nothing is ever sent: when it is dropped, the connection may publish.
    out: oneshot::Sender<()>,
}

impl Waiting {
    /// Nothing is to come from the shard any more, or nobody waits for it.
    fn is_decided(&mut self, machine: &Machine, now: Instant) -> bool {
        let will = machine.former_will(&self.client_id, self.epoch);
        self.is_on_its_way = will == Some(FormerWill::Published);
        will != Some(FormerWill::Waits) || self.until <= now || self.out.is_closed()
    }
}

/// Ends when the former wills of a client are out.
#[derive(Debug)]
pub(crate) struct FormerWillsOut(oneshot::Receiver<()>);

impl FormerWillsOut {
    /// Waits for the end. Cancel-safe; not to be called again after it.
    pub(crate) async fn wait(&mut self) {
        // Its sender is gone: that is what it says.
        drop((&mut self.0).await);
    }
}

/// Waits for the end if there is one to wait for. Cancel-safe.
pub(crate) async fn out(wills: &mut Option<FormerWillsOut>) {
    match wills {
        Some(wills) => wills.wait().await,
        None => std::future::pending().await,
    }
}

impl FormerWills {
    /// A connection waits for the former wills of its client, `patience` at most. `None`: there is
    /// none that could come late.
    pub(crate) fn wait(
        &self,
        shards: &Shards,
        (shard, client_id, epoch): (ShardId, &ClientId, Epoch),
        patience: Duration,
    ) -> Option<FormerWillsOut> {
        let replica = shards.shard(shard)?;
        replica.with_machine(|machine| machine.former_will(client_id, epoch))?;
        let (out, receiver) = oneshot::channel();
        let waiting = Waiting {
            shard,
            client_id: client_id.clone(),
            epoch,
            until: Instant::now() + patience,
            is_on_its_way: false,
            out,
        };
        self.lock().push(waiting);
        self.added.notify_one();
        Some(FormerWillsOut(receiver))
    }

    /// Lets those go for whom no will is to come, and takes out those whose wills are on their way.
    /// O(all that wait).
    pub(crate) fn take_published(&self, shards: &Shards) -> Vec<Waiting> {
        let mut waiting = self.lock();
        let now = Instant::now();
        let mut decided = Vec::new();
        for shard in shards.iter() {
            shard.with_machine(|machine| {
                let is_decided =
                    |one: &mut Waiting| one.shard == shard.id() && one.is_decided(machine, now);
                decided.extend(waiting.extract_if(.., is_decided));
            });
        }
        drop(waiting);
        let (published, others): (Vec<_>, Vec<_>) =
            decided.into_iter().partition(|one| one.is_on_its_way);
        for one in others {
            if one.until <= now {
                let client_id = one.client_id.as_str();
                tracing::warn!(client_id, shard = %one.shard, "publishes before its former will");
            }
        }
        published
    }

    /// Returns when it is worth looking again, after a pause.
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
            () = sleep(LOOK) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waiting>> {
        self.waiting.lock()
    }
}
