//! The trie of topic levels: one value per topic filter, found by topic name.
//!
//! The trie has a node only where a filter ends or filters diverge, and a node holds all levels that
//! lead to it from its parent. A filter therefore costs its length and at most two nodes, however
//! many levels it has. `+` has its own slot in a node. The value of a filter that ends in `#` is
//! stored in the node of its parent level, since it matches that level too. Nodes are stored in one
//! vector and refer to each other by index. Dropping, pruning and matching are iterative, so no
//! topic can overflow the stack.
//!
//! Invariants:
//! - Every `NodeId` in a node refers to a node in use; each node but the root has one parent.
//! - A node other than the root has a value or at least two children. The root has no tail.
//! - `filters` is the number of values.

use std::num::NonZeroUsize;

use codec::{TopicFilter, TopicName};

use crate::compact_map::CompactMap;
use crate::levels::{self, Levels, split_first};

/// The index of a node, counted from 1 so that `Option<NodeId>` needs no extra space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeId(NonZeroUsize);

impl NodeId {
    /// The node above the first level.
    const ROOT: Self = Self(NonZeroUsize::MIN);

    /// The id of the node at list position `position`.
    fn at(position: usize) -> Self {
        Self(NonZeroUsize::MIN.saturating_add(position))
    }

    fn position(self) -> usize {
        self.0.get() - 1
    }
}

/// One or more consecutive levels of one or more filters.
#[derive(Clone, Debug)]
struct Node<V> {
    /// The levels of this node after the first one, by which its parent finds it.
    tail: Option<Box<[u8]>>,
    /// The next levels that are plain text, by that text.
    children: CompactMap<Box<[u8]>, NodeId>,
    /// The next level `+`.
    plus: Option<NodeId>,
    /// The value of the filter that ends here.
    exact: Option<V>,
    /// The value of the filter that continues with `#`.
    subtree: Option<V>,
}

impl<V> Default for Node<V> {
    fn default() -> Self {
        Self {
            tail: None,
            children: CompactMap::default(),
            plus: None,
            exact: None,
            subtree: None,
        }
    }
}

impl<V> Node<V> {
    fn child(&self, level: &[u8]) -> Option<NodeId> {
        match level {
            b"+" => self.plus,
            text => self.children.get(text).copied(),
        }
    }

    fn link(&mut self, level: &[u8], child: NodeId) {
        match level {
            b"+" => self.plus = Some(child),
            text => {
                self.children.insert(text.into(), child);
            }
        }
    }

    fn unlink(&mut self, level: &[u8]) {
        match level {
            b"+" => self.plus = None,
            text => {
                self.children.remove(text);
            }
        }
    }

    fn slot(&mut self, ending: Ending) -> &mut Option<V> {
        match ending {
            Ending::Exact => &mut self.exact,
            Ending::Subtree => &mut self.subtree,
        }
    }

    fn has_value(&self) -> bool {
        self.exact.is_some() || self.subtree.is_some()
    }

    fn is_empty(&self) -> bool {
        !self.has_value() && self.plus.is_none() && self.children.is_empty()
    }

    /// Returns the only child and its first level, if this node does nothing but lead to it.
    fn only_child(&self) -> Option<(&[u8], NodeId)> {
        if self.has_value() {
            return None;
        }
        match (self.plus, self.children.len()) {
            (Some(child), 0) => Some((b"+", child)),
            (None, 1) => {
                let (level, child) = self.children.nth(0)?;
                Some((level, *child))
            }
            _ => None,
        }
    }
}

/// Which of its last node's two value slots a filter uses.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Exact,
    Subtree,
}

/// Splits `filter` into the levels before a final `#`, if any, and its ending.
///
/// Only the last level of a filter can be `#`, and then it fills that level [MQTT-4.7.1-1].
fn path(filter: &TopicFilter) -> (Levels<'_>, Ending) {
    match filter.as_bytes() {
        b"#" => (None, Ending::Subtree),
        [parent @ .., b'/', b'#'] => (Some(parent), Ending::Subtree),
        levels => (Some(levels), Ending::Exact),
    }
}

