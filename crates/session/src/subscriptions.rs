//! A client's topic filters and their options. Matching is done by the `router` crate.

use std::collections::{BTreeMap, btree_map};
use std::slice;

use codec::{Qos, TopicFilter};

use crate::event::{Output, Subscription};

/// Returns the QoS of a delivery: the lower of the published and granted QoS [MQTT-3.8.4-8].
#[must_use]
pub fn effective_qos(published: Qos, granted: Qos) -> Qos {
    published.min(granted)
}

/// Up to this many subscriptions are a sorted list. A tree allocates space for eleven entries, which
/// would dominate the memory of an offline session.
const FEW_MAX: usize = 16;

/// Filter → subscription, ordered so that all replicas iterate identically. The representation
/// depends only on the number of subscriptions, so equal sets compare equal.
///
/// Copy a filter with `detached`: its first `clone` allocates a reference count that stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subscriptions {
    Few(Vec<(TopicFilter, Subscription)>),
    #[expect(
        clippy::box_collection,
        reason = "keeps a session in a smaller allocation class"
    )]
    Many(Box<BTreeMap<TopicFilter, Subscription>>),
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Subscriptions {
    pub(crate) fn from_map(map: BTreeMap<TopicFilter, Subscription>) -> Self {
        if map.len() > FEW_MAX {
            return Self::Many(Box::new(map));
        }
        let mut list = Vec::with_capacity(map.len());
        list.extend(map);
        Self::Few(list)
    }

    pub(crate) fn to_map(&self) -> BTreeMap<TopicFilter, Subscription> {
        let pairs = self.iter();
        pairs
            .map(|(filter, subscription)| (filter.clone(), subscription.clone()))
            .collect()
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        match self {
            Self::Few(list) => Iter::Few(list.iter()),
            Self::Many(map) => Iter::Many(map.iter()),
        }
    }

    pub(crate) fn get(&self, filter: &TopicFilter) -> Option<&Subscription> {
        match self {
            Self::Few(list) => Some(&list.get(search(list, filter).ok()?)?.1),
            Self::Many(map) => map.get(filter),
        }
    }

    /// Adds a subscription or replaces the one with the identical filter [MQTT-3.8.4-3].
    pub(crate) fn subscribe(&mut self, filter: &TopicFilter, subscription: Subscription) -> Output {
        let current = match self {
            Self::Few(list) => search(list, filter)
                .ok()
                .and_then(|at| Some(&mut list.get_mut(at)?.1)),
            Self::Many(map) => map.get_mut(filter),
        };
        if let Some(current) = current {
            *current = subscription;
            return Output::Subscribed { existed: true };
        }
        // A subscription is long-lived, so it must not pin the read buffer of its SUBSCRIBE.
        let filter = filter.detached();
        match self {
            Self::Few(list) => {
                let at = search(list, &filter).unwrap_or_else(|vacant| vacant);
                list.reserve_exact(1);
                list.insert(at, (filter, subscription));
                if list.len() > FEW_MAX {
                    *self = Self::from_map(std::mem::take(list).into_iter().collect());
                }
            }
            Self::Many(map) => drop(map.insert(filter, subscription)),
        }
        Output::Subscribed { existed: false }
    }

    /// Removes the identical filter [MQTT-3.10.4-1].
    pub(crate) fn unsubscribe(&mut self, filter: &TopicFilter) -> Output {
        let existed = match self {
            Self::Few(list) => search(list, filter).map(|at| list.remove(at)).is_ok(),
            Self::Many(map) => {
                let existed = map.remove(filter).is_some();
                if map.len() <= FEW_MAX {
                    *self = Self::from_map(std::mem::take(map));
                }
                existed
            }
        };
        Output::Unsubscribed { existed }
    }
}

/// Returns the index of a filter in a sorted list, or its insertion point.
fn search(list: &[(TopicFilter, Subscription)], filter: &TopicFilter) -> Result<usize, usize> {
    list.binary_search_by(|(present, _)| present.cmp(filter))
}

/// The subscriptions in filter order.
pub(crate) enum Iter<'a> {
    Few(slice::Iter<'a, (TopicFilter, Subscription)>),
    Many(btree_map::Iter<'a, TopicFilter, Subscription>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a TopicFilter, &'a Subscription);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Few(list) => list.next().map(|(filter, value)| (filter, value)),
            Self::Many(map) => map.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Few(list) => list.size_hint(),
            Self::Many(map) => map.size_hint(),
        }
    }
}

impl ExactSizeIterator for Iter<'_> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next size class of the allocator is 256 bytes.
    #[test]
    fn a_session_is_small() {
        assert!(size_of::<crate::Session>() <= 224);
    }

    #[test]
    fn the_representation_depends_only_on_the_contents() {
        let (mut subscriptions, mut model) = (Subscriptions::default(), BTreeMap::new());
        let subscription = Subscription {
            options: codec::SubscriptionOptions::default(),
            identifier: None,
        };
        for number in (0..FEW_MAX + 3).chain(0..FEW_MAX + 3) {
            let filter = TopicFilter::try_from(number.to_string().as_str()).unwrap();
            if model.remove(&filter).is_some() {
                subscriptions.unsubscribe(&filter);
            } else {
                subscriptions.subscribe(&filter, subscription.clone());
                model.insert(filter, subscription.clone());
            }
            assert_eq!(subscriptions, Subscriptions::from_map(model.clone()));
        }
    }

    /// [MQTT-3.8.4-8]
    #[test]
    fn the_effective_qos_is_the_lower_one_for_all_nine_pairs() {
        use Qos::{AtLeastOnce as One, AtMostOnce as Zero, ExactlyOnce as Two};
        for (published, granted, effective) in [
            (Zero, Zero, Zero),
            (Zero, One, Zero),
            (Zero, Two, Zero),
            (One, Zero, Zero),
            (One, One, One),
            (One, Two, One),
            (Two, Zero, Zero),
            (Two, One, One),
            (Two, Two, Two),
        ] {
            assert_eq!(effective_qos(published, granted), effective);
        }
    }
}
