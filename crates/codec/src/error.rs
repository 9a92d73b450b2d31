//! Decoding and encoding errors, each with its rule and Reason Code.

mod rule;

use crate::packet::{PacketType, ProtocolVersion};
use crate::property::PropertyId;
use crate::reason_code::ReasonCode;

/// Why a packet, topic or string is invalid.
///
/// Each of these errors closes the connection [MQTT-4.13.1-1] [MQTT-4.8.0-1 of 3.1.1]. The response
/// depends on the peer's version: [`reason_code`](Self::reason_code) for 5.0, and
/// [`connack_return_code`](Self::connack_return_code) for 3.1 and 3.1.1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The packet is too large. Detected from the fixed header, before the body arrives.
    #[error("packet of {bytes} bytes is larger than the maximum of {bytes_max}")]
    PacketTooLarge {
        /// Size of the whole packet.
        bytes: usize,
        /// The limit that it exceeds.
        bytes_max: usize,
    },
    /// A Variable Byte Integer continues past its fourth byte.
    #[error("variable byte integer has more than four bytes")]
    VariableByteIntegerTooLong,
    /// A Variable Byte Integer is longer than necessary. Only MQTT 5.0 forbids this.
    #[error("variable byte integer uses more bytes than its value needs")]
    VariableByteIntegerNotMinimal,
    /// Packet type 0, or 15 before MQTT 5.0.
    #[error("packet type {packet_type} is reserved")]
    PacketTypeReserved {
        /// The four bits of the packet type.
        packet_type: u8,
    },
    /// The reserved bits of the first byte do not have their required value.
    #[error("fixed header flags of {packet} are {flags:#06b}")]
    FlagsInvalid {
        /// Packet type whose flags are invalid.
        packet: PacketType,
        /// The four flag bits that were received.
        flags: u8,
    },
    /// QoS 3, which does not exist: both QoS bits are set.
    #[error("QoS 3 does not exist")]
    QosInvalid,
    /// DUP is set at QoS 0, which is never retransmitted.
    #[error("DUP is set on a QoS 0 PUBLISH")]
    DupWithQos0,
    /// The first packet is not CONNECT.
    #[error("first packet is {packet}, not CONNECT")]
    NotConnect {
        /// Packet type that arrived in place of CONNECT.
        packet: PacketType,
    },
    /// A second CONNECT on the same connection.
    #[error("second CONNECT on one connection")]
    SecondConnect,
    /// A packet that only the other side may send.
    #[error("{packet} is not allowed in this direction")]
    WrongSender {
        /// Packet type that this side may not send.
        packet: PacketType,
    },
    /// The protocol name is neither MQTT nor MQIsdp.
    #[error("protocol name is not MQTT")]
    ProtocolNameInvalid,
    /// The protocol level is not 3, 4 or 5, or does not match the protocol name.
    #[error("protocol level {level} is not supported")]
    UnsupportedProtocolVersion {
        /// The requested protocol level.
        level: u8,
    },
    /// Bit 0 of the connect flags is set.
    #[error("reserved connect flag is set")]
    ConnectFlagReserved,
    /// Will QoS 3, which does not exist.
    #[error("Will QoS 3 does not exist")]
    WillQosInvalid,
    /// Will QoS without Will Flag.
    #[error("Will QoS without Will Flag")]
    WillQosWithoutWill,
    /// Will Retain without Will Flag.
    #[error("Will Retain without Will Flag")]
    WillRetainWithoutWill,
    /// Will Flag without Will Topic.
    #[error("Will Flag without Will")]
    WillMissing,
    /// Password Flag without User Name Flag, which only MQTT 5.0 allows.
    #[error("Password Flag without User Name Flag")]
    PasswordWithoutUserName,
    /// The payload of CONNECT has no ClientID.
    #[error("client identifier is missing")]
    ClientIdMissing,
    /// User Name Flag without User Name.
    #[error("User Name Flag without User Name")]
    UserNameMissing,
    /// Password Flag without Password.
    #[error("Password Flag without Password")]
    PasswordMissing,
    /// A zero-length Client Identifier where one is required.
    #[error("client identifier is empty")]
    ClientIdEmpty,
    /// A field extends beyond the end of the packet.
    #[error("packet ends inside a field")]
    Truncated,
    /// Bytes after the last field.
    #[error("{packet} has bytes after its last field")]
    TrailingBytes {
        /// Packet type that has bytes left over.
        packet: PacketType,
    },
    /// Ill-formed UTF-8, surrogates included.
    #[error("string is not UTF-8 after byte {valid_up_to}")]
    StringNotUtf8 {
        /// Length of the well-formed prefix.
        valid_up_to: usize,
    },
    /// U+0000 in a string, which MQTT forbids.
    #[error("string contains U+0000")]
    StringContainsNull,
    /// A string is too long. Occurs only for strings that were not read from a packet.
    #[error("string of {bytes} bytes is longer than 65,535")]
    StringTooLong {
        /// Length of the string in bytes.
        bytes: usize,
    },
    /// Packet Identifier 0, which MQTT forbids.
    #[error("packet identifier of {packet} is 0")]
    PacketIdZero {
        /// Packet type that has the identifier 0.
        packet: PacketType,
    },
    /// No property has this identifier.
    #[error("property {id:#04x} does not exist")]
    PropertyUnknown {
        /// The property's identifier, as it was received.
        id: u32,
    },
    /// A property that this packet cannot have.
    #[error("{packet} cannot have property {property:?}")]
    PropertyNotAllowed {
        /// The property that is not allowed.
        property: PropertyId,
        /// Packet type, or "Will".
        packet: &'static str,
    },
    /// A property that may appear only once is repeated.
    #[error("property {property:?} is repeated")]
    PropertyRepeated {
        /// The property that is repeated.
        property: PropertyId,
    },
    /// A value outside the range of the property.
    #[error("property {property:?} has an illegal value")]
    PropertyValueInvalid {
        /// The property whose value is invalid.
        property: PropertyId,
    },
    /// A property, or the list of properties, extends beyond its declared length.
    #[error("property length is invalid")]
    PropertyLengthInvalid,
    /// Topic Alias 0, which MQTT forbids.
    #[error("topic alias is 0")]
    TopicAliasZero,
    /// Only a server adds Subscription Identifiers to a PUBLISH.
    #[error("PUBLISH from a client has a subscription identifier")]
    SubscriptionIdentifierFromClient,
    /// Only a client may set a Session Expiry Interval in DISCONNECT.
    #[error("DISCONNECT from a server has a session expiry interval")]
    SessionExpiryFromServer,
    /// Authentication Data without an Authentication Method.
    #[error("authentication data without authentication method")]
    AuthenticationMethodMissing,
    /// Zero-length Topic Name, which MQTT forbids.
    #[error("topic name is empty")]
    TopicNameEmpty,
    /// Zero-length Topic Name in a PUBLISH without Topic Alias.
    #[error("PUBLISH has neither topic name nor topic alias")]
    TopicMissing,
    /// `+` or `#` in a Topic Name.
    #[error("topic name contains a wildcard")]
    TopicNameWildcard,
    /// `+` or `#` in a Response Topic.
    #[error("response topic contains a wildcard")]
    ResponseTopicWildcard,
    /// Zero-length Topic Filter, which MQTT forbids.
    #[error("topic filter is empty")]
    TopicFilterEmpty,
    /// `#` that is not a whole level or not the last.
    #[error("# must be the entire last level of a topic filter")]
    MultiLevelWildcardMisplaced,
    /// `+` that is not a whole level.
    #[error("+ must be an entire level of a topic filter")]
    SingleLevelWildcardMisplaced,
    /// `$share//…`: the ShareName is empty.
    #[error("share name is empty")]
    ShareNameEmpty,
    /// Wildcard in the ShareName.
    #[error("share name contains a wildcard")]
    ShareNameInvalid,
    /// `$share/name` or `$share/name/`: no Topic Filter follows the ShareName.
    #[error("shared subscription has no topic filter")]
    ShareFilterMissing,
    /// SUBSCRIBE without any Topic Filter.
    #[error("SUBSCRIBE has no topic filter")]
    SubscribeEmpty,
    /// UNSUBSCRIBE without any Topic Filter.
    #[error("UNSUBSCRIBE has no topic filter")]
    UnsubscribeEmpty,
    /// SUBACK or, in 5.0, UNSUBACK without codes.
    #[error("{packet} has no reason code")]
    ReasonCodesMissing {
        /// Packet type that has no Reason Codes.
        packet: PacketType,
    },
    /// A reserved bit of the Subscription Options is set.
    #[error("reserved subscription option is set")]
    SubscriptionOptionsReserved,
    /// Requested QoS 3, which does not exist.
    #[error("requested QoS 3 does not exist")]
    RequestedQosInvalid,
    /// Retain Handling 3, which does not exist.
    #[error("retain handling 3 does not exist")]
    RetainHandlingInvalid,
    /// No Local on a shared subscription.
    #[error("No Local on a shared subscription")]
    NoLocalOnShared,
    /// A Reason Code that this packet, or its sender, cannot use.
    #[error("{packet} cannot have reason code {code:#04x}")]
    ReasonCodeInvalid {
        /// Packet type that cannot have the code.
        packet: PacketType,
        /// The Reason Code, as it was received.
        code: u8,
    },
    /// A reserved bit of the Connect Acknowledge Flags is set.
    #[error("reserved connect acknowledge flag is set")]
    ConnackFlagsReserved,
    /// Session Present is set although the connection is rejected.
    #[error("Session Present is set in a CONNACK that refuses the connection")]
    SessionPresentOnRefusal,
    /// A repeated field exceeds a limit of this implementation; see [`Limits`](crate::Limits).
    #[error("packet has more than {max} {what}")]
    TooMany {
        /// "user properties" or "topic filters".
        what: &'static str,
        /// The maximum number.
        max: usize,
    },
}

