//! Delays acknowledgements before they are proposed to the session's shard.
//!
//! A log entry per acknowledgement would double the cost of a message, and no client waits for it.
//! An acknowledgement is therefore batched with the node's next command, or proposed when its delay
//! expires. If the node fails first, the next node resends the message with DUP set, as the
//! standard allows. There is no delay when the client's window is half full.

use std::time::Duration;

use codec::Timestamp;

/// Delay for acknowledgements that complete a delivery: PUBACK, PUBCOMP, and PUBREC with an error.
const FINAL_ACK_DELAY: Duration = Duration::from_millis(50);
/// Delay for PUBREC. It is shorter because the client, which has the message, is waiting for
/// PUBREL.
const PUBREC_DELAY: Duration = Duration::from_millis(5);

/// The acknowledgements that were recorded since the last proposal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unproposed {
    pub(super) count: u32,
    /// Whether a PUBREL depends on one of them.
    pub(super) has_pubrec: bool,
}

/// The delayed acknowledgements of one connection.
#[derive(Debug, Default)]
pub(super) struct AckDelay {
    /// Number of acknowledgements that may still be waiting.
    waiting: usize,
    /// When all of them will have been proposed.
    until: Timestamp,
}

impl AckDelay {
    /// Returns how long acknowledgements may be delayed, given that `in_flight` other messages
    /// of `window` are still unacknowledged.
    pub(super) fn delay_for(
        &mut self,
        unproposed: Unproposed,
        in_flight: usize,
        window: u16,
        now: Timestamp,
    ) -> Duration {
        if now >= self.until {
            self.waiting = 0;
        }
        self.waiting += usize::try_from(unproposed.count).unwrap_or(0);
        if (in_flight + self.waiting) * 2 > usize::from(window) {
            self.waiting = 0;
            return Duration::ZERO;
        }
        let delay = if unproposed.has_pubrec {
            PUBREC_DELAY
        } else {
            FINAL_ACK_DELAY
        };
        self.until = self.until.max(now.plus(delay));
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_is_delayed_only_while_half_the_window_is_free() {
        let [puback, pubrec] = [false, true].map(|has_pubrec| Unproposed {
            count: 1,
            has_pubrec,
        });
        let now = Timestamp::from_millis(1);
        assert_eq!(
            AckDelay::default().delay_for(puback, 0, 1, now),
            Duration::ZERO
        );
        let mut ack_delay = AckDelay::default();
        assert_eq!(ack_delay.delay_for(puback, 0, 4, now), FINAL_ACK_DELAY);
        assert_eq!(ack_delay.delay_for(pubrec, 0, 4, now), PUBREC_DELAY);
        // Two are already waiting; a third would leave less than half of the window.
        assert_eq!(ack_delay.delay_for(puback, 0, 4, now), Duration::ZERO);
        assert_eq!(ack_delay.delay_for(puback, 2, 4, now), Duration::ZERO);
        assert_eq!(ack_delay.delay_for(puback, 1, 4, now), FINAL_ACK_DELAY);
        // By then the delayed acknowledgement has been proposed.
        let later = now.plus(FINAL_ACK_DELAY);
        assert_eq!(ack_delay.delay_for(puback, 1, 4, later), FINAL_ACK_DELAY);
    }
}
