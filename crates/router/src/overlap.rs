//! Merges a subscriber's overlapping subscriptions into one match.
//!
//! A message is delivered once to a session, however many of its subscriptions match, at the
//! highest QoS among them [MQTT-3.3.4-2] and with all their identifiers [MQTT-3.3.4-4].

use codec::{Qos, SubscriptionIdentifier};

use crate::router::Subscription;

/// How a published message is delivered to one subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match<K> {
    /// The subscriber that receives the message.
    pub subscriber: K,
    /// The highest QoS granted to a matching subscription [MQTT-3.3.4-2]. The message is delivered
    /// at the lower of this and the QoS it was published with.
    pub qos: Qos,
    /// Whether any matching subscription keeps the RETAIN flag as published [MQTT-3.3.1-13]. The
    /// standard does not define the result when they differ; here, one is enough.
    pub retain_as_published: bool,
    /// The identifiers of all matching subscriptions that have one, ascending. An identifier shared
    /// by several subscriptions appears once for each [MQTT-3.3.4-4].
    pub identifiers: Vec<SubscriptionIdentifier>,
}

impl<K> Match<K> {
    /// Creates the match for a single subscription.
    pub(crate) fn by_one(subscriber: K, subscription: &Subscription) -> Self {
        Self {
            subscriber,
            qos: subscription.options.qos,
            retain_as_published: subscription.options.retain_as_published,
            identifiers: subscription.identifier.into_iter().collect(),
        }
    }

    fn add(&mut self, subscription: &Subscription) {
        self.qos = self.qos.max(subscription.options.qos);
        self.retain_as_published |= subscription.options.retain_as_published;
        self.identifiers.extend(subscription.identifier);
    }
}

/// Appends one match per subscriber to `out`, in the order of the subscribers. O(n log n) for n
/// subscriptions.
///
/// The result does not depend on the order of the input.
pub(crate) fn merge<K: Ord + Clone>(mut found: Vec<(&K, &Subscription)>, out: &mut Vec<Match<K>>) {
    // The subscribers of each filter are already in order, and this sort merges such runs.
    found.sort_by_key(|(subscriber, _)| *subscriber);
    for of_subscriber in found.chunk_by(|(one, _), (other, _)| one == other) {
        let Some((&(subscriber, first), others)) = of_subscriber.split_first() else {
            continue;
        };
        let mut matched = Match::by_one(subscriber.clone(), first);
        for (_, subscription) in others {
            matched.add(subscription);
        }
        matched.identifiers.sort_unstable();
        out.push(matched);
    }
}
