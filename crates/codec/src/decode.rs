//! Decodes bytes into packets, incrementally.

use bytes::{Buf, BytesMut};

use crate::error::DecodeError;
use crate::packet::{
    Ack, Auth, Connack, Connect, Disconnect, Packet, PacketType, ProtocolVersion, Publish, Sender,
    Suback, Subscribe, Unsuback, Unsubscribe,
};
use crate::primitive::{Reader, read_variable_byte_integer};

/// The limits of a decoder. Checked before anything is allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a packet in bytes, including the fixed header. Defaults to 1 MiB, the
    /// default in CONNACK, which bounds the memory that one client can use.
    pub packet_bytes_max: usize,
    /// Maximum number of User Properties, and of Subscription Identifiers, per packet. Defaults to
    /// 1,024, because each takes 64 bytes of memory but only 5 on the wire.
    pub user_properties_max: usize,
    /// Maximum number of Topic Filters per SUBSCRIBE or UNSUBSCRIBE. Defaults to 4,096, because
    /// each takes 40 bytes of memory and a route, but only 4 on the wire.
    pub topic_filters_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            packet_bytes_max: 1 << 20,
            user_properties_max: 1_024,
            topic_filters_max: 4_096,
        }
    }
}

/// The QoS in the first byte.
const QOS: u8 = 0b0110;

/// The context in which a packet is validated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) version: ProtocolVersion,
    pub(crate) sender: Sender,
    pub(crate) limits: Limits,
}

/// Decodes the packets that one side of a connection sends.
///
/// After an error, close the connection and use the decoder only for its
/// [`version`](Self::version), which determines the form of the response. The one exception is
/// [`take_oversized_publish`](Self::take_oversized_publish).
#[derive(Debug, Clone)]
pub struct Decoder {
    sender: Sender,
    version: Option<ProtocolVersion>,
    is_bridge: bool,
    oversized: Option<Box<Publish>>,
    limits: Limits,
}

/// The first bytes of a packet.
#[derive(Debug, Clone, Copy)]
struct FixedHeader {
    packet: PacketType,
    flags: u8,
    bytes: usize,
    packet_bytes: usize,
    is_minimal: bool,
}

impl Decoder {
    /// Creates a server's decoder. The first packet must be CONNECT [MQTT-3.1.0-1], which
    /// determines the version.
    #[must_use]
    pub const fn from_client(limits: Limits) -> Self {
        Self {
            sender: Sender::Client,
            version: None,
            is_bridge: false,
            oversized: None,
            limits,
        }
    }

    /// Creates a server's decoder for a connection whose CONNECT has already been decoded.
    #[must_use]
    pub const fn from_connected_client(version: ProtocolVersion, limits: Limits) -> Self {
        Self {
            sender: Sender::Client,
            version: Some(version),
            is_bridge: false,
            oversized: None,
            limits,
        }
    }

    /// Creates the decoder of a client that sent a CONNECT of `version`.
    #[must_use]
    pub const fn from_server(version: ProtocolVersion, limits: Limits) -> Self {
        Self {
            sender: Sender::Server,
            version: Some(version),
            is_bridge: false,
            oversized: None,
            limits,
        }
    }

    /// Returns the protocol version. It is known as soon as a supported protocol level has been
    /// read, even if the rest of that CONNECT is malformed.
    #[must_use]
    pub const fn version(&self) -> Option<ProtocolVersion> {
        self.version
    }

    /// Returns whether the client identified itself as a bridge by setting the highest bit of the
    /// protocol level. This is not standard; Mosquitto's bridges do it in MQTT 3.1 and 3.1.1.
    #[must_use]
    pub const fn is_bridge(&self) -> bool {
        self.is_bridge
    }

    /// Returns the PUBLISH that caused the last error, if its only fault is that it has more User
    /// Properties than [`Limits`] allow. The excess ones are removed, so it must not be forwarded.
    /// A server that rejects it in its acknowledgement may keep using this decoder.
    pub fn take_oversized_publish(&mut self) -> Option<Publish> {
        self.oversized.take().map(|publish| *publish)
    }

    /// Decodes and removes the first packet in `buffer`, and leaves the bytes that follow it.
    ///
    /// `Ok(None)` means that the packet is incomplete and nothing was consumed: read more and call
    /// again. Strings and payload of the packet share the memory of `buffer`. Allocates only the
    /// lists of User Properties, filters and codes. Packet type, flags and size are validated as
    /// soon as their bytes are available, before the body arrives.
    ///
    /// # Errors
    /// The rule that the packet violates. The connection must be closed [MQTT-4.13.1-1].
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Packet>, DecodeError> {
        let Some(header) = self.fixed_header(buffer)? else {
            return Ok(None);
        };
        if buffer.len() < header.packet_bytes {
            return Ok(None);
        }
        let mut body = buffer.split_to(header.packet_bytes).freeze();
        body.advance(header.bytes);
        self.packet(header, Reader::new(body)).map(Some)
    }

