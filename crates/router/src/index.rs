//! Subscriptions by topic, matched in pages.
//!
//! Invariant: `len` is the number of subscriptions, and `wildcard_len` counts those with wildcards.

use codec::{TopicFilter, TopicName};

use crate::compact_map::CompactMap;
use crate::overlap::{self, Match};
use crate::router::Subscription;
use crate::trie::Trie;

/// The subscriptions of many subscribers. Unlike [`Router`](crate::Router), it keeps no list of
/// each subscriber's filters. Deterministic: matches come in the order of `K`.
#[derive(Clone, Debug)]
pub struct SubscriptionIndex<K: Ord + Clone> {
    pub(crate) trie: Trie<CompactMap<K, Subscription>>,
    len: usize,
    wildcard_len: usize,
}

impl<K: Ord + Clone> Default for SubscriptionIndex<K> {
    fn default() -> Self {
        Self {
            trie: Trie::default(),
            len: 0,
            wildcard_len: 0,
        }
    }
}

impl<K: Ord + Clone> SubscriptionIndex<K> {
    /// Adds a subscription, or replaces the one that `subscriber` has with an identical filter and
    /// returns the old one [MQTT-3.8.4-3]. O(levels).
    pub fn insert(
        &mut self,
        subscriber: K,
        filter: &TopicFilter,
        subscription: Subscription,
    ) -> Option<Subscription> {
        let insert =
            |subscribers: &mut CompactMap<_, _>| subscribers.insert(subscriber, subscription);
        let replaced = self.trie.upsert(filter, insert).flatten();
        if replaced.is_none() {
            self.len += 1;
            self.wildcard_len += usize::from(filter.has_wildcards());
        }
        replaced
    }

    /// Removes and returns the subscription of `subscriber` with exactly this filter
    /// [MQTT-3.10.4-1]. O(levels).
    pub fn remove(&mut self, subscriber: &K, filter: &TopicFilter) -> Option<Subscription> {
        let removed = self.trie.update(filter, |slot| {
            let removed = slot.as_mut()?.remove(subscriber);
            slot.take_if(|subscribers| subscribers.is_empty());
            removed
        })??;
        self.len -= 1;
        self.wildcard_len -= usize::from(filter.has_wildcards());
        Some(removed)
    }

    /// Returns the subscription of `subscriber` with exactly this filter. O(levels).
    pub fn get(&self, subscriber: &K, filter: &TopicFilter) -> Option<&Subscription> {
        self.trie.get(filter)?.get(subscriber)
    }

    /// Replaces the contents of `out` with the first `max` subscribers of `topic` after `after`:
    /// one match per subscriber, in the order of `K`. Returns whether more subscribers follow.
    /// O(`max` per matching filter).
    ///
    /// Skips the No Local subscriptions of the subscriber for which `is_publisher` is true
    /// [MQTT-3.8.3-3]. Its other subscriptions match normally.
    pub fn route(
        &self,
        topic: &TopicName,
        after: Option<&K>,
        max: usize,
        is_publisher: impl Fn(&K) -> bool,
        out: &mut Vec<Match<K>>,
    ) -> bool {
        out.clear();
        // Most topics match a single filter, which needs no merging and no allocation.
        let (mut first, mut others) = (None, Vec::new());
        self.trie.for_each_match(topic, |subscribers| match first {
            None => first = Some(subscribers),
            Some(_) => others.push(subscribers),
        });
        let found = first.iter().chain(&others).flat_map(|subscribers| {
            subscribers
                .iter_after(after)
                .filter(|(subscriber, subscription)| {
                    !(subscription.options.no_local && is_publisher(subscriber))
                })
                .take(max.saturating_add(1))
        });
        if others.is_empty() {
            for (subscriber, subscription) in found {
                out.push(Match::by_one(subscriber.clone(), subscription));
            }
        } else {
            overlap::merge(found.collect(), out);
        }
        let has_more = out.len() > max;
        out.truncate(max);
        has_more
    }

    /// Returns how many subscriptions of `subscriber` match `topic`. O(matching filters).
    pub fn count_matching(&self, subscriber: &K, topic: &TopicName) -> usize {
        self.count_matching_if(subscriber, topic, |_| true)
    }

    /// Like [`Self::count_matching`], but counts only the subscriptions that `is_counted` accepts.
    pub(crate) fn count_matching_if(
        &self,
        subscriber: &K,
        topic: &TopicName,
        is_counted: impl Fn(&Subscription) -> bool,
    ) -> usize {
        let mut count = 0;
        self.trie.for_each_match(topic, |subscribers| {
            count += usize::from(subscribers.get(subscriber).is_some_and(&is_counted));
        });
        count
    }

    /// Returns the number of subscriptions with wildcards. O(1).
    #[must_use]
    pub fn wildcard_len(&self) -> usize {
        self.wildcard_len
    }

    /// Returns the total number of subscriptions. O(1).
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no subscriptions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use codec::{Qos, SubscriptionIdentifier, SubscriptionOptions};
    use proptest::prelude::*;

    use super::*;

    const FILTERS: [&str; 5] = ["a/b", "a/+", "#", "+/b", "other"];

    proptest! {
        #[test]
        fn pages_add_up_to_the_whole_match(
            subscriptions in prop::collection::vec((0..60_u8, 0..FILTERS.len(), any::<bool>()), 0..150),
            max in 1..20_usize,
        ) {
            let mut index = SubscriptionIndex::default();
            for (identifier, (subscriber, filter, no_local)) in (1..).zip(subscriptions) {
                let subscription = Subscription {
                    options: SubscriptionOptions {
                        no_local,
                        ..SubscriptionOptions::new(Qos::AtLeastOnce)
                    },
                    identifier: SubscriptionIdentifier::new(identifier),
                };
                let filter = TopicFilter::try_from(FILTERS[filter]).unwrap();
                index.insert(subscriber, &filter, subscription);
            }
            let topic = TopicName::try_from("a/b").unwrap();
            let is_publisher = |subscriber: &u8| *subscriber == 7;
            let (mut whole, mut page, mut paged) = (Vec::new(), Vec::new(), Vec::new());
            prop_assert!(!index.route(&topic, None, usize::MAX, is_publisher, &mut whole));
            loop {
                let after = paged.last().map(|matched: &Match<u8>| matched.subscriber);
                let has_more = index.route(&topic, after.as_ref(), max, is_publisher, &mut page);
                prop_assert!(page.len() == max || (!has_more && page.len() < max));
                paged.append(&mut page);
                prop_assert_eq!(has_more, paged.len() < whole.len());
                if !has_more {
                    break;
                }
            }
            prop_assert_eq!(paged, whole);
        }
    }
}
