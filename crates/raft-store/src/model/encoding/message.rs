//! Encoding of Application Messages, wills and other `codec` types.

use bytes::Bytes;
use codec::{Message, MessageProperties, PayloadFormat, Qos, TopicFilter, TopicName, Utf8, Will};

use super::field::{invalid, narrow, present, text_error, utf8_from_proto};
use super::{EncodingError, from_bytes, proto, to_bytes};

/// The largest payload that a packet can carry: the Remaining Length has 28 bits.
const PAYLOAD_BYTES_MAX: usize = 268_435_455;
/// Binary Data has a 16-bit length prefix.
const BINARY_BYTES_MAX: usize = 65_535;

/// Encodes `message`, copying the payload once.
#[must_use]
pub fn encode_message(message: &Message) -> Bytes {
    to_bytes(&message_to_proto(message))
}

/// Decodes a message. Its strings and payload are slices of `bytes`.
///
/// # Errors
/// Fails if the message is malformed.
pub fn decode_message(bytes: Bytes) -> Result<Message, EncodingError> {
    message_from_proto(from_bytes("Message", bytes)?)
}

/// Converts `message` for embedding in another protobuf message. Shares the payload.
#[must_use]
pub fn message_to_proto(message: &Message) -> proto::Message {
    let properties = &message.properties;
    proto::Message {
        topic: message.topic.to_bytes(),
        payload: message.payload.clone(),
        qos: message.qos.as_u8().into(),
        retain: message.retain,
        properties: (!properties.is_empty()).then(|| properties_to_proto(properties)),
    }
}

/// Converts an embedded message. Its strings and payload share the bytes of `message`.
///
/// # Errors
/// Fails if a field is invalid.
pub fn message_from_proto(message: proto::Message) -> Result<Message, EncodingError> {
    Ok(Message {
        topic: topic_from_proto("Message.topic", message.topic)?,
        payload: at_most("Message.payload", message.payload, PAYLOAD_BYTES_MAX)?,
        qos: qos_from_proto("Message.qos", message.qos)?,
        retain: message.retain,
        properties: match message.properties {
            Some(properties) => properties_from_proto(properties)?,
            None => MessageProperties::default(),
        },
    })
}

pub(super) fn will_to_proto(will: &Will) -> proto::Will {
    proto::Will {
        message: Some(message_to_proto(&will.message)),
        delay_interval_s: will.delay_interval_s,
    }
}

pub(super) fn will_from_proto(will: proto::Will) -> Result<Will, EncodingError> {
    Ok(Will {
        message: message_from_proto(present("Will.message", will.message)?)?,
        delay_interval_s: will.delay_interval_s,
    })
}

fn properties_to_proto(properties: &MessageProperties) -> proto::MessageProperties {
    proto::MessageProperties {
        payload_format_indicator: properties
            .payload_format_indicator
            .map(|format| format.as_u8().into()),
        message_expiry_interval: properties.message_expiry_interval,
        content_type: properties.content_type.as_ref().map(Utf8::to_bytes),
        response_topic: properties.response_topic.as_ref().map(TopicName::to_bytes),
        correlation_data: properties.correlation_data.clone(),
        user_properties: user_properties_to_proto(&properties.user_properties),
    }
}

fn properties_from_proto(
    properties: proto::MessageProperties,
) -> Result<MessageProperties, EncodingError> {
    Ok(MessageProperties {
        payload_format_indicator: properties
            .payload_format_indicator
            .map(payload_format_from_proto)
            .transpose()?,
        message_expiry_interval: properties.message_expiry_interval,
        content_type: properties
            .content_type
            .map(|value| utf8_from_proto("MessageProperties.content_type", value))
            .transpose()?,
        response_topic: properties
            .response_topic
            .map(|value| topic_from_proto("MessageProperties.response_topic", value))
            .transpose()?,
        correlation_data: properties
            .correlation_data
            .map(|value| {
                at_most(
                    "MessageProperties.correlation_data",
                    value,
                    BINARY_BYTES_MAX,
                )
            })
            .transpose()?,
        user_properties: user_properties_from_proto(properties.user_properties)?,
    })
}

pub(super) fn user_properties_to_proto(pairs: &[(Utf8, Utf8)]) -> Vec<proto::UserProperty> {
    let encoded = pairs.iter().map(|(name, value)| proto::UserProperty {
        name: name.to_bytes(),
        value: value.to_bytes(),
    });
    encoded.collect()
}

pub(super) fn user_properties_from_proto(
    pairs: Vec<proto::UserProperty>,
) -> Result<Vec<(Utf8, Utf8)>, EncodingError> {
    pairs.into_iter().map(user_property_from_proto).collect()
}

fn user_property_from_proto(property: proto::UserProperty) -> Result<(Utf8, Utf8), EncodingError> {
    Ok((
        utf8_from_proto("UserProperty.name", property.name)?,
        utf8_from_proto("UserProperty.value", property.value)?,
    ))
}

fn payload_format_from_proto(value: u32) -> Result<PayloadFormat, EncodingError> {
    match value {
        0 => Ok(PayloadFormat::Unspecified),
        1 => Ok(PayloadFormat::Utf8),
        _ => Err(invalid("MessageProperties.payload_format_indicator", value)),
    }
}

pub(super) fn topic_from_proto(
    field: &'static str,
    bytes: Bytes,
) -> Result<TopicName, EncodingError> {
    TopicName::try_from(bytes).map_err(text_error(field))
}

fn at_most(field: &'static str, data: Bytes, bytes_max: usize) -> Result<Bytes, EncodingError> {
    if data.len() > bytes_max {
        return Err(EncodingError::TooLong {
            field,
            bytes: data.len(),
            bytes_max,
        });
    }
    Ok(data)
}

pub(super) fn qos_from_proto(field: &'static str, value: u32) -> Result<Qos, EncodingError> {
    let code: u8 = narrow(field, value)?;
    Qos::try_from(code).map_err(text_error(field))
}

/// Decodes and copies a filter. It lives as long as its subscription, and must not keep a whole
/// batch alive.
pub(super) fn filter_from_proto(
    field: &'static str,
    bytes: Bytes,
) -> Result<TopicFilter, EncodingError> {
    let filter = TopicFilter::try_from(bytes).map_err(text_error(field))?;
    Ok(filter.detached())
}
