//! PUBLISH (section 3.3).

use std::num::NonZeroU16;
use std::ops::Range;

use bytes::Bytes;

use crate::decode::Rules;
use crate::encode::{PublishHeader, TopicForm};
use crate::error::{DecodeError, EncodeError};
use crate::message::{Message, MessageProperties};
use crate::packet::{PacketType, ProtocolVersion, Sender, SubscriptionIdentifier};
use crate::packet_id::PacketId;
use crate::primitive::{Reader, Writer};
use crate::property::{Location, Properties, PropertyId};
use crate::qos::Qos;
use crate::topic::TopicName;

const RETAIN: u8 = 0x01;
const QOS_SHIFT: u8 = 1;
const QOS: u8 = 0x06;
const DUP: u8 = 0x08;

/// One transmission of an Application Message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publish {
    /// The DUP flag: whether the packet may have been sent before. Never set at QoS 0.
    pub dup: bool,
    /// Quality of Service of this transmission.
    pub qos: Qos,
    /// RETAIN flag: a client sets it to have the message stored for new subscribers.
    pub retain: bool,
    /// Present exactly when the QoS is 1 or 2.
    pub packet_id: Option<PacketId>,
    /// The Topic Name; `None` if the Topic Alias replaces it.
    pub topic: Option<TopicName>,
    /// Topic Alias. With a Topic Name, it defines the alias; without one, it refers to the alias.
    pub topic_alias: Option<NonZeroU16>,
    /// The payload, a slice of the read buffer.
    pub payload: Bytes,
    /// The properties of the Application Message.
    pub properties: MessageProperties,
    /// Subscription Identifiers of the matching subscriptions; sent only by a server.
    pub subscription_identifiers: Vec<SubscriptionIdentifier>,
}

impl Publish {
    /// Converts the packet into a message, given its resolved topic.
    #[must_use]
    pub fn into_message(self, topic: TopicName) -> Message {
        Message {
            topic,
            payload: self.payload,
            qos: self.qos,
            retain: self.retain,
            properties: self.properties,
        }
    }
}

impl Publish {
    /// Validates the lower four bits of the first byte. MQTT 3.1 ignores DUP at QoS 0.
    pub(crate) fn check_flags(flags: u8, is_v31: bool) -> Result<(), DecodeError> {
        let qos = decode_qos(flags)?;
        if qos == Qos::AtMostOnce && flags & DUP != 0 && !is_v31 {
            return Err(DecodeError::DupWithQos0);
        }
        Ok(())
    }

    /// Returns the packet, and whether User Properties beyond the limit were dropped.
    pub(crate) fn decode(
        flags: u8,
        reader: &mut Reader,
        rules: &Rules,
    ) -> Result<(Self, bool), DecodeError> {
        let qos = decode_qos(flags)?;
        let topic = reader.utf8()?;
        let packet_id = match qos {
            Qos::AtMostOnce => None,
            Qos::AtLeastOnce | Qos::ExactlyOnce => {
                Some(PacketId::decode(PacketType::Publish, reader)?)
            }
        };
        let properties = match rules.version {
            ProtocolVersion::V5 => {
                let location = Location::Packet(PacketType::Publish);
                Properties::decode(reader, location, &rules.limits)?
            }
            ProtocolVersion::V31 | ProtocolVersion::V311 => Properties::default(),
        };
        if rules.sender == Sender::Client && !properties.subscription_identifiers.is_empty() {
            return Err(DecodeError::SubscriptionIdentifierFromClient);
        }
        let topic = match topic.is_empty() {
            false => Some(TopicName::try_from(topic)?),
            true if properties.topic_alias.is_some() => None,
            true => return Err(DecodeError::TopicMissing),
        };
        let publish = Self {
            dup: flags & DUP != 0 && qos != Qos::AtMostOnce,
            qos,
            retain: flags & RETAIN != 0,
            packet_id,
            topic,
            topic_alias: properties.topic_alias,
            payload: reader.take_rest(),
            properties: properties.message,
            subscription_identifiers: properties.subscription_identifiers,
        };
        Ok((publish, properties.has_left_out))
    }
}

fn decode_qos(flags: u8) -> Result<Qos, DecodeError> {
    Qos::try_from((flags & QOS) >> QOS_SHIFT)
}

/// A PUBLISH with borrowed fields, for encoding.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Transmission<'a> {
    dup: bool,
    qos: Qos,
    retain: bool,
    packet_id: Option<PacketId>,
    topic: Option<&'a TopicName>,
    topic_alias: Option<NonZeroU16>,
    payload: &'a [u8],
    properties: &'a MessageProperties,
    expiry_interval: Option<u32>,
    subscription_identifiers: &'a [SubscriptionIdentifier],
}

