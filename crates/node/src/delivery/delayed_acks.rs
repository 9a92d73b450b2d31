//! Acknowledgements to local or remote publishers that are delayed by a slow subscriber.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::delivery::mailbox::Mailbox;
use crate::delivery::waiter::LiveWaiter;

/// A delayed acknowledgement. The message itself is already in the subscriber's mailbox.
#[derive(Debug)]
pub(crate) enum Hold {
    /// For a publisher connected to this node.
    Here(LiveWaiter),
    /// For a publisher on a peer, which identifies the message by its stream sequence number.
    Peer(Arc<Receipts>, u64),
}

impl Hold {
    /// Releases the delayed acknowledgement.
    pub(crate) fn release(self) {
        match self {
            Self::Here(waiter) => waiter.released(),
            Self::Peer(receipts, sequence) => receipts.release(sequence),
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
    /// Delays the acknowledgement of a message unless the `lagging` connection has caught up.
    pub(crate) fn hold(self: &Arc<Self>, sequence: u64, lagging: &Arc<Mailbox>) {
        // Record the hold first, so that its release cannot be reported before it.
        self.lock().held.push(sequence);
        if lagging
            .hold(Hold::Peer(Arc::clone(self), sequence))
            .is_err()
        {
            self.lock().held.pop();
        }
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
