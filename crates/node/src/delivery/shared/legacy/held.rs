//! Messages that this incarnation has sent to members of shared subscriptions and holds until they
//! are settled.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use codec::TopicFilter;
use parking_lot::Mutex;
use raft_store::{Incarnation, NodeId};
use tokio::sync::Notify;

use crate::base::thresholds::Threshold;
use crate::delivery::backlog::Backlog;
use crate::delivery::incarnation::IncarnationId;
use crate::delivery::shared::SharedMessage;

/// All groups together may hold this many times the limit of one. Beyond that, each is limited to
/// [`LIGHT`].
const GROUPS_FULL_MAX: usize = 2;
/// The members of a group may publish to it until it holds this many times its limit.
const OVERFULL_FACTOR: usize = 4;
/// What a group whose members keep up does not exceed.
const LIGHT: Backlog = Backlog {
    messages: 1_000,
    bytes: 256 * 1024,
};

/// Identifies a group in the table. Groups with the same key would only share a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey(u64);

impl GroupKey {
    pub(crate) fn of(filter: &TopicFilter) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::default().hash_one(filter.as_str()))
    }
}

/// The unsettled messages that this incarnation has sent to local and remote connections.
#[derive(Debug, Default)]
pub(crate) struct HeldShared {
    held: Mutex<Held>,
    /// Notified when the table may have dropped below its limits.
    pub(crate) drained: Notify,
}

/// Held messages by number.
#[derive(Debug, Default)]
pub(crate) struct Held {
    last_number: u64,
    items: BTreeMap<u64, HeldItem>,
    /// The numbers of the items that no member is known to have.
    unconfirmed: BTreeSet<u64>,
    bytes: usize,
    /// What is held for the members of each group at each node.
    loads: BTreeMap<(GroupKey, NodeId), Backlog>,
}

/// A message that was sent to a member and is not yet acknowledged.
#[derive(Debug)]
pub(crate) struct HeldItem {
    /// The message that was sent.
    pub(crate) shared: SharedMessage,
    /// The incarnation to which it was sent.
    pub(crate) at: IncarnationId,
}

impl Held {
    /// Stores a message under a number from `next_number`.
    pub(crate) fn insert(&mut self, number: u64, item: HeldItem) {
        self.bytes = self.bytes.saturating_add(item.shared.bytes());
        let load = self
            .loads
            .entry((item.shared.group, item.at.node))
            .or_default();
        *load = load.plus(Backlog::of_one(item.shared.bytes()));
        self.items.insert(number, item);
        self.unconfirmed.insert(number);
    }

