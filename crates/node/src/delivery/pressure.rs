//! Slow subscribers of one node, and what is done when all together hold too much.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::delivery::budget::Budget;
use crate::delivery::mailbox::Mailbox;

/// What the connections of one node have in common.
#[derive(Debug)]
pub(crate) struct Pressure {
    /// The memory for what is on its way to and from clients.
    pub(crate) budget: Arc<Budget>,
    /// Connections for which acknowledgements wait. At most one entry each.
    slow: Mutex<Vec<Weak<Mailbox>>>,
}

impl Pressure {
    /// With a budget of that many bytes.
    pub(crate) fn new(budget_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            budget: Budget::new(budget_bytes),
            slow: Mutex::new(Vec::new()),
        })
    }

    /// Acknowledgements wait for this connection from now on.
    pub(crate) fn watch(&self, mailbox: &Arc<Mailbox>) {
        let mut slow = self.slow.lock();
        slow.push(Arc::downgrade(mailbox));
    }

    /// Nobody waits any longer for those that take hardly anything.
    pub(crate) fn look(&self) {
        let slow = {
            let mut slow = self.slow.lock();
            std::mem::take(&mut *slow)
        };
        let now = Instant::now();
        let still: Vec<_> = slow
            .into_iter()
            .filter(|mailbox| mailbox.upgrade().is_some_and(|mailbox| mailbox.look(now)))
            .collect();
        let mut slow = self.slow.lock();
        slow.extend(still);
    }
}
