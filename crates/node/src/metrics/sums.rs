//! Running totals since the process started, which are published under `$SYS/`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

/// A counter that many tasks increment concurrently.
#[derive(Debug)]
pub(crate) struct Sum(AtomicU64);

impl Sum {
    const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(crate) fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The totals of this node.
#[derive(Debug)]
pub(crate) struct Sums {
    /// Connections that were admitted.
    pub(crate) connections_opened: Sum,
    /// Admitted connections that have closed.
    pub(crate) connections_closed: Sum,
    /// Packets received from clients.
    pub(crate) packets_received: Sum,
    /// Packets sent to clients.
    pub(crate) packets_sent: Sum,
    /// PUBLISH packets received from clients.
    pub(crate) publishes_received: Sum,
    /// PUBLISH packets sent to clients.
    pub(crate) publishes_sent: Sum,
    /// The part of `publishes_sent` that went to the broker's own clients, such as sinks.
    pub(crate) publishes_sent_internally: Sum,
    /// Messages dropped because of a documented limit.
    pub(crate) messages_dropped: Sum,
    /// Bytes received from admitted clients.
    pub(crate) bytes_received: Sum,
    /// Bytes sent to admitted clients.
    pub(crate) bytes_sent: Sum,
}

/// Written by `count`, read for `$SYS/`.
pub(crate) static SUMS: Sums = Sums {
    connections_opened: Sum::new(),
    connections_closed: Sum::new(),
    packets_received: Sum::new(),
    packets_sent: Sum::new(),
    publishes_received: Sum::new(),
    publishes_sent: Sum::new(),
    publishes_sent_internally: Sum::new(),
    messages_dropped: Sum::new(),
    bytes_received: Sum::new(),
    bytes_sent: Sum::new(),
};

/// The open connections of each listener that has any.
static CONNECTIONS: Mutex<BTreeMap<Arc<str>, u64>> = Mutex::new(BTreeMap::new());

/// Returns the number of open connections that a listener has admitted.
pub(crate) fn connections_of(listener: &str) -> u64 {
    CONNECTIONS.lock().get(listener).copied().unwrap_or(0)
}

/// Changes the number of a listener's open connections.
pub(super) fn add_connections(listener: &Arc<str>, change: i64) {
    let mut all = CONNECTIONS.lock();
    let open = all.entry(Arc::clone(listener)).or_default();
    *open = open.saturating_add_signed(change);
    if *open == 0 {
        all.remove(listener);
    }
}

/// Received PUBLISH packets that are not yet acknowledged, across all connections.
static PUBLISHES_IN_FLIGHT: AtomicUsize = AtomicUsize::new(0);

/// Returns the number of received PUBLISH packets that are not yet acknowledged.
pub(crate) fn publishes_in_flight() -> usize {
    PUBLISHES_IN_FLIGHT.load(Ordering::Relaxed)
}

/// Adds a PUBLISH to the in-flight count.
pub(crate) fn publish_started() {
    PUBLISHES_IN_FLIGHT.fetch_add(1, Ordering::Relaxed);
}

/// Removes packets that were acknowledged, or whose connection closed, from the in-flight count.
pub(crate) fn publishes_finished(count: usize) {
    PUBLISHES_IN_FLIGHT.fetch_sub(count, Ordering::Relaxed);
}
