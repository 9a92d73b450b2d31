//! Bounds the messages that are acknowledged before a node has passed them to its transient subscribers
//! (decision 0023). Those messages cannot slow their publishers, so they must fit into any subscriber's queue.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::thresholds::Threshold;
use crate::delivery::backlog::LiveLimits;
use crate::metrics::count;

/// The least that a message takes of a window, which then has room for 128 messages.
const MESSAGE_BYTES_MIN: usize = 4096;
/// This many full windows fit into a subscriber's queue, which receives from every peer.
const WINDOWS_PER_QUEUE: usize = 16;

/// The bytes that are left of [`Threshold::ReceiptWindowBytes`].
#[derive(Debug)]
pub(crate) struct ReceiptWindow(Arc<Semaphore>);

/// The room that one message takes in a window. Dropping it frees the room.
pub(crate) type Room = OwnedSemaphorePermit;

impl ReceiptWindow {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(
            Threshold::ReceiptWindowBytes.get(),
        )))
    }

    /// Reserves room for a message, or returns `None` if the publisher must wait for the receipt.
    pub(crate) fn reserve(&self, bytes: usize, limits: LiveLimits) -> Option<Room> {
        // The limits can change at any time, so a small queue makes each message count for more.
        let whole_queue = Threshold::ReceiptWindowBytes
            .get()
            .saturating_mul(WINDOWS_PER_QUEUE);
        let by_count = whole_queue / limits.messages_max.max(1);
        let by_size = whole_queue.saturating_mul(bytes) / limits.bytes_max.max(1);
        let charged = bytes.max(MESSAGE_BYTES_MIN).max(by_count).max(by_size);
        let room = Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(charged).ok()?);
        if room.is_err() {
            count::reached(Threshold::ReceiptWindowBytes);
        }
        room.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_bounded_by_its_own_size_and_by_both_limits_of_a_queue() {
        let window = ReceiptWindow::new();
        let capacity = |bytes, messages_max, bytes_max| {
            let limits = LiveLimits {
                messages_max,
                bytes_max,
            };
            let mut taken = Vec::new();
            while let Some(room) = window.reserve(bytes, limits) {
                taken.push(room);
            }
            taken.len()
        };
        assert_eq!(capacity(100, usize::MAX, usize::MAX), 128);
        assert_eq!(capacity(200_000, usize::MAX, usize::MAX), 2);
        assert_eq!(capacity(100, 160, usize::MAX), 10);
        assert_eq!(capacity(100, usize::MAX, 8_000), 5);
        assert_eq!(capacity(100, 15, usize::MAX), 0);
    }
}