    fn fixed_header(&self, buffer: &[u8]) -> Result<Option<FixedHeader>, DecodeError> {
        let Some((&first, rest)) = buffer.split_first() else {
            return Ok(None);
        };
        let packet = PacketType::try_from(first >> 4)?;
        let flags = first & 0x0F;
        self.check_packet_type(packet)?;
        self.check_flags(packet, flags)?;
        let Some(remaining_length) = read_variable_byte_integer(rest)? else {
            return Ok(None);
        };
        if !remaining_length.is_minimal && self.version == Some(ProtocolVersion::V5) {
            return Err(DecodeError::VariableByteIntegerNotMinimal);
        }
        let bytes = 1 + remaining_length.bytes;
        let body_bytes = usize::try_from(remaining_length.value).unwrap_or(usize::MAX);
        let packet_bytes = body_bytes.saturating_add(bytes);
        if packet_bytes > self.limits.packet_bytes_max {
            return Err(DecodeError::PacketTooLarge {
                bytes: packet_bytes,
                bytes_max: self.limits.packet_bytes_max,
            });
        }
        // Last, and only within the packet, so that the error does not depend on how much has arrived.
        let body = buffer.get(bytes..packet_bytes.min(buffer.len()));
        if packet == PacketType::Connect
            && flags != 0
            && !Connect::may_be_v31(body.unwrap_or_default())
        {
            return Err(DecodeError::FlagsInvalid { packet, flags });
        }
        Ok(Some(FixedHeader {
            packet,
            flags,
            bytes,
            packet_bytes,
            is_minimal: remaining_length.is_minimal,
        }))
    }

    /// Checks that the packet type is valid for the sender, the version and the connection state.
    fn check_packet_type(&self, packet: PacketType) -> Result<(), DecodeError> {
        let Some(version) = self.version else {
            return match packet == PacketType::Connect {
                true => Ok(()),
                false => Err(DecodeError::NotConnect { packet }),
            };
        };
        if packet == PacketType::Auth && version < ProtocolVersion::V5 {
            let packet_type = packet.as_u8();
            return Err(DecodeError::PacketTypeReserved { packet_type });
        }
        if !packet.is_sent_by(self.sender) {
            return Err(DecodeError::WrongSender { packet });
        }
        if packet == PacketType::Connect {
            return Err(DecodeError::SecondConnect);
        }
        Ok(())
    }

    /// MQTT 3.1 has no reserved bits: it declares the flags that a packet type does not need "not
    /// used", and sets DUP on retransmitted PUBREL, SUBSCRIBE and UNSUBSCRIBE packets.
    fn check_flags(&self, packet: PacketType, flags: u8) -> Result<(), DecodeError> {
        let is_v31 = self.version == Some(ProtocolVersion::V31);
        if packet == PacketType::Publish {
            return Publish::check_flags(flags, is_v31);
        }
        // The version of a CONNECT is not known yet: `fixed_header` checks the bytes that follow.
        let judged = match (packet == PacketType::Connect, is_v31, packet.flags()) {
            (true, _, _) | (_, true, 0) => 0,
            (false, true, _) => QOS,
            (false, false, _) => 0b1111,
        };
        if flags & judged == packet.flags() & judged {
            return Ok(());
        }
        Err(DecodeError::FlagsInvalid { packet, flags })
    }

    fn packet(&mut self, header: FixedHeader, mut body: Reader) -> Result<Packet, DecodeError> {
        let packet = header.packet;
        let version = match (packet, self.version) {
            (PacketType::Connect, _) => {
                let (version, is_bridge) = Connect::decode_version(&mut body)?;
                self.is_bridge = is_bridge;
                version
            }
            (_, Some(version)) => version,
            (_, None) => return Err(DecodeError::NotConnect { packet }),
        };
        self.version = Some(version);
        if !header.is_minimal && version == ProtocolVersion::V5 {
            return Err(DecodeError::VariableByteIntegerNotMinimal);
        }
        let rules = Rules {
            version,
            sender: self.sender,
            limits: self.limits,
        };
        let (packet, body, has_left_out) = decode_body(header, body, &rules)?;
        if let (true, Packet::Publish(publish)) = (has_left_out, &packet) {
            self.oversized = Some(Box::new(publish.clone()));
            return Err(DecodeError::TooMany {
                what: "user properties",
                max: self.limits.user_properties_max,
            });
        }
        if !body.is_empty() {
            return Err(DecodeError::TrailingBytes {
                packet: header.packet,
            });
        }
        Ok(packet)
    }
}

/// Returns the packet, the unread rest of its body, and whether it is a PUBLISH with too many User
/// Properties.
fn decode_body(
    header: FixedHeader,
    mut body: Reader,
    rules: &Rules,
) -> Result<(Packet, Reader, bool), DecodeError> {
    let reader = &mut body;
    let mut has_left_out = false;
    let packet = match header.packet {
        PacketType::Connect => Packet::Connect(Box::new(Connect::decode(reader, rules)?)),
        PacketType::Connack => Packet::Connack(Box::new(Connack::decode(reader, rules)?)),
        PacketType::Publish => {
            let (publish, is_cut) = Publish::decode(header.flags, reader, rules)?;
            has_left_out = is_cut;
            Packet::Publish(publish)
        }
        PacketType::Puback => Packet::Puback(Ack::decode(header.packet, reader, rules)?),
        PacketType::Pubrec => Packet::Pubrec(Ack::decode(header.packet, reader, rules)?),
        PacketType::Pubrel => Packet::Pubrel(Ack::decode(header.packet, reader, rules)?),
        PacketType::Pubcomp => Packet::Pubcomp(Ack::decode(header.packet, reader, rules)?),
        PacketType::Subscribe => Packet::Subscribe(Subscribe::decode(reader, rules)?),
        PacketType::Suback => Packet::Suback(Suback::decode(reader, rules)?),
        PacketType::Unsubscribe => Packet::Unsubscribe(Unsubscribe::decode(reader, rules)?),
        PacketType::Unsuback => Packet::Unsuback(Unsuback::decode(reader, rules)?),
        PacketType::Pingreq => Packet::Pingreq,
        PacketType::Pingresp => Packet::Pingresp,
        PacketType::Disconnect => Packet::Disconnect(Disconnect::decode(reader, rules)?),
        PacketType::Auth => Packet::Auth(Auth::decode(reader, rules)?),
    };
    Ok((packet, body, has_left_out))
}
