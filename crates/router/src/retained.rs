//! Retained messages by topic, with paginated lookup by filter.
//!
//! Topics are stored in one map in byte order, and a filter is matched by seeking: from a topic
//! that does not match, the search computes the smallest topic that could, and continues there.
//! This needs less memory than a trie,
//! keeps the order that pagination needs, and uses no recursion.
//!
//! Invariant: a search never skips a matching topic.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use codec::{TopicFilter, TopicName};

use crate::levels::split_first;

/// Work limit of one page: the sum of `VISIT_COST` and the length of each visited topic. About
/// 3,000 topics of typical length, or a few milliseconds.
const PAGE_COST_MAX: usize = 256 * 1024;
/// The fixed cost of visiting a topic, in addition to its length in bytes.
const VISIT_COST: usize = 64;

/// A topic as a map key, compared by its bytes.
#[derive(Clone, Debug)]
struct Key(TopicName);

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_bytes() == other.0.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.as_bytes().cmp(other.0.as_bytes())
    }
}

/// A map from topics to values, ordered deterministically by the topics' bytes.
#[derive(Clone, Debug)]
pub struct RetainedTree<V> {
    topics: BTreeMap<Key, V>,
}

/// One page of the topics that match a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<'a, V> {
    /// Topics with their values, in the order of their bytes.
    pub found: Vec<(&'a TopicName, &'a V)>,
    /// The topic after which the next page starts; `None` on the last page. An empty page is not
    /// necessarily the last.
    pub continue_after: Option<&'a TopicName>,
}

impl<V> Default for RetainedTree<V> {
    fn default() -> Self {
        Self {
            topics: BTreeMap::new(),
        }
    }
}

impl<V> RetainedTree<V> {
    /// Creates an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Puts a value at a topic and returns the one that it replaces [MQTT-3.3.1-5].
    ///
    /// Keeps no reference to the buffer behind `topic`. O(log len).
    pub fn insert(&mut self, topic: &TopicName, value: V) -> Option<V> {
        if let Some(present) = self.get_mut(topic) {
            return Some(std::mem::replace(present, value));
        }
        self.topics.insert(Key(topic.detached()), value)
    }

    /// Removes and returns the value at a topic [MQTT-3.3.1-6]. O(log len).
    pub fn remove(&mut self, topic: &TopicName) -> Option<V> {
        self.topics.remove(topic.as_bytes())
    }

    /// Returns the value at a topic. O(log len).
    #[must_use]
    pub fn get(&self, topic: &TopicName) -> Option<&V> {
        self.topics.get(topic.as_bytes())
    }

    /// Returns a mutable reference to the value at a topic. O(log len).
    #[must_use]
    pub fn get_mut(&mut self, topic: &TopicName) -> Option<&mut V> {
        self.topics.get_mut(topic.as_bytes())
    }

    /// Number of topics that have a value. O(1).
    #[must_use]
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Returns whether the tree is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Iterates over all topics in byte order.
    pub fn iter(&self) -> impl Iterator<Item = (&TopicName, &V)> {
        self.topics.iter().map(|(Key(topic), value)| (topic, value))
    }

    /// Returns up to `max` topics after `after` that match `filter`. A `max` of 0 counts as 1.
    ///
    /// A page also ends after visiting many topics that do not match, so that no filter can block
    /// the caller for long. Continue until `continue_after` is `None`. Changes made between two
    /// pages may or may not appear in later pages. A filter that starts with a wildcard matches no
    /// topic that starts with `$` [MQTT-4.7.2-1]. The filter is used as given, because shared
    /// subscriptions get no retained messages.
    #[must_use]
    pub fn matching(
        &self,
        filter: &TopicFilter,
        after: Option<&TopicName>,
        max: usize,
    ) -> Page<'_, V> {
        let mut found = Vec::new();
        let mut cost = 0_usize;
        let mut seek = Vec::new();
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.as_bytes()));
        let mut topics = self.topics.range::<[u8], _>((start, Bound::Unbounded));
        while let Some((Key(topic), value)) = topics.next() {
            match visit(filter.as_bytes(), topic.as_bytes(), &mut seek) {
                Outcome::Match => found.push((topic, value)),
                Outcome::Next => {}
                Outcome::Seek => {
                    debug_assert!(seek.as_slice() > topic.as_bytes(), "a seek goes forward");
                    let from = Bound::Included(seek.as_slice());
                    topics = self.topics.range::<[u8], _>((from, Bound::Unbounded));
                }
                Outcome::End => break,
            }
            cost = cost.saturating_add(VISIT_COST + topic.as_bytes().len());
            if found.len() >= max.max(1) || cost >= PAGE_COST_MAX {
                let continue_after = Some(topic);
                return Page {
                    found,
                    continue_after,
                };
            }
        }
        Page {
            found,
            continue_after: None,
        }
    }
}

