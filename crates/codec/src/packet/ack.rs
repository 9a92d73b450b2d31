//! PUBACK, PUBREC, PUBREL and PUBCOMP, which share one layout (sections 3.4 to 3.7).

use crate::decode::Rules;
use crate::error::{DecodeError, EncodeError};
use crate::packet::{PacketType, ProtocolVersion, Sender};
use crate::packet_id::PacketId;
use crate::primitive::{Reader, Utf8, Writer};
use crate::property::{Location, Properties, PropertyId};
use crate::reason_code::ReasonCode;

/// The response to a PUBLISH or to another acknowledgement.
///
/// Before MQTT 5.0, only the Packet Identifier is encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    /// The identifier of the PUBLISH that started the exchange.
    pub packet_id: PacketId,
    /// Success, or why the exchange failed.
    pub reason_code: ReasonCode,
    /// Reason String: human-readable, and not meant to be parsed.
    pub reason_string: Option<Utf8>,
    /// User Properties.
    pub user_properties: Vec<(Utf8, Utf8)>,
}

impl Ack {
    /// Creates a successful acknowledgement without properties.
    #[must_use]
    pub const fn success(packet_id: PacketId) -> Self {
        Self::new(packet_id, ReasonCode::Success)
    }

    /// Creates an acknowledgement with `reason_code` and no properties.
    #[must_use]
    pub const fn new(packet_id: PacketId, reason_code: ReasonCode) -> Self {
        Self {
            packet_id,
            reason_code,
            reason_string: None,
            user_properties: Vec::new(),
        }
    }
}

impl Ack {
    pub(crate) fn decode(
        packet: PacketType,
        reader: &mut Reader,
        rules: &Rules,
    ) -> Result<Self, DecodeError> {
        let mut ack = Self::success(PacketId::decode(packet, reader)?);
        if rules.version < ProtocolVersion::V5 || reader.is_empty() {
            return Ok(ack);
        }
        ack.reason_code = ReasonCode::decode(reader.u8()?, packet, rules.sender)?;
        if reader.is_empty() {
            return Ok(ack);
        }
        let properties = Properties::decode(reader, Location::Packet(packet), &rules.limits)?;
        ack.reason_string = properties.reason_string;
        ack.user_properties = properties.message.user_properties;
        Ok(ack)
    }

    /// Uses the short forms of section 3.4.2.1 where they are equivalent.
    pub(crate) fn write(
        &self,
        packet: PacketType,
        version: ProtocolVersion,
        writer: &mut Writer<'_>,
    ) {
        writer.u16(self.packet_id.get());
        let has_properties = self.reason_string.is_some() || !self.user_properties.is_empty();
        let is_plain = self.reason_code == ReasonCode::Success && !has_properties;
        if version < ProtocolVersion::V5 || is_plain {
            return;
        }
        writer.reason_code(packet, self.reason_code);
        if has_properties {
            writer.reason_properties(self.reason_string.as_ref(), &self.user_properties);
        }
    }
}

/// Fields common to the acknowledgements of MQTT 5.0.
impl Writer<'_> {
    /// Writes a Reason Code, and fails if `packet` does not allow it.
    pub(crate) fn reason_code(&mut self, packet: PacketType, code: ReasonCode) {
        if !code.is_allowed_in(packet, Sender::Server)
            && !code.is_allowed_in(packet, Sender::Client)
        {
            self.refuse(EncodeError::ReasonCodeInvalid { packet, code });
        }
        self.u8(code.as_u8());
    }

    /// Writes the Property Length, Reason String and User Properties.
    pub(crate) fn reason_properties(
        &mut self,
        reason_string: Option<&Utf8>,
        user_properties: &[(Utf8, Utf8)],
    ) {
        self.properties(|writer| {
            writer.property_utf8(PropertyId::ReasonString, reason_string);
            writer.user_properties(user_properties);
        });
    }
}