/// The node at which a filter ends.
struct Found<'filter> {
    id: NodeId,
    /// The parent of the node, and the level by which it finds the node. `None` for the root.
    link: Option<(NodeId, &'filter [u8])>,
}

/// A map from topic filters to `V`, searched by topic name.
#[derive(Clone, Debug)]
pub(crate) struct Trie<V> {
    /// The root is first. Nodes in `free` are empty and unreferenced.
    nodes: Vec<Node<V>>,
    free: Vec<NodeId>,
    filters: usize,
}

impl<V> Default for Trie<V> {
    fn default() -> Self {
        Self {
            nodes: vec![Node::default()],
            free: Vec::new(),
            filters: 0,
        }
    }
}

impl<V> Trie<V> {
    /// Returns the value of exactly this filter. O(levels).
    pub(crate) fn get(&self, filter: &TopicFilter) -> Option<&V> {
        let (levels, ending) = path(filter);
        let node = self.node(self.find(levels)?.id)?;
        match ending {
            Ending::Exact => node.exact.as_ref(),
            Ending::Subtree => node.subtree.as_ref(),
        }
    }

    /// Changes the value of `filter`, starting from `V::default()` if it has none yet. O(levels).
    ///
    /// Always `Some`: a `None` would mean a broken invariant, which debug builds assert.
    pub(crate) fn upsert<R>(
        &mut self,
        filter: &TopicFilter,
        change: impl FnOnce(&mut V) -> R,
    ) -> Option<R>
    where
        V: Default,
    {
        let (mut rest, ending) = path(filter);
        let mut id = NodeId::ROOT;
        while let Some(levels) = rest {
            (id, rest) = self.descend_or_add(id, levels)?;
        }
        let slot = self.node_mut(id)?.slot(ending);
        let is_new = slot.is_none();
        let result = change(slot.get_or_insert_default());
        self.filters += usize::from(is_new);
        Some(result)
    }

    /// Changes the value of `filter` if it has one. If `change` removes the value, the nodes that
    /// only this filter needed are freed. O(levels).
    pub(crate) fn update<R>(
        &mut self,
        filter: &TopicFilter,
        change: impl FnOnce(&mut Option<V>) -> R,
    ) -> Option<R> {
        let (levels, ending) = path(filter);
        let found = self.find(levels)?;
        let slot = self.node_mut(found.id)?.slot(ending);
        if slot.is_none() {
            return None;
        }
        let result = change(slot);
        if slot.is_none() {
            self.filters -= 1;
            self.prune(&found);
        }
        Some(result)
    }

    /// Calls `visit` with the value of each filter that matches `topic`, in an order that depends
    /// on the filters and the topic alone.
    pub(crate) fn for_each_match<'trie>(
        &'trie self,
        topic: &TopicName,
        mut visit: impl FnMut(&'trie V),
    ) {
        let mut branches = Branches::default();
        let mut next = self.first_step(topic, &mut branches, &mut visit);
        while let Some((id, rest)) = next {
            next = self.step(id, rest, &mut branches, &mut visit);
            if next.is_none() {
                next = branches.pop();
            }
        }
    }

    /// Takes the step from the root, where a topic that starts with `$` skips the wildcards
    /// [MQTT-4.7.2-1].
    fn first_step<'trie, 'topic>(
        &'trie self,
        topic: &'topic TopicName,
        branches: &mut Branches<'topic>,
        visit: &mut impl FnMut(&'trie V),
    ) -> Option<Branch<'topic>> {
        if !topic.starts_with_dollar() {
            return self.step(NodeId::ROOT, Some(topic.as_bytes()), branches, visit);
        }
        let (level, rest) = split_first(topic.as_bytes());
        let child = self.node(NodeId::ROOT)?.children.get(level)?;
        Some((*child, rest))
    }

