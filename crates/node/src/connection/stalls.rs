//! Measures for how long a connection has held memory without progress.
//!
//! Each kind of memory has its own kind of progress, so that a few bytes of an endless packet, or a
//! PINGREQ from a subscriber that acknowledges nothing, do not hide a stall.

use codec::Timestamp;

/// One wait that holds memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stall {
    since: Option<Timestamp>,
}

impl Stall {
    /// Records progress.
    pub(super) fn end(&mut self) {
        self.since = None;
    }

    /// Records whether the connection is waiting now.
    pub(super) fn update(&mut self, is_waiting: bool, now: Timestamp) {
        if is_waiting {
            self.since.get_or_insert(now);
        } else {
            self.end();
        }
    }
}

/// The waits of one connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionStalls {
    /// For the processing of input. Ends when a packet is processed.
    pub(super) input: Stall,
    /// For the chance to send a queued message. Ends when a message is sent.
    pub(super) queue: Stall,
    /// For space in the socket. Ends when the socket takes any bytes.
    pub(super) output: Stall,
    /// For the release of Topic Aliases that count toward the budget. No packet ends this wait.
    pub(super) aliases: Stall,
}

impl ConnectionStalls {
    /// Returns when the longest of the current waits started.
    pub(super) fn since(&self) -> Option<Timestamp> {
        let stalls = [self.input, self.queue, self.output, self.aliases];
        stalls.into_iter().filter_map(|stall| stall.since).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_of_one_kind_does_not_hide_a_stall_of_another() {
        let [first, second] = [1, 2].map(Timestamp::from_millis);
        let mut stalls = ConnectionStalls::default();
        stalls.queue.update(true, first);
        stalls.input.update(true, first);
        stalls.input.end();
        stalls.queue.update(true, second);
        stalls.input.update(true, second);
        assert_eq!(stalls.since(), Some(first));
        stalls.queue.update(false, second);
        assert_eq!(stalls.since(), Some(second));
        stalls.input.end();
        assert_eq!(stalls.since(), None);
    }
}
