//! Measures for how long a connection has held memory without progress.
//!
//! Each kind of memory has its own kind of progress, so that a few bytes of an endless packet, or a
//! PINGREQ from a subscriber that acknowledges nothing, do not hide a stall.

use codec::Timestamp;

use crate::delivery::budget::EXEMPT_STEP;

/// Under memory pressure, a client's Topic Aliases may grow only up to this size, and larger ones count as
/// stalled input. The default number of aliases fits, unless their topics are unusually long.
pub(super) const ALIAS_BYTES_PRESSURE_MAX: usize = 16 * 1024;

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
    /// For the processing of input. Ends when a packet is processed, or the input grows by a step.
    pub(super) input: Stall,
    /// The size of the unprocessed input, in whole [`EXEMPT_STEP`]s.
    input_steps: usize,
    /// For the release of large aliases. Ends only when the client redefines them with shorter topics.
    aliases: Stall,
    /// For the chance to send a queued message. Ends when a message is sent.
    pub(super) queue: Stall,
    /// For space in the socket. Ends when the socket takes any bytes.
    pub(super) output: Stall,
}

impl ConnectionStalls {
    /// Records the size of the unprocessed input. A steady upload makes progress, even if its packet is long.
    pub(super) fn update_input(&mut self, bytes: usize, now: Timestamp) {
        let steps = bytes / EXEMPT_STEP;
        if steps > self.input_steps {
            self.input.end();
        }
        self.input_steps = steps;
        self.input.update(bytes > 0, now);
    }

    /// Records the size of the client's aliases.
    pub(super) fn update_aliases(&mut self, bytes: usize, now: Timestamp) {
        self.aliases.update(bytes > ALIAS_BYTES_PRESSURE_MAX, now);
    }

    /// Returns since when messages for the client have waited.
    pub(super) fn outgoing_since(&self) -> Option<Timestamp> {
        self.queue.since.into_iter().chain(self.output.since).min()
    }

    /// Returns since when input has waited, or the aliases have been large.
    pub(super) fn incoming_since(&self) -> Option<Timestamp> {
        self.input.since.into_iter().chain(self.aliases.since).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_step_of_further_input_ends_a_stall() {
        let [first, second, third] = [1, 2, 3].map(Timestamp::from_millis);
        let mut stalls = ConnectionStalls::default();
        stalls.update_input(EXEMPT_STEP, first);
        stalls.update_input(2 * EXEMPT_STEP - 1, second);
        assert_eq!(stalls.incoming_since(), Some(first));
        stalls.update_input(2 * EXEMPT_STEP, third);
        assert_eq!(stalls.incoming_since(), Some(third));
        stalls.update_input(0, third);
        assert_eq!(stalls.incoming_since(), None);
    }

    #[test]
    fn large_aliases_stall_an_active_client_until_it_shortens_them() {
        let [first, second] = [1, 2].map(Timestamp::from_millis);
        let mut stalls = ConnectionStalls::default();
        stalls.update_aliases(ALIAS_BYTES_PRESSURE_MAX + 1, first);
        stalls.update_input(0, second);
        stalls.update_aliases(ALIAS_BYTES_PRESSURE_MAX + 2, second);
        assert_eq!(stalls.incoming_since(), Some(first));
        stalls.update_aliases(ALIAS_BYTES_PRESSURE_MAX, second);
        assert_eq!(stalls.incoming_since(), None);
    }

    #[test]
    fn progress_of_one_kind_does_not_hide_a_stall_of_another() {
        let [first, second] = [1, 2].map(Timestamp::from_millis);
        let mut stalls = ConnectionStalls::default();
        stalls.queue.update(true, first);
        stalls.output.update(true, first);
        stalls.output.end();
        stalls.queue.update(true, second);
        stalls.output.update(true, second);
        assert_eq!(stalls.outgoing_since(), Some(first));
        assert_eq!(stalls.incoming_since(), None);
        stalls.queue.update(false, second);
        assert_eq!(stalls.outgoing_since(), Some(second));
        stalls.output.end();
        assert_eq!(stalls.outgoing_since(), None);
    }
}
