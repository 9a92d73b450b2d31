//! The sizes that a session keeps of its messages in flight.

use crate::{Delivery, queue};

/// The sums over some deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) size_bytes: u64,
    pub(super) identifier_bytes: usize,
}

impl Totals {
    pub(super) fn of(delivery: &Delivery) -> Self {
        Self {
            size_bytes: queue::size_bytes(delivery),
            identifier_bytes: delivery.identifier_bytes(),
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.size_bytes += other.size_bytes;
        self.identifier_bytes += other.identifier_bytes;
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.size_bytes -= other.size_bytes;
        self.identifier_bytes -= other.identifier_bytes;
    }
}