    /// Allocates a number that has not been used before.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.saturating_add(1);
        self.last_number
    }

    /// Records that a member has the message with this number, and returns it, if it was sent to `at`.
    pub(crate) fn confirm(&mut self, number: u64, at: IncarnationId) -> Option<&mut SharedMessage> {
        let item = self.items.get_mut(&number).filter(|item| item.at == at)?;
        self.unconfirmed.remove(&number);
        Some(&mut item.shared)
    }

    /// Returns whether no message is held.
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns whether a member has each of the messages.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Removes and returns the message with this number if it was sent to `at`.
    fn take(&mut self, number: u64, at: IncarnationId) -> Option<SharedMessage> {
        self.items.get(&number).filter(|item| item.at == at)?;
        let item = self.items.remove(&number)?;
        self.unconfirmed.remove(&number);
        self.bytes = self.bytes.saturating_sub(item.shared.bytes());
        let key = (item.shared.group, at.node);
        let load = self
            .load_at(key.0, key.1)
            .minus(Backlog::of_one(item.shared.bytes()));
        if load.messages == 0 {
            self.loads.remove(&key);
        } else {
            self.loads.insert(key, load);
        }
        Some(item.shared)
    }

    /// Removes and returns all messages sent to that incarnation of a node, or to an earlier one.
    pub(crate) fn take_all(&mut self, node: NodeId, ended: Incarnation) -> Vec<SharedMessage> {
        let at = |item: &HeldItem| item.at.node == node && item.at.incarnation <= ended;
        let numbers: Vec<(u64, IncarnationId)> = self
            .items
            .iter()
            .filter(|(_, item)| at(item))
            .map(|(number, item)| (*number, item.at))
            .collect();
        numbers
            .into_iter()
            .filter_map(|(number, at)| self.take(number, at))
            .collect()
    }

    /// Returns what is held for the members of a group at one node.
    pub(crate) fn load_at(&self, group: GroupKey, node: NodeId) -> Backlog {
        self.loads.get(&(group, node)).copied().unwrap_or_default()
    }

    /// Returns what is held for all members of a group.
    pub(crate) fn load(&self, group: GroupKey) -> Backlog {
        let loads = self
            .loads
            .range((group, NodeId(0))..=(group, NodeId(u16::MAX)));
        loads.fold(Backlog::default(), |sum, (_, load)| sum.plus(*load))
    }

    fn is_overfull(&self, group: GroupKey) -> bool {
        reaches_limit(self.load(group), OVERFULL_FACTOR)
    }

    fn is_full(&self, group: GroupKey) -> bool {
        let load = self.load(group);
        let is_light = load.messages < LIGHT.messages && load.bytes < LIGHT.bytes;
        reaches_limit(load, 1) || (!is_light && self.is_crowded())
    }

    /// Returns whether all groups together hold so much that each is limited to [`LIGHT`].
    fn is_crowded(&self) -> bool {
        let all = Backlog {
            messages: self.items.len(),
            bytes: self.bytes,
        };
        reaches_limit(all, GROUPS_FULL_MAX)
    }
}

/// Returns whether a load is at least `factor` times the limit of one group (G9).
fn reaches_limit(load: Backlog, factor: usize) -> bool {
    load.messages >= Threshold::GroupHeldMessages.get().saturating_mul(factor)
        || load.bytes >= Threshold::GroupHeldBytes.get().saturating_mul(factor)
}

impl HeldShared {
    /// Returns whether a group has reached its limit on count or bytes.
    pub(crate) fn is_full(&self, group: GroupKey) -> bool {
        self.lock().is_full(group)
    }

    /// Returns whether a group holds so much that even its members must not add to it.
    pub(crate) fn is_overfull(&self, group: GroupKey) -> bool {
        self.lock().is_overfull(group)
    }

    /// Waits until a group is below its limits.
    pub(crate) async fn ready(&self, group: GroupKey) {
        loop {
            let notified = self.drained.notified();
            if !self.is_full(group) {
                return;
            }
            notified.await;
        }
    }

    /// Removes and returns the message with this number if it was sent to `at`.
    pub(crate) fn take(&self, number: u64, at: IncarnationId) -> Option<SharedMessage> {
        let taken = {
            let mut held = self.lock();
            let group = held.items.get(&number)?.shared.group;
            // Any message can end the crowding that has filled another group.
            let was_full = held.is_full(group) || held.is_crowded();
            held.take(number, at).map(|taken| (taken, was_full))
        };
        let (taken, was_full) = taken?;
        if was_full {
            self.drained.notify_waiters();
        }
        Some(taken)
    }

    /// Locks the table. Hold the lock no longer than it takes to queue an item.
    pub(crate) fn lock(&self) -> parking_lot::MutexGuard<'_, Held> {
        self.held.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use codec::{ClientId, Message, MessageProperties, Qos, TopicFilter, TopicName};

    use super::*;

    const HERE: IncarnationId = IncarnationId {
        node: NodeId(1),
        incarnation: Incarnation(10),
    };

    fn incarnation(node: u16, incarnation: u64) -> IncarnationId {
        IncarnationId {
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
        }
    }

