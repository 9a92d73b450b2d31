//! Messages as sessions hold them: stored once, and referenced by every copy.
//!
//! A shard's sessions hold only *references* to bodies, so a long queue costs tens of bytes per
//! message and the content can stay on disk. Sessions in a node's memory hold the messages
//! themselves. A session reads only the fields of [`BodyRef`], so it behaves the same with either.

use std::sync::Arc;

use codec::{Message, Qos, SubscriptionIdentifier, Timestamp, TopicFilter};

/// An Application Message as its owner (a shard or a node) keeps it in memory: once, regardless of
/// fan-out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// ID of the body in its owner's store; 0 if it is not stored.
    pub id: u64,
    /// The message as published.
    pub message: Message,
    /// The owner's time at which copies whose delivery has not started are dropped [MQTT-3.3.2-5].
    pub expires_at: Option<Timestamp>,
    /// The retained version, if this is the live copy of a retained publish or a retained message
    /// read from the store.
    pub retained_version: Option<u64>,
}

impl StoredMessage {
    /// Returns the metadata that a session needs. O(user properties).
    #[must_use]
    pub fn reference(&self) -> BodyRef {
        BodyRef {
            id: self.id,
            size_bytes: u32::try_from(self.message.size()).unwrap_or(u32::MAX),
            expires_at: self.expires_at,
        }
    }

    /// Returns the whole seconds to subtract from the Message Expiry Interval of a copy sent now:
    /// the total time that the message has waited since it was published [MQTT-3.3.2-6]. A resend
    /// after the deadline subtracts the whole interval, which leaves 0.
    #[must_use]
    pub fn waited_s(&self, now: Timestamp) -> u32 {
        let interval = self.message.properties.message_expiry_interval;
        let remaining = remaining_expiry_s(self.expires_at, now);
        interval.zip(remaining).map_or(0, |(interval, remaining)| {
            interval.saturating_sub(remaining)
        })
    }
}

/// A reference to a body in its owner's store, with all the metadata that a session needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BodyRef {
    /// ID of the body in its owner's store: [`StoredMessage::id`].
    pub id: u64,
    /// What a copy counts toward the queue limits: `Message::size`, or in a shard
    /// `Message::stored_bytes`.
    pub size_bytes: u32,
    /// When the message expires, by its owner's clock: [`StoredMessage::expires_at`].
    pub expires_at: Option<Timestamp>,
}

impl BodyRef {
    /// Returns whether a copy whose delivery has not started must be dropped [MQTT-3.3.2-5].
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        is_expired(self.expires_at, now)
    }
}

/// The message of a delivery, in memory or by reference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The message itself, in memory.
    Here(Arc<StoredMessage>),
    /// A reference to the message in its owner's store.
    Stored(BodyRef),
}

impl Body {
    /// Returns the ID of the body in its owner's store: [`StoredMessage::id`].
    #[must_use]
    pub fn id(&self) -> u64 {
        match self {
            Self::Here(stored) => stored.id,
            Self::Stored(reference) => reference.id,
        }
    }

    /// Returns `Message::size`, at most `u32::MAX`.
    #[must_use]
    pub fn size_bytes(&self) -> u32 {
        self.reference().size_bytes
    }

    /// Returns when the message expires, by its owner's clock: [`StoredMessage::expires_at`].
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        match self {
            Self::Here(stored) => stored.expires_at,
            Self::Stored(reference) => reference.expires_at,
        }
    }

    /// Returns whether a copy whose delivery has not started must be dropped [MQTT-3.3.2-5].
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        is_expired(self.expires_at(), now)
    }

    /// Replaces a message that is in its owner's store with a reference, which frees its memory unless
    /// others share it. A message that is not stored stays in memory.
    pub fn unload(&mut self) {
        if self.id() != 0 {
            *self = Self::Stored(self.reference());
        }
    }

    /// Returns a reference to the body, without the message.
    #[must_use]
    pub fn reference(&self) -> BodyRef {
        match self {
            Self::Here(stored) => stored.reference(),
            Self::Stored(reference) => *reference,
        }
    }
}

impl From<Arc<StoredMessage>> for Body {
    fn from(stored: Arc<StoredMessage>) -> Self {
        Self::Here(stored)
    }
}

/// One copy of a message for one session, with overlapping subscriptions merged and the effective
/// QoS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The message, which all its copies share.
    pub body: Body,
    /// The effective QoS: min(published, granted) [MQTT-3.8.4-8].
    pub qos: Qos,
    /// The RETAIN flag to send.
    pub retain: bool,
    /// Identifiers of all matching subscriptions [MQTT-3.3.4-3].
    pub identifiers: Vec<SubscriptionIdentifier>,
    /// The shared subscription (`$share/…`) that selected this session, if any (section 4.8.2).
    /// Reference-counted, so that cloning it does not allocate.
    pub share: Option<Arc<TopicFilter>>,
}

impl Delivery {
    /// Returns the bytes that this copy counts toward the limits of a connection: the size of its
    /// message, and its [overhead](Self::overhead_bytes).
    #[must_use]
    pub fn charged_bytes(&self) -> usize {
        let size_bytes = usize::try_from(self.body.size_bytes()).unwrap_or(usize::MAX);
        size_bytes.saturating_add(self.overhead_bytes())
    }

