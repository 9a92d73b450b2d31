//! PURE. A shard's outbox: messages that this shard accepted and other shards, nodes or a single
//! member of a shared subscription must take.
//!
//! Items are numbered per target on insertion, so all replicas agree on the numbers and each target
//! takes each item once, across leader changes. Numbers are never reused. Items refer to bodies by
//! id, and keep their reference when they move to another target.

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::{ClientId, TopicFilter};
use session::BodyRef;

use super::Machine;
use crate::model::command::{Logging, OutboxProgress, OutboxTarget};
use crate::model::ids::{Incarnation, NodeId, ShardId};

/// The memory of an item for a group beyond its filter, in the outbox and while a node claims it.
const SHARED_ITEM_BYTES: usize = 512;

/// Returns the memory that a message takes for one group until a node has claimed it.
#[must_use]
pub fn shared_item_bytes(filter: &TopicFilter) -> usize {
    SHARED_ITEM_BYTES.saturating_add(filter.as_str().len())
}

/// The outbox queues of all targets.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    targets: BTreeMap<OutboxTarget, TargetQueue>,
    bytes: u64,
    /// The part of `bytes` that waits for the members of shared subscriptions.
    member_bytes: u64,
    /// The sum of [`shared_item_bytes`] over the items that nodes have yet to claim.
    unclaimed_bytes: usize,
    /// Number of items added for shards since this replica was loaded.
    pushes: u64,
}

/// The outbox queue of one target.
#[derive(Clone, Debug)]
pub(super) struct TargetQueue {
    pub(super) next_number: u64,
    pub(super) items: BTreeMap<u64, Item>,
    /// Items from this number on are unsaved, so those removed before the next save are never
    /// written.
    unsaved_from: u64,
}

/// A message waiting in the outbox.
#[derive(Clone, Debug)]
pub(super) struct Item {
    /// Client that published the message; its own No Local subscriptions do not get it.
    pub(super) publisher: ClientId,
    /// The item holds one reference to the body.
    pub(super) body: BodyRef,
    /// The shared subscription to deliver to one member of.
    pub(super) share: Option<Arc<TopicFilter>>,
    /// Set if the target is the topic's shard, which has yet to store the message.
    pub(super) logging: Option<Logging>,
    /// Neither this item nor a later one has an older version of this shard's retained values. Not
    /// stored, so it is 0 after a load.
    pub(super) version_min: u64,
}

impl Item {
    /// Returns its [`shared_item_bytes`] if `target` is a node that must claim it, and otherwise 0.
    fn unclaimed_bytes(&self, target: OutboxTarget) -> usize {
        match (&self.share, target) {
            (Some(filter), OutboxTarget::Node(..)) => shared_item_bytes(filter),
            _ => 0,
        }
    }

    /// Returns its size if it leaves `target` only at the pace of a group's members, and otherwise 0.
    fn member_bytes(&self, target: OutboxTarget) -> u64 {
        match target {
            OutboxTarget::Node(..) | OutboxTarget::Unplaced if self.share.is_some() => {
                self.body.size_bytes.into()
            }
            OutboxTarget::Node(..) | OutboxTarget::Unplaced | OutboxTarget::Shard(_) => 0,
        }
    }
}

impl Default for TargetQueue {
    fn default() -> Self {
        Self {
            next_number: 1,
            items: BTreeMap::new(),
            unsaved_from: 1,
        }
    }
}

impl Machine {
    /// Returns a counter that changes whenever an item is added for a shard.
    #[must_use]
    pub fn outbox_pushes(&self) -> u64 {
        self.outbox.pushes
    }

    /// Returns the bytes in the outbox that leave it without the help of any client.
    #[must_use]
    pub fn outbox_transit_bytes(&self) -> u64 {
        self.outbox.bytes.saturating_sub(self.outbox.member_bytes)
    }

    /// Returns the [`shared_item_bytes`] of the items that nodes have yet to claim. A node claims an item
    /// whatever its clients do, and the end of its incarnation removes the rest.
    #[must_use]
    pub fn unclaimed_bytes(&self) -> usize {
        self.outbox.unclaimed_bytes
    }