impl<'a> Transmission<'a> {
    pub(crate) fn of_publish(publish: &'a Publish) -> Self {
        Self {
            dup: publish.dup,
            qos: publish.qos,
            retain: publish.retain,
            packet_id: publish.packet_id,
            topic: publish.topic.as_ref(),
            topic_alias: publish.topic_alias,
            payload: &publish.payload,
            properties: &publish.properties,
            expiry_interval: publish.properties.message_expiry_interval,
            subscription_identifiers: &publish.subscription_identifiers,
        }
    }

    pub(crate) fn of_message(header: &PublishHeader<'a>, message: &'a Message) -> Self {
        let (topic, topic_alias) = match header.topic_form {
            TopicForm::Name => (Some(&message.topic), None),
            TopicForm::DefineAlias(alias) => (Some(&message.topic), Some(alias)),
            TopicForm::Alias(alias) => (None, Some(alias)),
        };
        let expiry_interval = message.properties.message_expiry_interval;
        Self {
            dup: header.dup,
            qos: header.qos,
            retain: header.retain,
            packet_id: header.packet_id,
            topic,
            topic_alias,
            payload: &message.payload,
            properties: &message.properties,
            expiry_interval: expiry_interval.map(|s| s.saturating_sub(header.waited_s)),
            subscription_identifiers: header.subscription_identifiers,
        }
    }

    /// Returns the lower four bits of the first byte.
    pub(crate) const fn flags(&self) -> u8 {
        let dup = if self.dup { DUP } else { 0 };
        let retain = if self.retain { RETAIN } else { 0 };
        dup | self.qos.as_u8() << QOS_SHIFT | retain
    }

    pub(crate) fn write(&self, version: ProtocolVersion, writer: &mut Writer<'_>) {
        self.write_head(version, writer);
        writer.bytes(self.payload);
    }

    /// Writes everything between the fixed header and the payload.
    pub(crate) fn write_head(&self, version: ProtocolVersion, writer: &mut Writer<'_>) {
        if let Err(error) = self.check(version) {
            return writer.refuse(error);
        }
        writer.binary(self.topic.map_or(&[], TopicName::as_bytes));
        if let Some(packet_id) = self.packet_id {
            writer.u16(packet_id.get());
        }
        if version == ProtocolVersion::V5 {
            writer.properties(|writer| self.write_properties(writer));
        }
    }

    /// Returns where [`write_head`](Self::write_head) has put the Topic Name and the properties of
    /// variable size, if it has written the range `head` of a buffer.
    pub(crate) fn content_ranges(
        &self,
        version: ProtocolVersion,
        head: Range<usize>,
    ) -> [Range<usize>; 2] {
        let topic_start = head.start + size_of::<u16>();
        let topic_end = topic_start + self.topic.map_or(0, |topic| topic.as_bytes().len());
        let (mut properties, mut identifiers) = (Writer::counting(), Writer::counting());
        if version == ProtocolVersion::V5 {
            properties.variable_size_properties(self.properties);
            self.write_subscription_identifiers(&mut identifiers);
        }
        let properties_end = head.end - identifiers.written();
        let properties_start = properties_end - properties.written();
        [topic_start..topic_end, properties_start..properties_end]
    }

    fn check(&self, version: ProtocolVersion) -> Result<(), EncodeError> {
        if (self.qos == Qos::AtMostOnce) != self.packet_id.is_none() {
            return Err(EncodeError::PacketIdMismatch);
        }
        if self.qos == Qos::AtMostOnce && self.dup {
            return Err(EncodeError::DupWithQos0);
        }
        let has_alias = self.topic_alias.is_some() && version == ProtocolVersion::V5;
        if self.topic.is_none() && !has_alias {
            return Err(EncodeError::TopicMissing);
        }
        Ok(())
    }

    fn write_properties(&self, writer: &mut Writer<'_>) {
        let topic_alias = self.topic_alias.map(NonZeroU16::get);
        writer.property_u16(PropertyId::TopicAlias, topic_alias);
        writer.message_properties(self.properties, self.expiry_interval);
        self.write_subscription_identifiers(writer);
    }

    fn write_subscription_identifiers(&self, writer: &mut Writer<'_>) {
        for id in self.subscription_identifiers {
            writer.property_subscription_identifier(*id);
        }
    }
}