    /// Visits the matches at one node and returns the next branch. Pushes a second branch, if any,
    /// to `branches`.
    fn step<'trie, 'topic>(
        &'trie self,
        id: NodeId,
        rest: Levels<'topic>,
        branches: &mut Branches<'topic>,
        visit: &mut impl FnMut(&'trie V),
    ) -> Option<Branch<'topic>> {
        let node = self.node(id)?;
        let rest = levels::strip_matching(node.tail.as_deref(), rest)?;
        // `#` matches any remainder, including none (the parent level).
        if let Some(value) = &node.subtree {
            visit(value);
        }
        let Some(levels) = rest else {
            if let Some(value) = &node.exact {
                visit(value);
            }
            return None;
        };
        let (level, after) = split_first(levels);
        let text = node.children.get(level).map(|child| (*child, after));
        let plus = node.plus.map(|child| (child, after));
        match (text, plus) {
            (Some(text), Some(plus)) => {
                branches.push(plus);
                Some(text)
            }
            (Some(only), None) | (None, Some(only)) => Some(only),
            (None, None) => None,
        }
    }

    /// Returns the node that ends with exactly these levels.
    fn find<'filter>(&self, mut rest: Levels<'filter>) -> Option<Found<'filter>> {
        let mut found = Found {
            id: NodeId::ROOT,
            link: None,
        };
        while let Some(levels) = rest {
            let (level, after) = split_first(levels);
            let child = self.node(found.id)?.child(level)?;
            let fork = levels::fork(self.node(child)?.tail.as_deref(), after);
            if fork.left.is_some() {
                return None;
            }
            found = Found {
                id: child,
                link: Some((found.id, level)),
            };
            rest = fork.right;
        }
        Some(found)
    }

    /// Returns the child of `parent` that holds the first of `levels`, and the levels that follow
    /// that child. Adds the child if there is none, and divides it if `levels` leave it halfway.
    fn descend_or_add<'filter>(
        &mut self,
        parent: NodeId,
        levels: &'filter [u8],
    ) -> Option<(NodeId, Levels<'filter>)> {
        let (level, after) = split_first(levels);
        let Some(child) = self.node(parent)?.child(level) else {
            return Some((self.add_child(parent, level, after)?, None));
        };
        let fork = levels::fork(self.node(child)?.tail.as_deref(), after);
        let rest = fork.right;
        let Some(lower_levels) = fork.left else {
            return Some((child, rest));
        };
        let (upper_tail, lower_levels) = (fork.common.map(<[u8]>::to_vec), lower_levels.to_vec());
        let (lower_level, lower_tail) = split_first(&lower_levels);
        let upper = self.add_child(parent, level, upper_tail.as_deref())?;
        self.node_mut(upper)?.link(lower_level, child);
        self.node_mut(child)?.tail = lower_tail.map(Box::from);
        Some((upper, rest))
    }

    /// Adds an empty node, which replaces any child that `parent` has under `level`.
    fn add_child(&mut self, parent: NodeId, level: &[u8], tail: Levels<'_>) -> Option<NodeId> {
        let child = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            NodeId::at(self.nodes.len() - 1)
        });
        self.node_mut(child)?.tail = tail.map(Box::from);
        self.node_mut(parent)?.link(level, child);
        Some(child)
    }

    /// Restores the invariants after a node has lost a value.
    fn prune(&mut self, found: &Found<'_>) {
        let Some((parent, level)) = found.link else {
            return;
        };
        if !self.free_if_empty(found.id) {
            self.absorb_only_child(found.id);
            return;
        }
        if let Some(node) = self.node_mut(parent) {
            node.unlink(level);
        }
        self.absorb_only_child(parent);
    }

    /// Merges a node with its child, if the node does nothing but lead to that child.
    fn absorb_only_child(&mut self, id: NodeId) -> Option<()> {
        if id == NodeId::ROOT {
            return None;
        }
        let node = self.node(id)?;
        let (level, child) = node.only_child()?;
        let child_tail = self.node(child)?.tail.as_deref();
        let tail = Some(levels::join(node.tail.as_deref(), level, child_tail));
        let merged = std::mem::take(self.node_mut(child)?);
        *self.node_mut(id)? = Node { tail, ..merged };
        self.free_node(child);
        Some(())
    }

    fn free_if_empty(&mut self, id: NodeId) -> bool {
        let is_empty = self.node(id).is_some_and(Node::is_empty);
        if is_empty {
            self.free_node(id);
        }
        is_empty
    }

    fn free_node(&mut self, id: NodeId) {
        debug_assert!(id != NodeId::ROOT, "the root is never freed");
        if let Some(node) = self.node_mut(id) {
            // Frees the capacity of the emptied child list.
            *node = Node::default();
            self.free.push(id);
        }
    }

    /// Returns the node `id`. `None` would mean a broken invariant, and is treated as no match.
    fn node(&self, id: NodeId) -> Option<&Node<V>> {
        let node = self.nodes.get(id.position());
        debug_assert!(node.is_some(), "{id:?} names no node");
        node
    }

    /// Returns the node `id` mutably; `None` as for [`Trie::node`].
    fn node_mut(&mut self, id: NodeId) -> Option<&mut Node<V>> {
        let node = self.nodes.get_mut(id.position());
        debug_assert!(node.is_some(), "{id:?} names no node");
        node
    }
}

