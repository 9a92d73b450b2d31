//! Connections of one client at this node, in the order in which they came.
//!
//! A device that does not wait may be back before what it sent last has been taken. Its next
//! CONNECT takes the session over, and nothing of an older connection counts after that (G6). So
//! CONNECT waits for what has arrived on the connection before it, for a bounded time.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use codec::ClientId;
use dashmap::DashMap;
use lru::LruCache;
use parking_lot::Mutex;
use raft_store::Epoch;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::delivery::incarnation::LocalIncarnation;

/// How long a CONNECT waits at most: what takes longer waits for others.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Clients whose last connection is remembered: more do not connect here while one CONNECT is
/// looked at.
const OPENED_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not 0");

/// Which connections were opened here, and which of them later ones wait for.
#[derive(Debug)]
pub(crate) struct Turns {
    /// Per client the newest connection that still has its turn.
    newest: DashMap<ClientId, watch::Receiver<()>>,
    opened: Mutex<LruCache<ClientId, Epoch>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            newest: DashMap::new(),
            opened: Mutex::new(LruCache::new(OPENED_MAX)),
        }
    }
}

impl Turns {
    /// A connection of this client was opened here.
    pub(crate) fn note_opened(&self, client_id: ClientId, epoch: Epoch) {
        let mut opened = self.opened.lock();
        opened.put(client_id, epoch);
    }

    /// The last connection of this client that was opened here, if that is not long ago.
    pub(crate) fn opened(&self, client_id: &ClientId) -> Option<Epoch> {
        let opened = self.opened.lock();
        opened.peek(client_id).copied()
    }
}

/// The turn of one connection; over when it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    local: Arc<LocalIncarnation>,
    client_id: ClientId,
    /// Nothing is ever sent: who waits sees that it is gone.
    over: watch::Sender<()>,
}

impl Turn {
    /// Waits for the connection of the same client that came before.
    pub(crate) async fn take(local: &Arc<LocalIncarnation>, client_id: &ClientId) -> Self {
        let (over, ending) = watch::channel(());
        let before = local
            .registry
            .turns
            .newest
            .insert(client_id.clone(), ending);
        let turn = Self {
            local: Arc::clone(local),
            client_id: client_id.clone(),
            over,
        };
        if let Some(mut before) = before {
            drop(timeout(WAIT_MAX, before.changed()).await);
        }
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let own = self.over.subscribe();
        let newest = &self.local.registry.turns.newest;
        newest.remove_if(&self.client_id, |_, newest| newest.same_channel(&own));
    }
}
