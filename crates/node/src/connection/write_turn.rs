//! A connection's place in the queue of the write budget (`delivery/write_budget.rs`).
//!
//! A PUBLISH waits for its turn before the rest of it is read, so that TCP slows its client down. Other
//! clients wait behind a turn, so a connection keeps one only while its socket has more of the packet.

use std::sync::Arc;
use std::task::Waker;

use codec::Qos;

use crate::connection::Connection;
use crate::delivery::write_budget::Turn;

/// The most that a Topic Alias can add to the size of a packet.
const TOPIC_BYTES_MAX: usize = u16::MAX as usize;

/// How the packet at the start of the input stands in the queue.
#[derive(Debug, Default)]
pub(super) enum WriteTurn {
    #[default]
    None,
    /// The packet waits for its turn, or has it.
    Queued(Turn),
    /// The packet was still arriving at its turn. It needs another turn once it is complete.
    Uploading,
    /// The connection is closing. Its last messages have QoS 0, so their client would not resend them.
    Closing,
}

impl WriteTurn {
    pub(super) fn is_queued(&self) -> bool {
        matches!(self, Self::Queued(_))
    }

    /// Gives up the place, because the packet must wait for something else.
    pub(super) fn leave_queue(&mut self) {
        if self.is_queued() {
            *self = Self::None;
        }
    }

    /// Prepares for the next packet.
    pub(super) fn end_packet(&mut self) {
        match self {
            Self::Queued(_) | Self::Uploading => *self = Self::None,
            Self::None | Self::Closing => {}
        }
    }
}

impl Connection {
    /// Returns whether the next packet is a PUBLISH that waits for its turn, which wakes the connection.
    pub(super) fn awaits_write_turn(&mut self) -> bool {
        let needs_place = match self.gate.write_turn {
            WriteTurn::None => true,
            WriteTurn::Uploading => self.wire.peek().packet_bytes().is_some(),
            WriteTurn::Queued(_) | WriteTurn::Closing => false,
        };
        if needs_place
            && self.local.writes.is_congested()
            && let Some((bytes, qos)) = self.next_message_for_shards()
        {
            self.gate.write_turn = WriteTurn::Queued(self.local.writes.join(bytes, qos));
        }
        match &self.gate.write_turn {
            WriteTurn::Queued(turn) => !turn.is_due(&Waker::from(Arc::clone(&self.mailbox))),
            WriteTurn::None | WriteTurn::Uploading | WriteTurn::Closing => false,
        }
    }

    /// Returns the estimated size and the QoS of the next packet, if that is a PUBLISH that may reach a shard.
    fn next_message_for_shards(&self) -> Option<(usize, Qos)> {
        let next = self.wire.peek();
        let qos = next.publish_qos()?;
        // A plain QoS 0 message can be logged, or kept waiting, only behind a message for a shard.
        let follows_logged = self.routing.choice.has_logged();
        if qos == Qos::AtMostOnce && !next.is_retained_publish() && !follows_logged {
            return None;
        }
        let alias_bytes = self.wire.alias_bytes.min(TOPIC_BYTES_MAX);
        Some((next.remaining_length()? + alias_bytes, qos))
    }
}