/// A node, and the levels of the topic that follow the node's first level.
type Branch<'topic> = (NodeId, Levels<'topic>);

/// Number of pending branches stored without allocating. Publishing is the hot path, and a topic
/// rarely matches both a `+` and a literal level more than a few times.
const INLINE_BRANCHES: usize = 16;

/// A stack of the branches still to visit. At most one for each level of the topic.
#[derive(Default)]
struct Branches<'topic> {
    inline: [Option<Branch<'topic>>; INLINE_BRANCHES],
    /// Number of `inline` slots in use; all of them while `spilled` is not empty.
    len: usize,
    spilled: Vec<Branch<'topic>>,
}

impl<'topic> Branches<'topic> {
    fn push(&mut self, branch: Branch<'topic>) {
        match self.inline.get_mut(self.len) {
            Some(slot) => {
                *slot = Some(branch);
                self.len += 1;
            }
            None => self.spilled.push(branch),
        }
    }

    fn pop(&mut self) -> Option<Branch<'topic>> {
        if let Some(branch) = self.spilled.pop() {
            return Some(branch);
        }
        self.len = self.len.checked_sub(1)?;
        self.inline.get_mut(self.len)?.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::try_from(text).unwrap()
    }

    fn matches(filters: &[&str], topic: &str) -> Vec<String> {
        let mut trie = Trie::<String>::default();
        for text in filters {
            trie.upsert(&filter(text), |value| value.push_str(text))
                .unwrap();
        }
        let mut found = Vec::new();
        let topic = TopicName::try_from(topic).unwrap();
        trie.for_each_match(&topic, |value| found.push(value.clone()));
        found.sort();
        found
    }

    fn check(filter: &str, matching: &[&str], others: &[&str]) {
        for topic in matching {
            assert_eq!(
                matches(&[filter], topic),
                [filter],
                "{filter} matches {topic}"
            );
        }
        for topic in others {
            assert!(
                matches(&[filter], topic).is_empty(),
                "{filter} does not match {topic}"
            );
        }
    }

    impl<V> Trie<V> {
        /// Checks the module's invariants by traversing the whole trie.
        fn check_invariants(&self) {
            let mut named = BTreeSet::new();
            let mut todo = vec![NodeId::ROOT];
            let mut filters = 0;
            while let Some(id) = todo.pop() {
                assert!(named.insert(id.position()), "{id:?} is named once");
                let node = &self.nodes[id.position()];
                assert!(
                    id == NodeId::ROOT || !(node.is_empty() || node.only_child().is_some()),
                    "{id:?} has a value or two children"
                );
                filters += usize::from(node.exact.is_some()) + usize::from(node.subtree.is_some());
                todo.extend(node.plus);
                todo.extend(node.children.iter().map(|(_, child)| *child));
            }
            for id in &self.free {
                assert!(named.insert(id.position()), "{id:?} is free and named");
                assert!(self.nodes[id.position()].is_empty());
            }
            assert_eq!(named.len(), self.nodes.len(), "each node is in use or free");
            assert_eq!(filters, self.filters);
        }

        fn nodes_in_use(&self) -> usize {
            self.nodes.len() - self.free.len()
        }
    }

    /// [MQTT-4.7.1-1], the examples of section 4.7.1.2.
    #[test]
    fn a_hash_matches_its_parent_level_and_all_below() {
        check(
            "sport/tennis/player1/#",
            &[
                "sport/tennis/player1",
                "sport/tennis/player1/",
                "sport/tennis/player1/ranking",
                "sport/tennis/player1/score/wimbledon",
            ],
            &[
                "sport/tennis",
                "sport/tennis/player2",
                "sport/tennis/player10",
                "sport",
            ],
        );
        check(
            "sport/#",
            &["sport", "sport/", "sport/a/b"],
            &["sports", "/sport", "Sport"],
        );
        check("#", &["a", "/", "a/b/c", "//", " "], &["$SYS", "$SYS/a"]);
        check("/#", &["/", "/a", "//", "/a/b"], &["a", "a/"]);
    }

    /// [MQTT-4.7.1-2], the examples of section 4.7.1.3.
    #[test]
    fn a_plus_matches_exactly_one_level() {
        check(
            "sport/tennis/+",
            &[
                "sport/tennis/player1",
                "sport/tennis/player2",
                "sport/tennis/",
            ],
            &["sport/tennis/player1/ranking", "sport/tennis", "sport"],
        );
        check(
            "sport/+",
            &["sport/", "sport/a"],
            &["sport", "sport/a/", "sport//"],
        );
        check("+", &["finance", " "], &["/finance", "finance/", "/"]);
        check(
            "+/+",
            &["/finance", "/", "a/", "a/b"],
            &["finance", "a/b/c", "//"],
        );
        check("/+", &["/finance", "/"], &["finance", "//"]);
        check(
            "+/tennis/#",
            &["a/tennis", "/tennis/b/c"],
            &["tennis", "a/b/tennis"],
        );
        check("+/#", &["a", "a/b", "/"], &["$a", "$a/b"]);
        check("a/+/+/d", &["a/b/c/d", "a///d"], &["a/b/d", "a/b/c/d/e"]);
    }

    /// [MQTT-4.7.3-4], the rules of section 4.7.3.
    #[test]
    fn levels_are_compared_byte_by_byte() {
        check(
            "ACCOUNTS",
            &["ACCOUNTS"],
            &["Accounts", "ACCOUNTS/", "/ACCOUNTS", "ACCOUNTS "],
        );
        check(
            "Accounts payable",
            &["Accounts payable"],
            &["Accounts  payable"],
        );
        check("a//b", &["a//b"], &["a/b", "a///b", "/a/b"]);
        check("/", &["/"], &["//", "a/", "/a"]);
        // One letter, composed and decomposed.
        check("\u{e9}", &["\u{e9}"], &["e\u{301}"]);
    }

    #[test]
    fn all_filters_that_match_are_visited_once() {
        let filters = [
            "#", "+", "+/#", "+/+", "+/b", "a", "a/#", "a/+", "a/b", "a/b/#", "a/+/#", "b/#",
            "+/+/#",
        ];
        assert_eq!(
            matches(&filters, "a/b"),
            [
                "#", "+/#", "+/+", "+/+/#", "+/b", "a/#", "a/+", "a/+/#", "a/b", "a/b/#"
            ]
        );
        assert_eq!(matches(&filters, "a"), ["#", "+", "+/#", "a", "a/#"]);
    }

    #[test]
    fn the_deepest_topic_needs_no_stack() {
        let deep = "/".repeat(65_535);
        let plus = vec!["+"; 32_768].join("/");
        let topic = TopicName::try_from(deep.as_str()).unwrap();
        let mut trie = Trie::<u32>::default();
        let filters = [
            filter(&deep),
            filter(&"/".repeat(65_534)),
            filter(&plus),
            filter("/#"),
        ];
        for each in &filters {
            trie.upsert(each, |count| *count += 1).unwrap();
        }
        let mut found = 0;
        trie.for_each_match(&topic, |count| found += count);
        assert_eq!(found, 2);
        for each in &filters {
            trie.update(each, |slot| *slot = None).unwrap();
        }
        trie.check_invariants();
        assert_eq!(trie.nodes_in_use(), 1);
        trie.upsert(&filters[0], |count| *count += 1).unwrap();
        drop(trie);
    }

    /// Every combination of a text and a `+` at each level: more open branches than fit inline.
    #[test]
    fn more_open_branches_than_fit_inline_are_all_gone() {
        const LEVELS: u32 = 11;
        let mut trie = Trie::<u32>::default();
        for bits in 0..1u32 << LEVELS {
            let level = |at| if bits >> at & 1 == 1 { "+" } else { "a" };
            let text = (0..LEVELS).map(level).collect::<Vec<_>>().join("/");
            trie.upsert(&filter(&text), |count| *count += 1).unwrap();
        }
        // On top, a spine with a `+` beside each of its 40 levels.
        for depth in 0..40usize {
            let text = format!("{}+", "x/".repeat(depth));
            trie.upsert(&filter(&format!("{text}/#")), |count| *count += 1)
                .unwrap();
        }
        let mut found = 0;
        let topic = TopicName::try_from(["a"; 11].join("/").as_str()).unwrap();
        trie.for_each_match(&topic, |_| found += 1);
        assert_eq!(found, (1 << LEVELS) + 1);
        found = 0;
        let topic = TopicName::try_from("x/".repeat(60).as_str()).unwrap();
        trie.for_each_match(&topic, |_| found += 1);
        assert_eq!(found, 40);
    }

    #[test]
    fn branches_come_back_last_in_first_out() {
        let id = NodeId::at;
        let mut branches = Branches::default();
        for round in 1..=3 {
            for position in 0..INLINE_BRANCHES * 2 {
                branches.push((id(position), None));
            }
            for position in (round..INLINE_BRANCHES * 2).rev() {
                assert_eq!(branches.pop(), Some((id(position), None)));
            }
            while branches.pop().is_some() {}
        }
        assert_eq!(branches.pop(), None);
    }

    #[test]
    fn a_filter_costs_at_most_two_nodes_however_deep_it_is() {
        let mut trie = Trie::<u32>::default();
        for number in 0..1_000 {
            let text = format!("{}{number}{}", "a/".repeat(number % 30), "/+/".repeat(16));
            trie.upsert(&filter(&text), |count| *count += 1).unwrap();
        }
        trie.check_invariants();
        assert!(trie.nodes.len() <= 2 * 1_000, "{}", trie.nodes.len());
    }

    /// Checks the node size that the crate documentation relies on.
    #[test]
    fn a_node_is_small() {
        assert!(size_of::<Node<CompactMap<u64, u64>>>() <= 96);
    }

    fn any_filter() -> impl Strategy<Value = TopicFilter> {
        let level = prop::sample::select(vec!["", "a", "b", "$c", "+"]);
        let levels = prop::collection::vec(level, 1..6);
        (levels, any::<bool>()).prop_map(|(mut levels, subtree)| {
            if subtree {
                levels.pop();
                levels.push("#");
            }
            let text = levels.join("/");
            TopicFilter::try_from(text.as_str()).unwrap_or_else(|_| filter("/"))
        })
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(TopicFilter, u8),
        Remove(TopicFilter),
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            9 => (any_filter(), any::<u8>()).prop_map(|(filter, value)| Step::Insert(filter, value)),
            9 => any_filter().prop_map(Step::Remove),
        ]
    }

    proptest! {
        /// The trie is a map, and holds nothing but what leads to a value.
        #[test]
        fn invariants_hold_after_each_change(steps in prop::collection::vec(any_step(), 0..120)) {
            let mut trie = Trie::<u8>::default();
            let mut model = std::collections::BTreeMap::new();
            for step in steps {
                match step {
                    Step::Insert(filter, value) => {
                        trie.upsert(&filter, |slot| *slot = value).unwrap();
                        model.insert(filter, value);
                    }
                    Step::Remove(filter) => {
                        let removed = trie.update(&filter, |slot| slot.take());
                        prop_assert_eq!(removed.flatten(), model.remove(&filter));
                    }
                }
                trie.check_invariants();
                prop_assert_eq!(trie.filters, model.len());
                for (filter, value) in &model {
                    prop_assert_eq!(trie.get(filter), Some(value));
                }
            }
            for filter in model.keys() {
                trie.update(filter, |slot| *slot = None);
            }
            prop_assert_eq!(trie.nodes_in_use(), 1);
        }
    }
}