/// How a search continues after visiting a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The topic matches; continue with the next one.
    Match,
    /// The topic does not match; continue with the next one.
    Next,
    /// Continue at the first topic at or after the seek key. No topic before it can match.
    Seek,
    /// The search ends: no later topic can match.
    End,
}

/// Compares a topic with a filter, level by level. For `Seek`, writes the key to `seek`.
fn visit(filter: &[u8], topic: &[u8], seek: &mut Vec<u8>) -> Outcome {
    if topic.starts_with(b"$") && matches!(filter.first(), Some(b'+' | b'#')) {
        return seek_to(seek, &[], b"%");
    }
    let (mut wanted, mut rest) = (Some(filter), Some(topic));
    // End offsets of the last level compared, and of the last level matched by a `+`.
    let (mut end, mut plus_end) = (0, None);
    loop {
        let (levels, text) = match (wanted, rest) {
            // `#` matches any remainder, including none (the parent level).
            (Some(b"#"), _) | (None, None) => return Outcome::Match,
            // The next topic may have different text at the last `+`.
            (Some(_), None) => return Outcome::Next,
            // Every other topic that continues from here is also too long.
            (None, Some(_)) => return seek_past(seek, topic, end),
            (Some(levels), Some(text)) => (levels, text),
        };
        let start = topic.len() - text.len();
        let (level, levels_after) = split_first(levels);
        let (word, text_after) = split_first(text);
        if level != b"+" && level != word {
            let (before, text) = topic.split_at(start);
            return seek_to_level(seek, before, text, level, levels_after)
                .unwrap_or_else(|| plus_end.map_or(Outcome::End, |at| seek_past(seek, topic, at)));
        }
        end = start + word.len();
        if level == b"+" {
            plus_end = Some(end);
        }
        (wanted, rest) = (levels_after, text_after);
    }
}

/// Seeks to the smallest possible match that has `level` where this topic has `text`: `level`
/// itself if the filter may end there, otherwise `level/`. Returns `None` if the search has already
/// passed it.
fn seek_to_level(
    seek: &mut Vec<u8>,
    before: &[u8],
    text: &[u8],
    level: &[u8],
    levels_after: Option<&[u8]>,
) -> Option<Outcome> {
    let may_end = levels_after.is_none_or(|levels| levels == b"#");
    if may_end && level > text {
        return Some(seek_to(seek, before, level));
    }
    levels_after?;
    let outcome = seek_to(seek, before, level);
    seek.push(b'/');
    let ahead = seek.get(before.len()..).is_some_and(|bytes| bytes > text);
    ahead.then_some(outcome)
}

/// Seeks past every topic that starts with `topic[..end]` followed by `/`.
fn seek_past(seek: &mut Vec<u8>, topic: &[u8], end: usize) -> Outcome {
    // `0` is the byte after `/`.
    seek_to(seek, topic.get(..end).unwrap_or_default(), b"0")
}

fn seek_to(seek: &mut Vec<u8>, before: &[u8], then: &[u8]) -> Outcome {
    seek.clear();
    seek.extend_from_slice(before);
    seek.extend_from_slice(then);
    Outcome::Seek
}