    /// Returns the memory that this copy takes beyond the size of its message: that of its
    /// Subscription Identifiers and, if the message is in memory, of its User Properties.
    #[must_use]
    pub fn overhead_bytes(&self) -> usize {
        let of_message = match &self.body {
            Body::Here(stored) => stored.message.overhead_bytes(),
            Body::Stored(_) => 0,
        };
        of_message.saturating_add(self.identifier_bytes())
    }

    /// Returns the memory of the Subscription Identifiers, which each copy has of its own.
    #[must_use]
    pub fn identifier_bytes(&self) -> usize {
        size_of_val(self.identifiers.as_slice())
    }
}

/// Returns the remaining seconds of the Message Expiry Interval, which is the value to forward
/// [MQTT-3.3.2-6].
///
/// Rounds up, so that a live message is not forwarded as expired. Returns 0 from `expires_at` on,
/// including for the resend of an in-flight message, and `None` if the message never expires.
#[must_use]
pub fn remaining_expiry_s(expires_at: Option<Timestamp>, now: Timestamp) -> Option<u32> {
    let remaining_ms = expires_at?.since(now).as_millis();
    Some(u32::try_from(remaining_ms.div_ceil(1000)).unwrap_or(u32::MAX))
}

fn is_expired(expires_at: Option<Timestamp>, now: Timestamp) -> bool {
    expires_at.is_some_and(|expires_at| expires_at <= now)
}

#[cfg(test)]
mod tests {
    use codec::{MessageProperties, TopicName};

    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    fn stored(message_expiry_interval: Option<u32>, expires_at: Option<u64>) -> StoredMessage {
        StoredMessage {
            id: 7,
            message: Message {
                topic: TopicName::try_from("t/u").unwrap(),
                payload: vec![0; 9].into(),
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: MessageProperties {
                    message_expiry_interval,
                    ..MessageProperties::default()
                },
            },
            expires_at: expires_at.map(at),
            retained_version: None,
        }
    }

    /// A queue of 100,000 messages must take less than 8 MB.
    #[test]
    fn what_waits_is_small() {
        assert!(size_of::<Body>() <= 32);
        assert!(size_of::<Delivery>() <= 72);
    }

    #[test]
    fn a_body_says_the_same_in_memory_and_by_name() {
        let here = Body::from(Arc::new(stored(Some(3), Some(4_000))));
        let name = Body::Stored(here.reference());
        for body in [here, name] {
            assert_eq!((body.id(), body.size_bytes()), (7, 12));
            assert_eq!(body.expires_at(), Some(at(4_000)));
            let reference = BodyRef {
                id: 7,
                size_bytes: 12,
                expires_at: Some(at(4_000)),
            };
            assert_eq!(body.reference(), reference);
            for (now, is_expired) in [(3_999, false), (4_000, true), (4_001, true)] {
                assert_eq!(body.is_expired(at(now)), is_expired);
                assert_eq!(reference.is_expired(at(now)), is_expired);
            }
        }
        assert!(!Body::from(Arc::new(stored(None, None))).is_expired(Timestamp::MAX));
    }

    #[test]
    fn a_copy_is_also_charged_for_its_properties_and_identifiers() {
        let mut stored = stored(None, None);
        stored.message.properties.user_properties = vec![Default::default(); 10];
        let mut delivery = Delivery {
            body: Body::from(Arc::new(stored)),
            qos: Qos::AtLeastOnce,
            retain: false,
            identifiers: (1..=100).filter_map(SubscriptionIdentifier::new).collect(),
            share: None,
        };
        assert_eq!(delivery.charged_bytes(), 12 + 10 * 64 + 100 * 4);
        delivery.body.unload();
        assert_eq!(delivery.charged_bytes(), 12 + 100 * 4);
    }

    /// [MQTT-3.3.2-6]
    #[test]
    fn what_is_left_is_rounded_up_and_never_below_zero() {
        for (now, left) in [(0, 3), (1, 3), (999, 3), (1_000, 2), (2_999, 1), (3_000, 0)] {
            assert_eq!(remaining_expiry_s(Some(at(3_000)), at(now)), Some(left));
            assert_eq!(stored(Some(3), Some(3_000)).waited_s(at(now)), 3 - left);
        }
        assert_eq!(remaining_expiry_s(Some(at(3_000)), at(9_000)), Some(0));
        assert_eq!(stored(Some(3), Some(3_000)).waited_s(at(9_000)), 3);
        let never_soon = remaining_expiry_s(Some(Timestamp::MAX), Timestamp::ZERO);
        assert_eq!(never_soon, Some(u32::MAX));
        assert_eq!(remaining_expiry_s(None, at(9_000)), None);
        assert_eq!(stored(None, None).waited_s(at(9_000)), 0);
    }

    /// A copy that reaches this owner late keeps its remaining lifetime; the interval does not
    /// restart.
    #[test]
    fn time_spent_elsewhere_counts() {
        // Published with 60 s, of which 20 s remained when it arrived at 1,000 s.
        let stored = stored(Some(60), Some(1_020_000));
        assert_eq!(stored.waited_s(at(1_000_000)), 40);
        assert_eq!(stored.waited_s(at(1_015_000)), 55);
    }
}
