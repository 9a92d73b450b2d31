//! Pushes back on publishers that have no acknowledgement to delay: those at QoS 0, and those whose
//! messages come from a log or an outbox.
//!
//! Each such message that waits on this node is a *debt* of its publisher. A publisher with too much
//! debt is listed as paused, here and on every peer, and its connection then reads no PUBLISH.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use codec::ClientId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::thresholds::Threshold;
use crate::delivery::held_counts::HeldCounts;
use crate::metrics::count;

/// The work of a message beyond its deliveries, which limits a publisher to about 1,000 messages.
const MESSAGE_WORK: usize = 256;
/// Bytes of a message that count as one unit of work, which limits a publisher to about 2 MiB.
const STORED_BYTES_PER_WORK: usize = 8;
/// Bytes that take as long to write as one delivery takes.
const WRITTEN_BYTES_PER_WORK: usize = 4096;

/// The publishers that one node has paused.
#[derive(Debug, Default)]
pub(crate) struct PausedPublishers(watch::Sender<BTreeSet<ClientId>>);

impl PausedPublishers {
    pub(crate) fn contains(&self, publisher: &ClientId) -> bool {
        self.0.borrow().contains(publisher)
    }

    /// Waits until a publisher is not paused. Cancel-safe.
    pub(crate) async fn resumed(&self, publisher: &ClientId) {
        let mut paused = self.watch();
        // The sender is borrowed, so it cannot be dropped.
        drop(paused.wait_for(|all| !all.contains(publisher)).await);
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<ClientId>> {
        self.0.subscribe()
    }

    /// Replaces the list with the one that a peer has sent.
    pub(crate) fn set(&self, publishers: BTreeSet<ClientId>) {
        self.0.send_replace(publishers);
    }
}

/// The debts of all publishers on this node. Has an entry only while a message waits.
#[derive(Debug, Default)]
pub(crate) struct Debts {
    work: Mutex<HashMap<ClientId, usize>>,
    pub(crate) paused: PausedPublishers,
    pub(crate) held: HeldCounts,
}

/// The debt for one message, which is settled on drop.
#[derive(Debug)]
pub(crate) struct Debt {
    debts: Arc<Debts>,
    publisher: ClientId,
    work: usize,
    /// Whether the message is in [`Debts::held`].
    is_held: bool,
}

impl Debts {
    /// Charges a publisher for a message of `bytes` that has this many recipients.
    pub(super) fn charge(
        self: &Arc<Self>,
        publisher: &ClientId,
        recipients: usize,
        bytes: usize,
    ) -> Debt {
        let work = recipients
            .saturating_mul((bytes / WRITTEN_BYTES_PER_WORK).saturating_add(1))
            .saturating_add(bytes / STORED_BYTES_PER_WORK)
            .saturating_add(MESSAGE_WORK);
        let mut all = self.work.lock();
        let total = all.entry(publisher.clone()).or_default();
        *total = total.saturating_add(work);
        let pause = |paused: &mut BTreeSet<ClientId>| paused.insert(publisher.clone());
        if *total >= Threshold::PublisherWork.get() && self.paused.0.send_if_modified(pause) {
            count::reached(Threshold::PublisherWork);
        }
        Debt {
            debts: Arc::clone(self),
            publisher: publisher.clone(),
            work,
            is_held: false,
        }
    }
}

impl Debt {
    /// Delays an acknowledgement of the publisher until this debt is settled. Pausing comes too late for a
    /// slow subscriber, whose queue a few publishers can fill before any of them has too much debt.
    pub(super) fn delay_acknowledgement(&mut self) {
        self.is_held = self.debts.held.add(&self.publisher);
    }
}

impl Drop for Debt {
    fn drop(&mut self) {
        if self.is_held {
            self.debts.held.remove(&self.publisher);
        }
        let mut all = self.debts.work.lock();
        let Some(total) = all.get_mut(&self.publisher) else {
            return;
        };
        *total = total.saturating_sub(self.work);
        // Resuming at half keeps the queue busy while the next messages arrive.
        if *total <= Threshold::PublisherWork.get() / 2 {
            let paused = &self.debts.paused.0;
            paused.send_if_modified(|paused| paused.remove(&self.publisher));
        }
        if *total == 0 {
            all.remove(&self.publisher);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_publisher_with_too_much_debt_is_paused_until_half_is_settled() {
        let debts = Arc::new(Debts::default());
        let [busy, quiet] = ["busy", "quiet"].map(|name| ClientId::new(name).unwrap());
        let quarter = Threshold::PublisherWork.get() / 4 - MESSAGE_WORK;
        let small = debts.charge(&quiet, quarter, 0);
        let mut owed: Vec<_> = (0..3).map(|_| debts.charge(&busy, quarter, 0)).collect();
        assert!(!debts.paused.contains(&busy));
        owed.push(debts.charge(&busy, quarter, 0));
        assert!(debts.paused.contains(&busy) && !debts.paused.contains(&quiet));
        owed.truncate(3);
        assert!(debts.paused.contains(&busy));
        owed.truncate(2);
        assert!(!debts.paused.contains(&busy));
        drop((owed, small));
        assert!(debts.work.lock().is_empty());
    }
}
