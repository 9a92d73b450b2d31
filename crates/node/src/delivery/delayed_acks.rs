//! Acknowledgements to local or remote publishers that are delayed by a broadcast or a slow
//! subscriber.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::delivery::paused_publishers::Debt;
use crate::delivery::waiter::LiveWaiter;

/// A delayed acknowledgement. The message itself is already in the fan-out queue or a mailbox.
#[derive(Debug)]
pub(crate) enum Hold {
    /// For a publisher connected to this node.
    Here(LiveWaiter),
    /// For a publisher on a peer, which identifies the message by its stream sequence number.
    Peer(Arc<Receipts>, u64),
    /// For a publisher that has no acknowledgement to wait for.
    Debt(Debt),
}

impl Hold {
    /// Releases the delayed acknowledgement.
    pub(crate) fn release(self) {
        match self {
            Self::Here(waiter) => waiter.released(),
            Self::Peer(receipts, sequence) => receipts.release(sequence),
            Self::Debt(debt) => drop(debt),
        }
    }
}

/// Updates not yet sent to a peer about its messages. Bounded by its publishers' in-flight
/// messages.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    news: Mutex<ReceiptUpdates>,
    released: Notify,
}

/// Sequence numbers of messages in the peer's stream.
#[derive(Debug, Default)]
pub(crate) struct ReceiptUpdates {
    /// Newly delayed messages, in ascending order.
    pub(crate) held: Vec<u64>,
    /// Released messages. Each was reported as delayed in this update or an earlier one.
    pub(crate) released: Vec<u64>,
}

impl Receipts {
    /// Delays the acknowledgement of a message until the returned hold is released.
    pub(crate) fn hold(self: &Arc<Self>, sequence: u64) -> Hold {
        self.lock().held.push(sequence);
        Hold::Peer(Arc::clone(self), sequence)
    }

    fn release(&self, sequence: u64) {
        self.lock().released.push(sequence);
        self.released.notify_one();
    }

    /// Takes the updates since the last call.
    pub(crate) fn take(&self) -> ReceiptUpdates {
        std::mem::take(&mut *self.lock())
    }

    /// Waits until something was released. Cancel-safe.
    pub(crate) async fn released(&self) {
        let notified = self.released.notified();
        if self.lock().released.is_empty() {
            notified.await;
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, ReceiptUpdates> {
        self.news.lock()
    }
}
