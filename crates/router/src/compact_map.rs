//! An ordered map optimized for one or a few entries.
//!
//! A `BTreeMap` allocates space for eleven entries on its first insert, and a trie of a million
//! filters has millions of maps with a single entry. A sorted list needs a tenth of that memory,
//! but moves half of its entries per insert, so a map that grows becomes a `BTreeMap`.
//!
//! Invariants: entries are in strictly ascending key order; `Few` holds at most [`FEW_MAX`].

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum number of entries kept as a list; one more converts it to a tree.
const FEW_MAX: usize = 16;
/// A tree that shrinks to this size is converted back to a list. Half of `FEW_MAX`, so that a map
/// near the threshold is not converted on every call.
const SHRINK_THRESHOLD: usize = FEW_MAX / 2;

/// A map from `K` to `V`, iterated in the order of `K`.
#[derive(Clone, Debug)]
pub(crate) enum CompactMap<K, V> {
    /// Few entries, as a list sorted by key.
    Few(Vec<(K, V)>),
    /// Many entries, as a tree. Boxed to keep the common small map small.
    Many(Box<Tree<K, V>>),
}

/// The representation of a large map.
#[derive(Clone, Debug)]
pub(crate) struct Tree<K, V>(BTreeMap<K, V>);

impl<K, V> Default for CompactMap<K, V> {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl<K: Ord, V> CompactMap<K, V> {
    /// Returns the number of entries. O(1).
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Few(list) => list.len(),
            Self::Many(tree) => tree.0.len(),
        }
    }

    /// Returns whether the map is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value at `key`. O(log len).
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(list) => {
                let at = position(list, key).ok()?;
                list.get(at).map(|(_, value)| value)
            }
            Self::Many(tree) => tree.0.get(key),
        }
    }

    /// Returns a mutable reference to the value at `key`. O(log len).
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(list) => {
                let at = position(list, key).ok()?;
                list.get_mut(at).map(|(_, value)| value)
            }
            Self::Many(tree) => tree.0.get_mut(key),
        }
    }

    /// Puts `value` at `key` and returns the value it replaced. O(log len).
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Self::Many(tree) = self {
            return tree.0.insert(key, value);
        }
        if let Some(present) = self.get_mut(&key) {
            return Some(std::mem::replace(present, value));
        }
        self.grow_if_full();
        match self {
            Self::Few(list) => {
                let at = position(list, &key).unwrap_or_else(|vacant| vacant);
                // Double from 1; `Vec` would start with a capacity of 4.
                if list.len() == list.capacity() {
                    list.reserve_exact(list.len().max(1));
                }
                list.insert(at, (key, value));
            }
            Self::Many(tree) => {
                tree.0.insert(key, value);
            }
        }
        None
    }

    /// Removes the entry at `key`. O(log len).
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Few(list) => {
                let at = position(list, key).ok()?;
                Some(list.remove(at).1)
            }
            Self::Many(tree) => {
                let removed = tree.0.remove(key);
                self.shrink_if_small();
                removed
            }
        }
    }

    /// Iterates over the entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let (list, tree) = match self {
            Self::Few(list) => (list.as_slice(), None),
            Self::Many(tree) => (Default::default(), Some(&tree.0)),
        };
        let listed = list.iter().map(|(key, value)| (key, value));
        listed.chain(tree.into_iter().flatten())
    }

    /// Iterates in key order over the entries after `after`. Starts in O(log len).
    pub(crate) fn iter_after(&self, after: Option<&K>) -> impl Iterator<Item = (&K, &V)> {
        let (list, tree) = match self {
            Self::Few(list) => {
                let start = list.partition_point(|(key, _)| Some(key) <= after);
                (list.get(start..).unwrap_or_default(), None)
            }
            Self::Many(tree) => {
                let start = after.map_or(Bound::Unbounded, Bound::Excluded);
                let range = tree.0.range::<K, _>((start, Bound::Unbounded));
                (Default::default(), Some(range))
            }
        };
        let listed = list.iter().map(|(key, value)| (key, value));
        listed.chain(tree.into_iter().flatten())
    }

    /// Returns the entry at `index` in key order. O(1) in a list, O(`index`) in a tree.
    pub(crate) fn nth(&self, index: usize) -> Option<(&K, &V)> {
        match self {
            Self::Few(list) => list.get(index).map(|(key, value)| (key, value)),
            Self::Many(tree) => tree.0.iter().nth(index),
        }
    }

    fn grow_if_full(&mut self) {
        if let Self::Few(list) = self
            && list.len() >= FEW_MAX
        {
            let tree = std::mem::take(list).into_iter().collect();
            *self = Self::Many(Box::new(Tree(tree)));
        }
    }

    fn shrink_if_small(&mut self) {
        if let Self::Many(tree) = self
            && tree.0.len() <= SHRINK_THRESHOLD
        {
            let list = std::mem::take(&mut tree.0).into_iter().collect();
            *self = Self::Few(list);
        }
    }
}

/// Returns the index of `key` in a sorted list, or its insertion point.
fn position<K: Borrow<Q>, V, Q: Ord + ?Sized>(list: &[(K, V)], key: &Q) -> Result<usize, usize> {
    list.binary_search_by(|(present, _)| present.borrow().cmp(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u8, u32),
        Remove(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (0..40u8, any::<u32>()).prop_map(|(key, value)| Step::Insert(key, value)),
            6 => (0..40u8).prop_map(Step::Remove),
        ]
    }

    proptest! {
        /// Conversions between list and tree do not change behavior.
        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec(step(), 0..300)) {
            let mut map = CompactMap::default();
            let mut model = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Insert(key, value) => {
                        prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                    Step::Remove(key) => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.is_empty(), model.is_empty());
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!((0..40).all(|key| map.get(&key) == model.get(&key)));
                prop_assert!((0..41).all(|at| map.nth(at) == model.iter().nth(at)));
                let few = matches!(&map, CompactMap::Few(list) if list.len() <= FEW_MAX);
                prop_assert!(few || map.len() > SHRINK_THRESHOLD);
            }
        }
    }

    #[test]
    fn a_small_map_is_as_large_as_a_list() {
        assert_eq!(size_of::<CompactMap<u64, u64>>(), size_of::<Vec<u64>>());
        assert_eq!(
            size_of::<Option<CompactMap<u64, u64>>>(),
            size_of::<Vec<u64>>()
        );
    }

    #[test]
    fn the_first_entry_allocates_room_for_one() {
        let mut map = CompactMap::default();
        map.insert(1u64, 1u64);
        assert!(matches!(&map, CompactMap::Few(list) if list.capacity() == 1));
    }
}
