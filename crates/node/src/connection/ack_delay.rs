//! Delays subscriber acknowledgements before they are proposed to the session's shard.
//!
//! A log entry per acknowledgement would double the cost of a message, and no client waits for it.
//! An acknowledgement is therefore batched with this node's next command, or proposed when its
//! delay expires. If the node fails first, the next node resends the message with DUP set, as the
//! standard allows. There is no delay when the client's window is half full or the connection is
//! about to close.

use std::time::Duration;

use raft_store::Acknowledgement;
use tokio::time::Instant;

/// Delay for acknowledgements that complete a delivery: PUBACK, PUBCOMP, and PUBREC with an error.
const FINAL_ACK_DELAY: Duration = Duration::from_millis(50);
/// Delay for PUBREC. It is shorter because the client, which has the message, is waiting for
/// PUBREL.
const PUBREC_DELAY: Duration = Duration::from_millis(5);

/// Tracks the delayed acknowledgements of one connection.
#[derive(Debug, Default)]
pub(super) struct AckDelay {
    /// Maximum number of messages in flight to the client.
    window: usize,
    /// Number of acknowledgements that may still be waiting.
    waiting: usize,
    /// When all of them will have been proposed.
    until: Option<Instant>,
}

impl AckDelay {
    pub(super) fn new(window: u16) -> Self {
        Self {
            window: usize::from(window),
            ..Self::default()
        }
    }

    /// Returns how long `acknowledgements` may be delayed, given that `owed` other messages are
    /// still unacknowledged.
    pub(super) fn delay_for(
        &mut self,
        acknowledgements: &[Acknowledgement],
        owed: usize,
        now: Instant,
    ) -> Duration {
        if self.until.is_none_or(|until| now >= until) {
            self.waiting = 0;
        }
        self.waiting += acknowledgements.len();
        if (owed + self.waiting) * 2 > self.window {
            self.waiting = 0;
            return Duration::ZERO;
        }
        let awaits_pubrel = |ack: &Acknowledgement| matches!(ack, Acknowledgement::Pubrec(_, code) if !code.is_error());
        let delay = match acknowledgements.iter().any(awaits_pubrel) {
            true => PUBREC_DELAY,
            false => FINAL_ACK_DELAY,
        };
        self.until = self.until.max(Some(now + delay));
        delay
    }
}

#[cfg(test)]
mod tests {
    use codec::{PacketId, ReasonCode};

    use super::*;

    #[test]
    fn an_acknowledgement_is_delayed_only_while_half_the_window_is_free() {
        let puback = [Acknowledgement::Puback(PacketId::MIN)];
        let pubrec = [Acknowledgement::Pubrec(PacketId::MIN, ReasonCode::Success)];
        let now = Instant::now();
        assert_eq!(AckDelay::new(1).delay_for(&puback, 0, now), Duration::ZERO);
        let mut ack_delay = AckDelay::new(4);
        assert_eq!(ack_delay.delay_for(&puback, 0, now), FINAL_ACK_DELAY);
        assert_eq!(ack_delay.delay_for(&pubrec, 0, now), PUBREC_DELAY);
        // Two are already waiting; a third would leave less than half of the window.
        assert_eq!(ack_delay.delay_for(&puback, 0, now), Duration::ZERO);
        assert_eq!(ack_delay.delay_for(&puback, 2, now), Duration::ZERO);
        assert_eq!(ack_delay.delay_for(&puback, 1, now), FINAL_ACK_DELAY);
        // By then the delayed acknowledgement has been proposed.
        let later = now + FINAL_ACK_DELAY;
        assert_eq!(ack_delay.delay_for(&puback, 1, later), FINAL_ACK_DELAY);
    }
}