    /// Returns each shard for which this outbox has had items, with the number of its newest item.
    #[must_use]
    pub fn outbox_ends(&self) -> Vec<(ShardId, u64)> {
        let ends = self.outbox.targets.iter();
        ends.filter_map(|(target, queue)| match target {
            OutboxTarget::Shard(shard) => Some((*shard, queue.next_number.saturating_sub(1))),
            OutboxTarget::Node(..) | OutboxTarget::Unplaced => None,
        })
        .collect()
    }

    /// Returns the outbox progress between this shard and `other`, for the recovery of `other`.
    #[must_use]
    pub fn lane(&self, other: ShardId) -> OutboxProgress {
        let taken = self.taken.get(&other);
        let refused = taken.map(|taken| taken.refused.iter().copied().collect());
        OutboxProgress {
            taken: self.taken_from(other),
            refused: refused.unwrap_or_default(),
            settled: self.outbox_settled(OutboxTarget::Shard(other)),
        }
    }

    /// Returns the number of the last item that this shard has taken from the outbox of `source`.
    #[must_use]
    pub fn taken_from(&self, source: ShardId) -> u64 {
        self.taken.get(&source).map_or(0, |taken| taken.upto)
    }
}

impl Outbox {
    /// Appends an item and returns its number.
    pub(super) fn push(&mut self, target: OutboxTarget, item: Item) -> u64 {
        self.add_bytes(target, &item);
        if matches!(target, OutboxTarget::Shard(_)) {
            self.pushes = self.pushes.wrapping_add(1);
        }
        let queue = self.targets.entry(target).or_default();
        let number = queue.next_number;
        queue.next_number = number.saturating_add(1);
        queue.items.insert(number, item);
        debug_assert_eq!(
            queue.items.keys().next_back(),
            Some(&number),
            "a new item is not the last of its target"
        );
        number
    }

    /// Removes and returns one item.
    pub(super) fn take(&mut self, target: OutboxTarget, number: u64) -> Option<Item> {
        let item = self.targets.get_mut(&target)?.items.remove(&number)?;
        self.forget_bytes(target, [&item]);
        Some(item)
    }

    /// Removes and returns the items up to `upto`. A node's shared items are kept.
    pub(super) fn trim(&mut self, target: OutboxTarget, upto: u64) -> Vec<(u64, Item)> {
        let Some(queue) = self.targets.get_mut(&target) else {
            return Vec::new();
        };
        let kept = queue.items.split_off(&upto.saturating_add(1));
        let mut trimmed: Vec<(u64, Item)> = std::mem::replace(&mut queue.items, kept)
            .into_iter()
            .collect();
        if matches!(target, OutboxTarget::Node(..)) {
            let shared = trimmed.extract_if(.., |(_, item)| item.share.is_some());
            queue.items.extend(shared);
        }
        self.forget_bytes(target, trimmed.iter().map(|(_, item)| item));
        trimmed
    }

    /// Removes a target and returns its waiting items.
    pub(super) fn remove(&mut self, target: OutboxTarget) -> Vec<(u64, Item)> {
        let Some(queue) = self.targets.remove(&target) else {
            return Vec::new();
        };
        let items: Vec<(u64, Item)> = queue.items.into_iter().collect();
        self.forget_bytes(target, items.iter().map(|(_, item)| item));
        items
    }

    /// Ensures that future items are numbered above `upto`. No item up to `upto` may be waiting.
    pub(super) fn number_after(&mut self, target: OutboxTarget, upto: u64) {
        let queue = self.targets.entry(target).or_default();
        queue.next_number = queue.next_number.max(upto.saturating_add(1));
    }

    fn add_bytes(&mut self, target: OutboxTarget, item: &Item) {
        self.bytes = self.bytes.saturating_add(item.body.size_bytes.into());
        self.member_bytes = self.member_bytes.saturating_add(item.member_bytes(target));
        self.unclaimed_bytes = self
            .unclaimed_bytes
            .saturating_add(item.unclaimed_bytes(target));
    }

