//! The messages that a transient session has sent, and that its client has not acknowledged. Jobs of
//! groups are not counted, because a worker is lent fewer of them instead of being closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use codec::Timestamp;
use parking_lot::Mutex;

use crate::delivery::budget::cost;

/// Only whole multiples of this many messages count, so that a connection that keeps up rarely
/// changes the node's total.
const COUNTED_TOGETHER: usize = 16;

/// The unacknowledged messages of one connection.
#[derive(Debug)]
pub(crate) struct Unacknowledged {
    /// The bytes that all connections of the node count.
    total: Arc<AtomicUsize>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When the client last acknowledged a message, or had none to acknowledge.
    since: Timestamp,
    messages: usize,
}

fn counted_bytes(messages: usize) -> usize {
    cost(messages - messages % COUNTED_TOGETHER, 0)
}

impl Unacknowledged {
    pub(crate) fn new(total: &Arc<AtomicUsize>) -> Self {
        Self {
            total: Arc::clone(total),
            state: Mutex::default(),
        }
    }

    /// Records the number of messages, and whether the client has just acknowledged one.
    pub(crate) fn set(&self, messages: usize, has_acknowledged: bool, now: Timestamp) {
        let mut state = self.state.lock();
        if has_acknowledged || state.messages == 0 {
            state.since = now;
        }
        let (before, after) = (counted_bytes(state.messages), counted_bytes(messages));
        state.messages = messages;
        if before != after {
            self.total.fetch_add(after, Ordering::Relaxed);
            self.total.fetch_sub(before, Ordering::Relaxed);
        }
    }

    /// Removes the messages of a connection that has ended from the node's total.
    pub(crate) fn clear(&self) {
        self.set(0, false, Timestamp::ZERO);
    }

    /// Returns since when the client has acknowledged nothing, and the bytes that count toward the
    /// node's total. Returns `None` if the client has too few messages to count.
    pub(crate) fn held(&self) -> Option<(Timestamp, usize)> {
        let state = self.state.lock();
        let bytes = counted_bytes(state.messages);
        (bytes > 0).then_some((state.since, bytes))
    }
}

impl Drop for Unacknowledged {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledgement_renews_the_time_of_a_client_with_many_messages() {
        let total = Arc::default();
        let (client, at) = (Unacknowledged::new(&total), Timestamp::from_millis);
        client.set(15, false, at(1));
        assert_eq!(client.held(), None);
        client.set(20, false, at(2));
        assert_eq!(client.held(), Some((at(1), 4_096)));
        client.set(32, true, at(3));
        assert_eq!(client.held(), Some((at(3), 8_192)));
        assert_eq!(total.load(Ordering::Relaxed), 8_192);
        drop(client);
        assert_eq!(total.load(Ordering::Relaxed), 0);
    }
}
