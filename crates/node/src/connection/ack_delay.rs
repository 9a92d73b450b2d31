//! How long a subscriber's acknowledgement may wait before its shard is told.
//!
//! An entry of its own for each would double what a message costs, and nobody waits for it: it rides
//! with the next command of this node, or leaves when its time is up. Should the node die before, the
//! next one sends the message again, with DUP, as the standard has it. Nothing waits while the client
//! needs the room: its window is half full, or the connection is about to end.

use std::time::Duration;

use raft_store::Acknowledgement;
use tokio::time::Instant;

/// For what ends a message: PUBACK, PUBCOMP, and a PUBREC that refuses.
const LAST_STEP: Duration = Duration::from_millis(50);
/// For PUBREC: the client waits for PUBREL, but has the message.
const MIDDLE_STEP: Duration = Duration::from_millis(5);

/// What waits of one connection.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// How many messages may be in flight to the client.
    window: usize,
    /// Acknowledgements that may not have left.
    waiting: usize,
    /// When all of them have.
    until: Option<Instant>,
}

impl Patience {
    pub(super) fn new(window: u16) -> Self {
        Self {
            window: usize::from(window),
            ..Self::default()
        }
    }

    /// How long these may wait, while the client owes `owed` more.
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
        // Two wait already: a third leaves less than half of the window.
        assert_eq!(patience.of(&puback, 0, now), Duration::ZERO);
        assert_eq!(patience.of(&puback, 2, now), Duration::ZERO);
        assert_eq!(patience.of(&puback, 1, now), LAST_STEP);
        // By then it has left.
        let later = now + LAST_STEP;
        assert_eq!(patience.of(&puback, 1, later), LAST_STEP);
    }
}
