//! The buffer budget and the slow subscribers of one node.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::delivery::budget::BufferBudget;
use crate::delivery::mailbox::Mailbox;

/// State shared by all connections of one node.
#[derive(Debug)]
pub(crate) struct Pressure {
    /// The memory budget for data in transit to and from clients.
    pub(crate) budget: Arc<BufferBudget>,
    /// The memory of the messages that transient sessions have sent, and that await acknowledgement.
    pub(crate) unacknowledged: Arc<AtomicUsize>,
    /// Connections that are delaying acknowledgements, at most one entry each.
    slow: Mutex<Vec<Weak<Mailbox>>>,
}

impl Pressure {
    /// Creates the state with a budget of `budget_bytes`.
    pub(crate) fn new(budget_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            budget: BufferBudget::new(budget_bytes),
            unacknowledged: Arc::default(),
            slow: Mutex::new(Vec::new()),
        })
    }

    /// Starts progress checks for a connection that is delaying acknowledgements.
    pub(crate) fn watch(&self, mailbox: &Arc<Mailbox>) {
        let mut slow = self.slow.lock();
        slow.push(Arc::downgrade(mailbox));
    }

    /// Checks the slow subscribers, and releases the acknowledgements delayed by stuck ones.
    pub(crate) fn look(&self) {
        let slow = {
            let mut slow = self.slow.lock();
            std::mem::take(&mut *slow)
        };
        let now = Instant::now();
        let still: Vec<_> = slow
            .into_iter()
            .filter(|mailbox| {
                mailbox
                    .upgrade()
                    .is_some_and(|mailbox| mailbox.check_progress(now))
            })
            .collect();
        let mut slow = self.slow.lock();
        slow.extend(still);
    }
}