    fn shared(payload: usize) -> SharedMessage {
        let message = Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: vec![0; payload].into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties::default(),
        };
        let filter = Arc::new(TopicFilter::try_from("$share/g/t").unwrap());
        SharedMessage::owned(ClientId::new("p").unwrap(), filter, message, None)
    }

    fn hold(held: &mut Held, at: IncarnationId, payload: usize) -> u64 {
        let number = held.next_number();
        let shared = shared(payload);
        held.insert(number, HeldItem { shared, at });
        number
    }

    #[test]
    fn a_held_message_is_taken_once_and_only_for_its_incarnation() {
        let mut held = Held::default();
        let number = hold(&mut held, HERE, 10);
        assert!(held.take(number, incarnation(2, 10)).is_none());
        assert!(held.take(number, incarnation(1, 11)).is_none());
        assert!(held.take(number + 1, HERE).is_none());
        assert!(held.take(number, HERE).is_some());
        assert!(held.take(number, HERE).is_none());
        assert_eq!((held.bytes, held.items.len()), (0, 0));
    }

    #[test]
    fn a_message_is_unconfirmed_until_it_is_placed_or_taken() {
        let mut held = Held::default();
        let (placed, taken) = (hold(&mut held, HERE, 1), hold(&mut held, HERE, 1));
        held.take(taken, HERE);
        held.confirm(placed, incarnation(2, 10));
        assert!(!held.is_confirmed());
        held.confirm(placed, HERE);
        assert!(held.is_confirmed());
    }

    #[test]
    fn an_ended_incarnation_returns_its_messages_and_those_of_earlier_ones() {
        let mut held = Held::default();
        let old = hold(&mut held, incarnation(2, 5), 1);
        let ended = hold(&mut held, incarnation(2, 6), 1);
        let new = hold(&mut held, incarnation(2, 7), 1);
        let other = hold(&mut held, incarnation(3, 5), 1);
        assert_eq!(held.take_all(NodeId(2), Incarnation(6)).len(), 2);
        assert!(!held.items.contains_key(&old) && !held.items.contains_key(&ended));
        assert!(held.items.contains_key(&new) && held.items.contains_key(&other));
    }

    #[tokio::test]
    async fn a_group_is_ready_when_a_light_one_ends_the_crowding() {
        let table = HeldShared::default();
        let hold_in = |filter: &str, payload: usize| {
            let mut shared = shared(payload);
            shared.group = GroupKey::of(&TopicFilter::try_from(filter).unwrap());
            let (mut held, group) = (table.lock(), shared.group);
            let number = held.next_number();
            held.insert(number, HeldItem { shared, at: HERE });
            (number, group)
        };
        let crowd = GROUPS_FULL_MAX * Threshold::GroupHeldBytes.get();
        let (_, waiting) = hold_in("$share/waiting/t", LIGHT.bytes);
        hold_in("$share/heavy/t", crowd - LIGHT.bytes - 50_000);
        let (light, _) = hold_in("$share/light/t", 100_000);
        let mut ready = std::pin::pin!(table.ready(waiting));
        assert!(futures::poll!(ready.as_mut()).is_pending());
        table.take(light, HERE).unwrap();
        assert!(futures::poll!(ready.as_mut()).is_ready());
    }

    #[test]
    fn a_group_is_overfull_at_four_times_its_limit() {
        let (mut held, group) = (Held::default(), shared(0).group);
        for _ in 0..OVERFULL_FACTOR {
            assert!(!held.is_overfull(group));
            hold(&mut held, HERE, Threshold::GroupHeldBytes.get());
        }
        assert!(held.is_overfull(group));
    }

    #[test]
    fn held_messages_are_limited_by_count_and_bytes() {
        let mut held = Held::default();
        let group = shared(0).group;
        let large = hold(&mut held, HERE, Threshold::GroupHeldBytes.get());
        assert!(!held.is_full(GroupKey(0)));
        assert!(held.is_full(group));
        held.take(large, HERE);
        for _ in 0..Threshold::GroupHeldMessages.get() - 1 {
            hold(&mut held, HERE, 0);
        }
        assert!(!held.is_full(group));
        hold(&mut held, HERE, 0);
        assert!(held.is_full(group));
    }
}
