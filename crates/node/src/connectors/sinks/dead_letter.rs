//! The message that a sink publishes in place of one that its webhook does not take.

use codec::{Message, Qos, TopicName, Utf8};

/// Where a dead letter comes from.
pub(crate) struct Origin<'a> {
    /// The name of the sink.
    pub(crate) sink: &'a str,
    /// The ID of the event.
    pub(crate) id: &'a str,
    /// The status of the webhook's response, or `skipped`.
    pub(crate) reason: &'a str,
}

/// Returns the dead letter for a message without its stamp.
pub(crate) fn of(message: &Message, topic: &TopicName, origin: &Origin<'_>) -> Message {
    let mut letter = Message {
        topic: topic.clone(),
        qos: message.qos.max(Qos::AtLeastOnce),
        retain: false,
        ..message.clone()
    };
    for (name, value) in [
        ("holdfast-topic", message.topic.as_str()),
        ("holdfast-sink", origin.sink),
        ("holdfast-id", origin.id),
        ("holdfast-reason", origin.reason),
    ] {
        if let (Ok(name), Ok(value)) = (Utf8::try_from(name), Utf8::try_from(value)) {
            letter.properties.user_properties.push((name, value));
        }
    }
    letter.properties.message_expiry_interval = None;
    letter
}
