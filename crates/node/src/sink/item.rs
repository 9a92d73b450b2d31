//! A message on its way to a destination.

use codec::{Message, MessageProperties, Qos};
use xxhash_rust::xxh3::Xxh3;

use crate::api::messages;
use crate::delivery::stamp::Stamp;

/// A message without its stamp, and its origin.
#[derive(Clone, Debug)]
pub(super) struct Item {
    /// Its position in the queue; `None` at QoS 0.
    pub(super) position: Option<u64>,
    pub(super) message: Message,
    /// `None` if the node that accepted the message did not have the sink.
    pub(super) stamp: Option<Stamp>,
}

/// The last message that a destination has committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// 0 before the first.
    pub(super) position: u64,
    /// See [`Item::digest`]; 0 if the message at that position was not written.
    pub(super) digest: i64,
}

impl Item {
    pub(super) fn new(position: Option<u64>, mut message: Message) -> Self {
        let stamp = Stamp::take(&mut message.properties);
        Self {
            position,
            message,
            stamp,
        }
    }

    pub(super) fn is_qos_0(&self) -> bool {
        self.stamp
            .as_ref()
            .is_some_and(|it| it.qos == Qos::AtMostOnce)
    }

    /// Returns a hash that tells this message from another at the same position.
    pub(super) fn digest(&self) -> i64 {
        let mut hash = Xxh3::new();
        hash.update(&self.stamp.as_ref().map_or(0, |it| it.unix_ms).to_be_bytes());
        hash.update(self.message.topic.as_bytes());
        hash.update(&self.message.payload);
        hash.digest().cast_signed()
    }

    pub(super) fn client_id(&self) -> Option<&str> {
        Some(self.stamp.as_ref()?.client_id.as_str())
    }

    pub(super) fn user(&self) -> Option<&str> {
        Some(self.stamp.as_ref()?.user.as_ref()?.as_str())
    }

    /// Returns the MQTT 5.0 properties as JSON, in the form of the admin API, if there are any.
    pub(super) fn properties(&self) -> Option<String> {
        let properties =
            Some(&self.message.properties).filter(|it| !MessageProperties::is_empty(it))?;
        serde_json::to_string(&messages::MessageProperties::from(properties)).ok()
    }
}
