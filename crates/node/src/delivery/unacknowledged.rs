//! The messages that a transient session has sent, and that its client has not acknowledged. Jobs of
//! groups are not counted, because a worker is lent fewer of them instead of being closed.

use std::sync::Arc;

use codec::Timestamp;
use parking_lot::Mutex;

use crate::delivery::budget::{BufferBudget, Share, cost};

/// The unacknowledged messages of one connection.
#[derive(Debug)]
pub(crate) struct Unacknowledged(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The connection's part of the node's total.
    share: Share,
    /// When the client last acknowledged a message, or had none to acknowledge.
    since: Timestamp,
    messages: usize,
}

impl Unacknowledged {
    pub(crate) fn new(total: &Arc<BufferBudget>) -> Self {
        Self(Mutex::new(State {
            share: Share::new(total),
            since: Timestamp::ZERO,
            messages: 0,
        }))
    }

    /// Records the number of messages, and whether the client has just acknowledged one.
    pub(crate) fn set(&self, messages: usize, has_acknowledged: bool, now: Timestamp) {
        let mut state = self.0.lock();
        if has_acknowledged || state.messages == 0 {
            state.since = now;
        }
        state.messages = messages;
        state.share.set(cost(messages, 0));
    }

    /// Removes the messages of a connection that has ended from the node's total.
    pub(crate) fn clear(&self) {
        self.0.lock().share.set(0);
    }

    /// Returns since when the client has acknowledged nothing, and the bytes that count toward the
    /// node's total. Returns `None` if the client has too few messages to count.
    pub(crate) fn held(&self) -> Option<(Timestamp, usize)> {
        let state = self.0.lock();
        let bytes = state.share.counted();
        (bytes > 0).then_some((state.since, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledgement_renews_the_time_of_a_client_with_many_messages() {
        let total = BufferBudget::new(1 << 20);
        let (client, at) = (Unacknowledged::new(&total), Timestamp::from_millis);
        client.set(16, false, at(1));
        assert_eq!(client.held(), None);
        client.set(17, false, at(2));
        assert_eq!(client.held(), Some((at(1), total.used())));
        client.set(17, true, at(3));
        assert_eq!(client.held(), Some((at(3), total.used())));
        client.clear();
        assert_eq!((client.held(), total.used()), (None, 0));
    }
}
