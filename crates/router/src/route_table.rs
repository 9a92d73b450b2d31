//! Maps topic filters to the targets (shards or nodes) that have a subscription to them.
//!
//! Every node has a route table, and consults it for each PUBLISH. It may list a target that no
//! longer has a match, but must never omit one that does. The caller ensures this by the order of
//! its updates.
//!
//! Invariant: every stored count is above 0, and `len` is the number of counts.

use codec::{TopicFilter, TopicName};

use crate::compact_map::CompactMap;
use crate::trie::Trie;

/// A map from topic filters to reference-counted targets, which a node uses to decide where to send
/// a message.
#[derive(Clone, Debug)]
pub struct RouteTable<T: Ord + Copy> {
    /// The reference count for each filter and target.
    trie: Trie<CompactMap<T, u64>>,
    len: usize,
}

impl<T: Ord + Copy> Default for RouteTable<T> {
    fn default() -> Self {
        Self {
            trie: Trie::default(),
            len: 0,
        }
    }
}

impl<T: Ord + Copy> RouteTable<T> {
    /// Creates an empty route table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a reference from `filter` to `target`. Returns true if it is the first.
    ///
    /// Keeps no reference to the buffer behind `filter`. O(levels).
    pub fn add(&mut self, filter: &TopicFilter, target: T) -> bool {
        let is_new = self.trie.upsert(filter, |targets| {
            if let Some(count) = targets.get_mut(&target) {
                *count += 1;
                return false;
            }
            targets.insert(target, 1);
            true
        });
        let is_new = is_new.unwrap_or(false);
        self.len += usize::from(is_new);
        is_new
    }

    /// Removes a reference from `filter` to `target`. Returns true if it was the last, and false if
    /// others remain or there was none. O(levels).
    pub fn remove(&mut self, filter: &TopicFilter, target: T) -> bool {
        let gone = self.trie.update(filter, |slot| {
            let targets = slot.as_mut()?;
            let count = targets.get_mut(&target)?;
            *count -= 1;
            if *count > 0 {
                return None;
            }
            targets.remove(&target);
            slot.take_if(|targets| targets.is_empty());
            Some(())
        });
        let gone = gone.flatten().is_some();
        self.len -= usize::from(gone);
        gone
    }

    /// Replaces the contents of `out` with the targets that have a filter matching `topic`, sorted
    /// and without duplicates.
    pub fn route(&self, topic: &TopicName, out: &mut Vec<T>) {
        self.route_and_count(topic, out);
    }

    /// Like [`Self::route`], and returns the number of filters that match. The work of delivering a
    /// message grows with that number.
    pub fn route_and_count(&self, topic: &TopicName, out: &mut Vec<T>) -> usize {
        out.clear();
        let mut filters = 0;
        self.trie.for_each_match(topic, |targets| {
            filters += 1;
            out.extend(targets.iter().map(|(target, _)| *target));
        });
        if !out.is_sorted_by(|a, b| a < b) {
            out.sort_unstable();
            out.dedup();
        }
        filters
    }

    /// Returns the number of distinct pairs of filter and target. O(1).
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::try_from(text).unwrap()
    }

    fn route(table: &RouteTable<u32>, topic: &str) -> Vec<u32> {
        // The old content must not survive.
        let mut out = vec![99];
        table.route(&TopicName::try_from(topic).unwrap(), &mut out);
        out
    }

    #[test]
    fn a_target_stays_until_its_last_subscription_goes() {
        let mut table = RouteTable::new();
        assert!(table.add(&filter("a/+"), 1));
        assert!(!table.add(&filter("a/+"), 1));
        assert!(table.add(&filter("a/+"), 2));
        assert_eq!(table.len(), 2);
        assert!(!table.remove(&filter("a/+"), 1));
        assert_eq!(route(&table, "a/b"), [1, 2]);
        assert!(table.remove(&filter("a/+"), 1));
        assert_eq!(route(&table, "a/b"), [2]);
        assert!(!table.remove(&filter("a/+"), 1), "it is gone already");
        assert!(table.remove(&filter("a/+"), 2));
        assert!(table.is_empty());
    }

    #[test]
    fn counts_of_different_filters_are_apart() {
        let mut table = RouteTable::new();
        table.add(&filter("a"), 1);
        table.add(&filter("+"), 1);
        assert!(!table.remove(&filter("#"), 1));
        assert!(table.remove(&filter("a"), 1));
        assert_eq!(route(&table, "a"), [1]);
    }

    #[test]
    fn targets_come_ascending_and_once() {
        let mut table = RouteTable::new();
        for (text, target) in [("a", 9), ("a", 3), ("#", 4), ("+", 3), ("a/#", 1), ("b", 7)] {
            table.add(&filter(text), target);
        }
        assert_eq!(route(&table, "a"), [1, 3, 4, 9]);
        assert_eq!(route(&table, "$a"), [0u32; 0]);
        let topic = TopicName::try_from("a").unwrap();
        assert_eq!(table.route_and_count(&topic, &mut Vec::new()), 4);
    }
}
