//! The user property by which a bridge recognizes the messages that it has forwarded.
//!
//! An application may copy the user properties of a request to its reply. A mark therefore identifies
//! its message too: its value is `BRIDGE-` and three hashes, of the payload and of the topic at each broker.
//! A mark without hashes applies to any message that carries it.

use codec::{Publish, TopicName, Utf8};
use xxhash_rust::xxh3::xxh3_64;

const NAME: &str = "holdfast-bridge";
/// The hexadecimal digits of a hash.
const HASH_DIGITS: usize = 8;
/// How often a bridge forwards one payload. In a ring that changes topics, it is new in every round.
const PASSES_MAX: usize = 3;

/// The values that distinguish this bridge from others.
#[derive(Clone, Debug)]
pub(super) struct Marks {
    pub(super) current: Utf8,
    /// The mark of earlier releases, which queued and retained messages may still carry.
    pub(super) former: Option<Utf8>,
}

/// What the marks on a message say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    New,
    /// This bridge has forwarded it.
    Returned,
    /// This bridge has forwarded its payload too often, on other topics.
    Circling,
}

fn hash(bytes: &[u8]) -> String {
    format!("{:08x}", xxh3_64(bytes) >> 32)
}

impl Marks {
    /// Returns the hashes of a property if it is a mark of this bridge; they are empty if it has none.
    fn hashes<'a>(&self, (name, value): &'a (Utf8, Utf8)) -> Option<&'a str> {
        let mut own = [Some(&self.current), self.former.as_ref()]
            .into_iter()
            .flatten();
        own.find_map(|own| match value.as_str().strip_prefix(own.as_str())? {
            "" => Some(""),
            rest => rest
                .strip_prefix('-')
                .filter(|it| it.len() == 3 * HASH_DIGITS),
        })
        .filter(|_| name.as_str() == NAME)
    }

    /// Examines a message by its topic at the broker that has sent it.
    pub(super) fn history(
        &self,
        topic: &TopicName,
        payload: &[u8],
        properties: &[(Utf8, Utf8)],
    ) -> History {
        let marks = Vec::from_iter(properties.iter().filter_map(|it| self.hashes(it)));
        if marks.is_empty() {
            return History::New;
        }
        let (payload, topic) = (hash(payload), hash(topic.as_bytes()));
        let passes = Vec::from_iter(marks.iter().filter_map(|it| it.strip_prefix(&payload)));
        if marks.contains(&"")
            || passes
                .iter()
                .any(|it| it.starts_with(&topic) || it.ends_with(&topic))
        {
            History::Returned
        } else if passes.len() >= PASSES_MAX {
            History::Circling
        } else {
            History::New
        }
    }

    /// Marks a message that has its topic at the target, and removes the marks of other payloads.
    pub(super) fn add(&self, publish: &mut Publish, source: &TopicName) {
        let mut value = self.current.clone();
        let properties = &mut publish.properties.user_properties;
        if let Some(target) = &publish.topic {
            let [payload, source, target] =
                [&publish.payload[..], source.as_bytes(), target.as_bytes()].map(hash);
            properties.retain(|it| self.hashes(it).is_none_or(|it| it.starts_with(&payload)));
            let text = format!("{}-{payload}{source}{target}", value.as_str());
            value = Utf8::try_from(text.as_str()).unwrap_or(value);
        }
        properties.push((Utf8::try_from(NAME).unwrap_or_default(), value));
    }

    /// Returns whether this bridge has brought a stored message here.
    pub(super) fn is_on(&self, message: &codec::Message) -> bool {
        let properties = &message.properties.user_properties;
        self.history(&message.topic, &message.payload, properties) == History::Returned
    }

    /// Removes the marks of this bridge.
    pub(super) fn remove(&self, publish: &mut Publish) {
        publish
            .properties
            .user_properties
            .retain(|it| self.hashes(it).is_none());
    }
}

#[cfg(test)]
mod tests {
    use codec::Qos;

    use super::super::forwarder::tests::publish;
    use super::*;

    fn marks(name: &str) -> Marks {
        Marks {
            current: Utf8::try_from(name).unwrap(),
            former: None,
        }
    }

    fn forward(marks: &Marks, message: &mut Publish, target: &str) {
        let source = message.topic.replace(target.try_into().unwrap()).unwrap();
        marks.add(message, &source);
    }

    fn history(marks: &Marks, message: &Publish, topic: &str, payload: &str) -> History {
        marks.history(
            &topic.try_into().unwrap(),
            payload.as_bytes(),
            &message.properties.user_properties,
        )
    }

    #[test]
    fn a_mark_applies_only_to_its_own_message_and_bridge() {
        let (own, mut message) = (marks("b-1"), publish("here", None, Qos::AtMostOnce));
        forward(&own, &mut message, "there");
        for (topic, payload, wanted) in [
            ("there", "x", History::Returned),
            ("here", "x", History::Returned),
            ("reply", "x", History::New),
            ("there", "reply", History::New),
        ] {
            assert_eq!(
                history(&own, &message, topic, payload),
                wanted,
                "{topic} {payload}"
            );
        }
        assert_eq!(history(&marks("b"), &message, "there", "x"), History::New);
        // A message that an earlier release has forwarded has a mark without hashes.
        message
            .properties
            .user_properties
            .push((NAME.try_into().unwrap(), own.current.clone()));
        assert_eq!(history(&own, &message, "reply", "reply"), History::Returned);
    }

    #[test]
    fn a_ring_that_changes_topics_ends_but_a_conversation_does_not() {
        let (own, mut message) = (marks("b"), publish("0", None, Qos::AtMostOnce));
        for round in 1..=PASSES_MAX {
            assert_eq!(history(&own, &message, "next", "x"), History::New);
            forward(&own, &mut message, &round.to_string());
        }
        assert_eq!(history(&own, &message, "next", "x"), History::Circling);
        message.payload = "y".into();
        assert_eq!(history(&own, &message, "next", "y"), History::New);
        forward(&own, &mut message, "reply");
        assert_eq!(message.properties.user_properties.len(), 1);
    }
}
