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
const LAST_STEP: Duration = Duration::from_millis(50);
/// Delay for PUBREC. It is shorter because the client, which has the message, is waiting for
/// PUBREL.
const MIDDLE_STEP: Duration = Duration::from_millis(5);

/// Tracks the delayed acknowledgements of one connection.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// Maximum number of messages in flight to the client.
    window: usize,
    /// Number of acknowledgements that may still be waiting.
    waiting: usize,
    /// When all of them will have been proposed.
    until: Option<Instant>,
}

impl Patience {
    pub(super) fn new(window: u16) -> Self {
        Self {
            window: usize::from(window),
            ..Self::default()
        }
    }

    /// Returns how long `acknowledgements` may be delayed, given that `owed` other messages are
    /// still unacknowledged.
    pub(super) fn of(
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
        let is_middle = |step: &Acknowledgement| matches!(step, Acknowledgement::Pubrec(_, reason_code) if !reason_code.is_error());
        let patience = match acknowledgements.iter().any(is_middle) {
            true => MIDDLE_STEP,
            false => LAST_STEP,
        };
        self.until = self.until.max(Some(now + patience));
        patience
    }
}

#[cfg(test)]
mod tests {
    use codec::{PacketId, ReasonCode};

    use super::*;

    #[test]
    fn an_acknowledgement_waits_only_while_the_client_has_room_for_more() {
        let puback = [Acknowledgement::Puback(PacketId::MIN)];
        let pubrec = [Acknowledgement::Pubrec(PacketId::MIN, ReasonCode::Success)];
        let now = Instant::now();
        assert_eq!(Patience::new(1).of(&puback, 0, now), Duration::ZERO);
        let mut patience = Patience::new(4);
        assert_eq!(patience.of(&puback, 0, now), LAST_STEP);
        assert_eq!(patience.of(&pubrec, 0, now), MIDDLE_STEP);
        // Two are already waiting; a third would leave less than half of the window.
        assert_eq!(patience.of(&puback, 0, now), Duration::ZERO);
        assert_eq!(patience.of(&puback, 2, now), Duration::ZERO);
        assert_eq!(patience.of(&puback, 1, now), LAST_STEP);
        // By then the delayed acknowledgement has been proposed.
        let later = now + LAST_STEP;
        assert_eq!(patience.of(&puback, 1, later), LAST_STEP);
    }
}
