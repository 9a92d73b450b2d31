//! A client that leaves by itself, without waiting for answers.
//!
//! Devices send CONNECT, PUBLISH and DISCONNECT in one go and close the connection (section 3.1.4).
//! So the end of input is not the end of the connection: what arrived whole is taken first, however
//! long the node makes it wait, and its acknowledgements are tried.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use codec::Qos;
use tokio::time::{Instant, timeout_at};

use super::Connection;
use crate::connection::drain::Leaving;
use crate::connection::end::End;

/// How long the acknowledgements of a client that has left are waited for: a slow subscriber holds
/// one up no longer.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(2);

/// The packet type DISCONNECT.
const DISCONNECT: u8 = 14;

impl Connection {
    /// Something went out, or what was written before was flushed.
    pub(super) fn has_written(&mut self, written: io::Result<usize>, reads: bool) {
        let Ok(bytes) = written else {
            // What it sent before it went may be unread.
            self.wire.is_deaf = true;
            return;
        };
        self.tally.bytes_sent(bytes);
        self.mailbox.traffic.sent(bytes);
        // A client that reads slowly is alive, although nothing is read from it.
        if !reads && bytes > 0 {
            self.last_packet = Instant::now();
        }
    }

    /// Something came, or the client has closed its side.
    pub(super) fn has_read(&mut self, read: io::Result<usize>) {
        let bytes = read.unwrap_or_else(|error| {
            // A TLS stream may end without a word and still be read by its client; a socket that is
            // reset is not.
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

    /// All that has come is taken, but for a packet that is not whole.
    pub(super) fn has_taken_all(&self) -> bool {
        self.parked.is_empty() && (self.wire.input.is_empty() || self.lacks_bytes)
    }

    /// The client has closed its side, and all that it sent before is taken.
    pub(super) fn end_of_input(&mut self) -> Option<End> {
        if !self.has_taken_all() {
            return None;
        }
        if self.wire.has_ended {
            return Some(End::ClientGone);
        }
        // Another connection of this client would not overtake anything any more.
        self.turn = None;
        None
    }

    /// Drops what nobody will read. True: packets have waited for that.
    pub(super) fn drop_unread(&mut self) -> bool {
        let has_room = self.has_room_for_output();
        // Who has left and does not read holds nothing up.
        self.wire.is_deaf |= self.wire.has_ended && !has_room;
        if self.wire.is_deaf {
            self.wire.output.clear();
            // Nothing may have been read for long: that is how its end is noticed.
            self.wire.look();
        }
        !has_room && self.wire.is_deaf
    }

    /// The client has left by itself and may still read: it gets the acknowledgements that come
    /// soon.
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

    /// The client does not wait for answers: it has closed its side, or its DISCONNECT is there
    /// already.
    pub(super) fn leaves_by_itself(&mut self) -> bool {
        self.wire.look() || says_goodbye(&self.wire.input)
    }

    /// A PUBLISH that the client will have to send again elsewhere: it has no acknowledgement, and
    /// gets none here. Who leaves by itself would not send it again.
    pub(super) fn is_left_to_others(&mut self, qos: Qos) -> bool {
        let is_leaving = matches!(self.leaving, Leaving::Finishing(_) | Leaving::Over);
        is_leaving && qos != Qos::AtMostOnce && !self.leaves_by_itself()
    }
}

/// A whole DISCONNECT is among these packets.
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
