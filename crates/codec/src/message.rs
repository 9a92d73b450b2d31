//! The Application Message, independent of the packet that carried it.

use bytes::Bytes;

use crate::primitive::Utf8;
use crate::qos::Qos;
use crate::topic::TopicName;

/// The memory that a decoded User Property takes in addition to its name and value.
const USER_PROPERTY_BYTES: usize = 64;
/// The size of an empty User Property in a packet: its identifier and two lengths.
const EMPTY_USER_PROPERTY_BYTES: usize = 5;

/// An Application Message. Unlike a PUBLISH, it has no Packet Identifier, DUP flag or Topic Alias.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The Topic Name.
    pub topic: TopicName,
    /// The payload. Borrows from the read buffer unless [`detached`](Self::detached).
    pub payload: Bytes,
    /// The QoS it was published with.
    pub qos: Qos,
    /// The RETAIN flag it was published with.
    pub retain: bool,
    /// Properties that are forwarded unaltered; empty from 3.1 and 3.1.1 publishers.
    pub properties: MessageProperties,
}

impl Message {
    /// Returns the size of the topic, payload and properties in bytes, excluding fixed overhead.
    #[must_use]
    pub fn size(&self) -> usize {
        self.topic.as_bytes().len() + self.payload.len() + self.properties.size()
    }

    /// Returns the [`size`](Self::size), but at least the bytes that the User Properties would take in
    /// a packet if they were empty.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        let framing = self.properties.user_properties.len() * EMPTY_USER_PROPERTY_BYTES;
        self.size().max(framing)
    }

    /// Returns the bytes that the message takes in memory, excluding fixed overhead. Unlike
    /// [`size`](Self::size), it counts each User Property even if the name and value are empty.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.size() + self.overhead_bytes()
    }

    /// Returns the part of [`memory_bytes`](Self::memory_bytes) that the size leaves out. O(1).
    #[must_use]
    pub fn overhead_bytes(&self) -> usize {
        self.properties.user_properties.len() * USER_PROPERTY_BYTES
    }

    /// Returns a copy that does not pin the read buffer. Allocates once for the topic and payload,
    /// and a fixed number of times for each kind of property that is present.
    #[must_use]
    pub fn detached(&self) -> Self {
        self.detached_by(Bytes::from)
    }

    /// Like [`detached`](Self::detached), but `keep` wraps the buffer of topic and payload so that
    /// the caller can account for it.
    #[must_use]
    pub fn detached_by(&self, keep: impl FnOnce(Vec<u8>) -> Bytes) -> Self {
        let topic = self.topic.as_bytes();
        let mut both = Vec::with_capacity(topic.len() + self.payload.len());
        both.extend_from_slice(topic);
        both.extend_from_slice(&self.payload);
        let mut both = keep(both);
        let payload = both.split_off(topic.len());
        Self {
            topic: self.topic.moved_to(both),
            payload,
            qos: self.qos,
            retain: self.retain,
            properties: self.properties.detached(),
        }
    }
}

/// The properties of a message that a server forwards unaltered (section 3.3.2.3), except that it
/// reduces the expiry interval by the time that the message has waited [MQTT-3.3.2-6].
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct MessageProperties {
    /// Payload Format Indicator [MQTT-3.3.2-4]; not validated against the payload.
    pub payload_format_indicator: Option<PayloadFormat>,
    /// Message Expiry Interval in seconds from publication; `None` if the message does not expire.
    pub message_expiry_interval: Option<u32>,
    /// Content Type: the publisher's description of the payload.
    pub content_type: Option<Utf8>,
    /// Response Topic: where to publish a response.
    pub response_topic: Option<TopicName>,
    /// Correlation Data that a response echoes, at most 65,535 bytes.
    pub correlation_data: Option<Bytes>,
    /// User Properties; their order and duplicates are preserved [MQTT-3.3.2-17].
    pub user_properties: Vec<(Utf8, Utf8)>,
}

impl MessageProperties {
    /// Returns whether no property is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the total size of all strings and binary data in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.content_type.as_ref().map_or(0, |v| v.as_bytes().len())
            + self
                .response_topic
                .as_ref()
                .map_or(0, |v| v.as_bytes().len())
            + self.correlation_data.as_ref().map_or(0, Bytes::len)
            + text_bytes(&self.user_properties)
    }

    /// Returns a copy that does not pin the read buffer.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self {
            payload_format_indicator: self.payload_format_indicator,
            message_expiry_interval: self.message_expiry_interval,
            content_type: self.content_type.as_ref().map(Utf8::detached),
            response_topic: self.response_topic.as_ref().map(TopicName::detached),
            correlation_data: self
                .correlation_data
                .as_ref()
                .map(|data| Bytes::copy_from_slice(data)),
            user_properties: detached_pairs(&self.user_properties),
        }
    }
}

fn text_bytes(pairs: &[(Utf8, Utf8)]) -> usize {
    pairs
        .iter()
        .map(|(name, value)| name.as_bytes().len() + value.as_bytes().len())
        .sum()
}

/// Copies the names and values of User Properties into one buffer.
fn detached_pairs(pairs: &[(Utf8, Utf8)]) -> Vec<(Utf8, Utf8)> {
    if pairs.is_empty() {
        return Vec::new();
    }
    let mut buffer = Vec::with_capacity(text_bytes(pairs));
    for (name, value) in pairs {
        buffer.extend_from_slice(name.as_bytes());
        buffer.extend_from_slice(value.as_bytes());
    }
    let mut buffer = Bytes::from(buffer);
    let mut take = |text: &Utf8| text.moved_to(buffer.split_to(text.as_bytes().len()));
    pairs
        .iter()
        .map(|(name, value)| (take(name), take(value)))
        .collect()
}

/// The payload format that the publisher declares (section 3.3.2.3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum PayloadFormat {
    /// Unspecified bytes: the payload may be anything.
    Unspecified = 0,
    /// The payload is UTF-8 text.
    Utf8 = 1,
}

impl PayloadFormat {
    /// Returns the encoded value.
    #[must_use]
    pub const fn as_u8(self) -> u8 {
        self as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_user_properties(pairs: &[(&str, &str)]) -> Message {
        let text = |text: &str| Utf8::try_from(text).unwrap();
        let pairs = pairs.iter().map(|(name, value)| (text(name), text(value)));
        Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: Bytes::from_static(b"xy"),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties {
                user_properties: pairs.collect(),
                ..MessageProperties::default()
            },
        }
    }

    #[test]
    fn empty_user_properties_take_memory_but_have_no_size() {
        assert!(size_of::<(Utf8, Utf8)>() <= USER_PROPERTY_BYTES);
        let message = with_user_properties(&[("", ""); 1_024]);
        assert_eq!(message.size(), 3);
        assert_eq!(message.memory_bytes(), 3 + 1_024 * USER_PROPERTY_BYTES);
    }

    #[test]
    fn a_detached_copy_has_the_same_user_properties_in_its_own_buffer() {
        let message = with_user_properties(&[("a", ""), ("", "b"), ("a", "\u{e9}"), ("", "")]);
        let copy = message.detached();
        assert_eq!(copy, message);
        let start = |message: &Message| message.properties.user_properties[0].0.as_bytes().as_ptr();
        assert_ne!(start(&copy), start(&message));
    }
}