impl DecodeError {
    /// Returns the Reason Code for an MQTT 5.0 peer, to send in CONNACK (before the session exists)
    /// or DISCONNECT.
    #[must_use]
    pub const fn reason_code(&self) -> ReasonCode {
        rule::of(self).reason_code
    }

    /// Returns the violated statement in the numbering of `version`: `MQTT-x.y.z-n`, or `section
    /// x.y.z` if the standard does not number it.
    #[must_use]
    pub const fn rule(&self, version: ProtocolVersion) -> &'static str {
        match version {
            ProtocolVersion::V5 => rule::of(self).v5,
            ProtocolVersion::V31 | ProtocolVersion::V311 => rule::of(self).v311,
        }
    }

    /// Returns the CONNACK return code to send to a 3.1 or 3.1.1 client before closing.
    ///
    /// `None` means to close without a CONNACK, as for every error after CONNECT.
    #[must_use]
    pub const fn connack_return_code(&self) -> Option<u8> {
        if matches!(
            self,
            Self::UnsupportedProtocolVersion { .. } | Self::ClientIdEmpty
        ) {
            return self.reason_code().as_connack_return_code();
        }
        None
    }
}

/// Why a packet cannot be encoded. Nothing was written.
///
/// The first two can be caused by input data; the others indicate a bug in the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The packet is longer than the fixed header can express.
    #[error("packet of {bytes} bytes is larger than MQTT allows")]
    PacketTooLarge {
        /// Its length without the fixed header.
        bytes: usize,
    },
    /// Binary data of more than 65,535 bytes.
    #[error("binary data of {bytes} bytes is longer than 65,535")]
    DataTooLong {
        /// Length of the data in bytes.
        bytes: usize,
    },
    /// AUTH before MQTT 5.0, or a DISCONNECT with a Reason Code, which 3.1.1 cannot express.
    #[error("{packet} cannot be sent to a peer of this version")]
    NotInVersion {
        /// Packet type that cannot be sent.
        packet: PacketType,
    },
    /// QoS 1 or 2 without packet identifier [MQTT-2.2.1-3], or QoS 0 with one [MQTT-2.2.1-2].
    #[error("QoS and packet identifier of PUBLISH are inconsistent")]
    PacketIdMismatch,
    /// DUP with QoS 0 [MQTT-3.3.1-2].
    #[error("DUP is set on a QoS 0 PUBLISH")]
    DupWithQos0,
    /// Neither Topic Name nor, in 5.0, Topic Alias.
    #[error("PUBLISH has neither topic name nor topic alias")]
    TopicMissing,
    /// SUBSCRIBE, UNSUBSCRIBE, SUBACK or UNSUBACK without entries.
    #[error("{packet} has no entries")]
    Empty {
        /// Packet type that has no entries.
        packet: PacketType,
    },
    /// A Reason Code that this packet cannot have, or that has no return code in 3.1.1.
    #[error("{packet} cannot have reason code {code:?}")]
    ReasonCodeInvalid {
        /// Packet type that cannot have the code.
        packet: PacketType,
        /// The Reason Code that is not allowed.
        code: ReasonCode,
    },
    /// Password without User Name before MQTT 5.0 [MQTT-3.1.2-22 of 3.1.1].
    #[error("password without username")]
    PasswordWithoutUserName,
    /// Authentication Data without Authentication Method.
    #[error("authentication data without authentication method")]
    AuthenticationMethodMissing,
}