    fn forget_bytes<'a>(
        &mut self,
        target: OutboxTarget,
        items: impl IntoIterator<Item = &'a Item>,
    ) {
        for item in items {
            self.bytes = self.bytes.saturating_sub(item.body.size_bytes.into());
            self.member_bytes = self.member_bytes.saturating_sub(item.member_bytes(target));
            self.unclaimed_bytes = self
                .unclaimed_bytes
                .saturating_sub(item.unclaimed_bytes(target));
        }
        debug_assert!(self.member_bytes <= self.bytes);
        debug_assert!(
            self.bytes == 0 || self.targets.values().any(|it| !it.items.is_empty()),
            "an empty outbox has a size"
        );
    }

    /// Restores a target's numbering from storage.
    pub(super) fn restore_target(&mut self, target: OutboxTarget, next_number: u64) {
        let queue = self.targets.entry(target).or_default();
        queue.next_number = next_number;
        queue.unsaved_from = next_number;
    }

    /// Marks all current items of a target as saved.
    pub(super) fn mark_saved(&mut self, target: OutboxTarget) {
        if let Some(queue) = self.targets.get_mut(&target) {
            queue.unsaved_from = queue.next_number;
        }
    }

    /// Returns the first unsaved item number of a target.
    pub(super) fn unsaved_from(&self, target: OutboxTarget) -> u64 {
        self.targets
            .get(&target)
            .map_or(0, |queue| queue.unsaved_from)
    }

    /// Restores one item from storage. Returns false if its number was never assigned.
    pub(super) fn restore_item(&mut self, target: OutboxTarget, number: u64, item: Item) -> bool {
        if self
            .target(target)
            .is_none_or(|queue| number >= queue.next_number)
        {
            return false;
        }
        self.add_bytes(target, &item);
        self.targets
            .entry(target)
            .or_default()
            .items
            .insert(number, item);
        true
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = (&OutboxTarget, &TargetQueue)> {
        self.targets.iter()
    }

    pub(super) fn target(&self, target: OutboxTarget) -> Option<&TargetQueue> {
        self.targets.get(&target)
    }

    pub(super) fn item(&self, target: OutboxTarget, number: u64) -> Option<&Item> {
        self.targets.get(&target)?.items.get(&number)
    }

    /// Returns the targets on a node's incarnations up to and including `upto`.
    pub(super) fn node_targets(&self, node: NodeId, upto: Incarnation) -> Vec<OutboxTarget> {
        let belongs = |target: &OutboxTarget| match target {
            OutboxTarget::Node(of, incarnation) => *of == node && *incarnation <= upto,
            OutboxTarget::Shard(_) | OutboxTarget::Unplaced => false,
        };
        self.targets
            .keys()
            .filter(|target| belongs(target))
            .copied()
            .collect()
    }

    pub(super) fn waiting_targets(&self) -> Vec<OutboxTarget> {
        self.targets
            .iter()
            .filter(|(_, queue)| !queue.items.is_empty())
            .map(|(target, _)| *target)
            .collect()
    }

    /// Returns the number up to which every item of a target has been removed.
    pub(super) fn settled(&self, target: OutboxTarget) -> u64 {
        self.targets.get(&target).map_or(0, |queue| {
            let first = queue.items.keys().next().unwrap_or(&queue.next_number);
            first.saturating_sub(1)
        })
    }

    /// Returns the items after number `after`: at most `max_items`, and about `max_bytes`.
    pub(super) fn items(
        &self,
        target: OutboxTarget,
        after: u64,
        max_items: usize,
        max_bytes: usize,
    ) -> impl Iterator<Item = (u64, &Item)> {
        let queue = self.targets.get(&target).into_iter();
        let mut bytes = 0_usize;
        queue
            .flat_map(move |queue| queue.items.range(after.saturating_add(1)..))
            .take(max_items)
            .take_while(move |(_, item)| {
                let fits = bytes < max_bytes;
                let size = usize::try_from(item.body.size_bytes).unwrap_or(usize::MAX);
                bytes = bytes.saturating_add(size);
                fits
            })
            .map(|(number, item)| (*number, item))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
