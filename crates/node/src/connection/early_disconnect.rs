//! Handles a client that disconnects without waiting for responses.
//!
//! Some devices send CONNECT, PUBLISH and DISCONNECT back to back and close the socket
//! (section 3.1.4). End of input therefore does not end the connection: all complete packets are
//! processed first, however long that takes, and the broker tries to acknowledge them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use codec::Qos;
use tokio::time::{Instant, timeout_at};

use super::Connection;
use crate::connection::drain::Leaving;
use crate::connection::end::End;

/// How long to wait for pending acknowledgements after the client has disconnected. This bounds the
/// delay that a slow subscriber can cause.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(2);

/// The packet type DISCONNECT.
const DISCONNECT: u8 = 14;

impl Connection {
    /// Handles the result of a write or flush.
    pub(super) fn has_written(&mut self, written: io::Result<usize>, reads: bool) {
        let Ok(bytes) = written else {
            // Keep the connection: input sent before the failure may still be unread.
            self.wire.is_deaf = true;
            return;
        };
        self.tally.bytes_sent(bytes);
        self.mailbox.traffic.sent(bytes);
        // A client that reads slowly is alive, even though the node is not reading from it.
        if !reads && bytes > 0 {
            self.last_packet = Instant::now();
        }
    }

    /// Handles the result of a read: new bytes, or end of input.
    pub(super) fn has_read(&mut self, read: io::Result<usize>) {
        let bytes = read.unwrap_or_else(|error| {
            // After a TLS stream ends without close_notify, the client may still be reading. After
            // a reset it is not.
            self.wire.is_deaf |= error.kind() != io::ErrorKind::UnexpectedEof;
            0
        });
        if bytes == 0 {
            self.wire.has_ended = true;
            return;
        }
        self.last_bytes = Instant::now();
        self.spend_bytes(bytes);
        self.tally.bytes_received(bytes);
        self.mailbox.traffic.received(bytes);
    }

    /// Returns whether all input has been processed, except for an incomplete packet.
    pub(super) fn has_taken_all(&self) -> bool {
        self.parked.is_empty() && (self.wire.input.is_empty() || self.lacks_bytes)
    }

    /// Ends the connection once the client has closed its side and all its input is processed.
    pub(super) fn end_of_input(&mut self) -> Option<End> {
        if !self.has_taken_all() {
            return None;
        }
        if self.wire.has_ended {
            return Some(End::ClientGone);
        }
        // A newer connection of this client can no longer overtake any input.
        self.turn = None;
        None
    }

    /// Discards output that the client will never read. Returns `true` if this unblocked input.
    pub(super) fn drop_unread(&mut self) -> bool {
        let has_room = self.has_room_for_output();
        // A client that has closed its side and stopped reading must not block its own input.
        self.wire.is_deaf |= self.wire.has_ended && !has_room;
        if self.wire.is_deaf {
            self.wire.output.clear();
            // Reading may have been paused for a long time, so poll for end of input.
            self.wire.look();
        }
        !has_room && self.wire.is_deaf
    }

    /// Sends acknowledgements that become ready shortly after the client has disconnected, in case
    /// it is still reading.
    pub(super) async fn acknowledge_the_rest(&mut self, end: &End) {
        match end {
            End::ClientGone | End::Disconnected { .. } => {}
            End::Closed { .. } | End::Expelled(..) | End::IncarnationOver => return,
        }
        let local = Arc::clone(&self.local);
        let until = Instant::now() + ACKNOWLEDGED_WITHIN;
        while self.broker.lease.is_held() && !self.wire.is_deaf {
            self.acknowledge_publishes();
            if self.publishes.is_empty() && self.subscriptions.is_empty() {
                return;
            }
            let arrived = timeout_at(until, self.mailbox.arrived());
            let arrived = local.ended.run_until_cancelled(arrived).await;
            let may_go_on = matches!(arrived, Some(Ok(()))) && self.broker.lease.is_held();
            if !may_go_on || self.take_answers().is_err() {
                return;
            }
        }
    }

    /// Returns whether the client is disconnecting without waiting for responses: it has closed its
    /// side, or its DISCONNECT is already buffered.
    pub(super) fn leaves_by_itself(&mut self) -> bool {
        self.wire.look() || says_goodbye(&self.wire.input)
    }

    /// Returns whether to ignore a PUBLISH during a drain, so that the client resends it to another
    /// node. A client that is already disconnecting would not resend it.
    pub(super) fn is_left_to_others(&mut self, qos: Qos) -> bool {
        let is_leaving = matches!(self.leaving, Leaving::Finishing(_) | Leaving::Over);
        is_leaving && qos != Qos::AtMostOnce && !self.leaves_by_itself()
    }
}

/// Returns whether `input` contains a complete DISCONNECT packet.
fn says_goodbye(mut input: &[u8]) -> bool {
    while let Some((first, rest)) = input.split_first() {
        let Some((length, rest)) = remaining_length(rest) else {
            return false;
        };
        let Some(next) = rest.get(length..) else {
            return false;
        };
        if first >> 4 == DISCONNECT {
            return true;
        }
        input = next;
    }
    false
}

/// The Remaining Length, and what follows it; `None`: it is not whole, or none.
fn remaining_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut length = 0;
    for (place, byte) in bytes.iter().enumerate().take(4) {
        length |= usize::from(byte & 0x7F) << (7 * place);
        if byte & 0x80 == 0 {
            return Some((length, bytes.get(place.saturating_add(1)..)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disconnect_is_found_behind_other_packets_and_not_within_them() {
        let long = [&[0x30, 0x80, 0x01][..], &[0xE0; 128]].concat();
        for (input, expected) in [
            (&[][..], false),
            (&[0xE0], false),
            (&[0xE0, 0x00], true),
            (&[0xE0, 0x02, 0x00], false),
            (&[0xC0, 0x00, 0xE0, 0x00], true),
            (&[0x30, 0x03, 0xE0, 0x00, 0x00, 0xE0, 0x00], true),
            (&[0x30, 0x03, 0xE0, 0x00], false),
            (&[0x30, 0xFF, 0xFF, 0xFF, 0xFF, 0x00], false),
            (&long, false),
            (&[&long[..], &[0xE0, 0x00]].concat(), true),
        ] {
            assert_eq!(says_goodbye(input), expected, "{input:02X?}");
        }
    }
}
