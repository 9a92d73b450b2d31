//! Inspects the fixed header of a buffered packet without decoding or consuming it.

use crate::PacketId;
use crate::packet::PacketType;
use crate::primitive::read_variable_byte_integer;
use crate::qos::Qos;

/// A view of the packet at the front of a read buffer, which may be empty or incomplete.
///
/// Use it to decide whether to decode the packet now. It does not validate the packet; only
/// [`Decoder::decode`](crate::Decoder::decode) does.
#[derive(Debug, Clone, Copy)]
pub struct Peek<'a>(&'a [u8]);

impl<'a> Peek<'a> {
    /// Creates a view of the first packet in `buffer`.
    #[must_use]
    pub const fn new(buffer: &'a [u8]) -> Self {
        Self(buffer)
    }

    /// Returns the packet type, or `None` if the buffer is empty or the type is reserved.
    #[must_use]
    pub fn packet_type(self) -> Option<PacketType> {
        PacketType::try_from(self.0.first()? >> 4).ok()
    }

    /// Returns the QoS of a PUBLISH, or `None` for other packets and for the invalid QoS 3.
    #[must_use]
    pub fn publish_qos(self) -> Option<Qos> {
        Qos::try_from((self.publish_flags()? >> 1) & 0b11).ok()
    }

    /// Returns whether the packet is a PUBLISH with the RETAIN flag set.
    #[must_use]
    pub fn is_retained_publish(self) -> bool {
        self.publish_flags().is_some_and(|flags| flags & 1 != 0)
    }

    /// Returns the Topic Name of a PUBLISH, which is not validated, or `None` if it has not arrived.
    #[must_use]
    pub fn publish_topic(self) -> Option<&'a [u8]> {
        Some(self.split_after_topic()?.0)
    }

    /// Returns the Packet Identifier of a PUBLISH, or `None` if it has none or has not arrived.
    #[must_use]
    pub fn publish_packet_id(self) -> Option<PacketId> {
        if self.publish_qos()? == Qos::AtMostOnce {
            return None;
        }
        let (_, rest) = self.split_after_topic()?;
        PacketId::new(u16::from_be_bytes(*rest.first_chunk()?))
    }

    fn split_after_topic(self) -> Option<(&'a [u8], &'a [u8])> {
        self.publish_flags()?;
        let rest = self.0.get(1..)?;
        let body = rest.get(read_variable_byte_integer(rest).ok()??.bytes..)?;
        let (length, rest) = body.split_first_chunk()?;
        rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
    }

    /// Returns a view of what follows this packet, or `None` if this packet is incomplete or its
    /// Remaining Length is malformed.
    #[must_use]
    pub fn following(self) -> Option<Self> {
        let rest = self.0.get(1..)?;
        let length = read_variable_byte_integer(rest).ok()??;
        let body_bytes = usize::try_from(length.value).ok()?;
        rest.get(length.bytes..)?.get(body_bytes..).map(Self)
    }

    /// Returns the size of the packet, or `None` if it is incomplete or its Remaining Length is
    /// malformed.
    #[must_use]
    pub fn packet_bytes(self) -> Option<usize> {
        self.0.len().checked_sub(self.following()?.0.len())
    }

    /// Returns the Remaining Length, or `None` if it is incomplete or malformed.
    #[must_use]
    pub fn remaining_length(self) -> Option<usize> {
        let length = read_variable_byte_integer(self.0.get(1..)?).ok()??;
        usize::try_from(length.value).ok()
    }

    fn publish_flags(self) -> Option<u8> {
        let first = self.0.first()?;
        (self.packet_type() == Some(PacketType::Publish)).then_some(first & 0x0F)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_gives_the_type_and_the_publish_flags() {
        use PacketType::{Disconnect, Pingreq, Publish, Pubrel};
        for (buffer, expected) in [
            (&[][..], (None, None, false)),
            (&[0x03], (None, None, false)),
            (&[0x30], (Some(Publish), Some(Qos::AtMostOnce), false)),
            (&[0x3B], (Some(Publish), Some(Qos::AtLeastOnce), true)),
            (&[0x34], (Some(Publish), Some(Qos::ExactlyOnce), false)),
            (&[0x36], (Some(Publish), None, false)),
            (&[0x63], (Some(Pubrel), None, false)),
            (&[0xC0, 0x00], (Some(Pingreq), None, false)),
            (&[0xE0], (Some(Disconnect), None, false)),
        ] {
            let peek = Peek::new(buffer);
            let (qos, retain) = (peek.publish_qos(), peek.is_retained_publish());
            assert_eq!((peek.packet_type(), qos, retain), expected, "{buffer:02X?}");
        }
    }

    #[test]
    fn the_topic_of_a_publish_is_known_once_it_has_arrived() {
        let publish = [0x30, 0x80, 0x01, 0, 2, b'a', b'b', b'c'];
        for length in 0..=publish.len() {
            let expected = (length >= 7).then_some(&b"ab"[..]);
            assert_eq!(Peek::new(&publish[..length]).publish_topic(), expected);
        }
        assert_eq!(Peek::new(&[0x82, 3, 0, 1, b'a']).publish_topic(), None);
    }

    #[test]
    fn the_remaining_length_is_known_before_the_rest_arrives() {
        let header = [0x30, 0x80, 0x01];
        let lengths = [0, 1, 2, 3].map(|end| Peek::new(&header[..end]).remaining_length());
        assert_eq!(lengths, [None, None, None, Some(128)]);
    }

    #[test]
    fn only_a_complete_packet_can_be_skipped() {
        let long = [&[0x30, 0x80, 0x01][..], &[0; 128], &[0xE0]].concat();
        for (buffer, expected) in [
            (&[][..], None),
            (&[0xC0], None),
            (&[0x30, 0x80], None),
            (&[0x30, 0x02, 0x00], None),
            (&[0x30, 0xFF, 0xFF, 0xFF, 0xFF, 0x00], None),
            (&[0xC0, 0x00], Some(&[][..])),
            (&long, Some(&[0xE0][..])),
        ] {
            let rest = Peek::new(buffer).following().map(|peek| peek.0);
            assert_eq!(rest, expected, "{buffer:02X?}");
        }
    }
}
