//! Chooses the target of a shared subscription message: for each group, one shard or node that has
//! members, as far as this node knows.
//!
//! A chosen target may no longer have a member. It then reports that, and another one is picked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use codec::{Qos, TopicFilter, TopicName};
use raft_store::{NodeId, RouteTarget, ShardId};
use router::{Affinity, Members, SharedTable, choose};

/// A shard or node that can deliver a message to one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GroupTarget {
    /// A shard, for a persistent session granted QoS 1 or 2.
    Shard(ShardId),
    /// A node, for one of its connections.
    Node(NodeId),
}

/// A group that matches a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedRoute {
    /// The group's filter, including `$share/`.
    pub(crate) filter: Arc<TopicFilter>,
    /// The chosen target; `None` if there is none for this QoS.
    pub(crate) place: Option<GroupTarget>,
}

/// The connected members of a group that receive QoS 1 and 2.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupMembers {
    /// The number at each node that receive them on the live plane.
    pub(crate) by_node: Vec<(NodeId, u64)>,
    /// The number of those that receive them from a shard.
    pub(crate) persistent: u64,
}

impl GroupMembers {
    pub(crate) fn count(&self) -> u64 {
        self.persistent.saturating_add(self.on_live_plane())
    }

    pub(crate) fn on_live_plane(&self) -> u64 {
        self.by_node.iter().map(|(_, members)| members).sum()
    }
}

/// How to choose among the eligible targets.
#[derive(Clone, Copy)]
enum Choice {
    Rotation(u64),
    Sticky(Affinity),
}

/// The groups, with the number of members at each target.
#[derive(Debug, Default)]
pub(crate) struct SharedRoutes {
    table: SharedTable<RouteTarget, u32>,
    rotation: AtomicU64,
    /// Whether shard 0 queues the QoS 1 and 2 messages of all groups.
    pub(super) is_lending: bool,
}

impl SharedRoutes {
    /// Adds members of a group at a target.
    pub(crate) fn add(&mut self, filter: &TopicFilter, target: RouteTarget, members: u32) {
        let added = |count: &mut u32| *count = count.saturating_add(members);
        if self.table.update(&target, filter, added).is_none() && members > 0 {
            self.table.subscribe(target, filter, members);
        }
    }

    /// Removes members of a group at a target.
    pub(crate) fn remove(&mut self, filter: &TopicFilter, target: RouteTarget, members: u32) {
        let left = self.table.update(&target, filter, |count| {
            *count = count.saturating_sub(members);
            *count
        });
        if left == Some(0) {
            self.table.unsubscribe(&target, filter);
        }
    }

    /// Returns the groups that match a message, each with its chosen target. Calls `affinity` once
    /// per group.
    pub(crate) fn route(
        &self,
        topic: &TopicName,
        qos: Qos,
        affinity: impl Fn(&TopicFilter) -> Option<Affinity>,
    ) -> Vec<SharedRoute> {
        let mut routes = Vec::new();
        self.table.for_each_group(topic, |filter, members| {
            routes.push(SharedRoute {
                filter: Arc::clone(filter),
                place: self
                    .queue(qos)
                    .or_else(|| pick(&counted(members), qos, &[], self.choice(affinity(filter)))),
            });
        });
        routes
    }

    /// Picks a target of a group that is not in `tried`.
    pub(crate) fn place(
        &self,
        filter: &TopicFilter,
        qos: Qos,
        tried: &[GroupTarget],
        affinity: Option<Affinity>,
    ) -> Option<GroupTarget> {
        if let Some(queue) = self.queue(qos) {
            return (!tried.contains(&queue)).then_some(queue);
        }
        let members = counted(self.table.members(filter));
        pick(&members, qos, tried, self.choice(affinity))
    }

    /// Counts the connected members of a group.
    pub(crate) fn members(&self, filter: &TopicFilter) -> GroupMembers {
        let mut members = GroupMembers::default();
        for (target, count) in self.table.members(filter).iter() {
            match target {
                RouteTarget::Node(node) => members.by_node.push((*node, u64::from(*count))),
                RouteTarget::ConnectedShard(_) => members.persistent += u64::from(*count),
                RouteTarget::Shard(_)
                | RouteTarget::NodeAtMostOnce(_)
                | RouteTarget::GroupQueue(_) => {}
            }
        }
        members
    }

    fn queue(&self, qos: Qos) -> Option<GroupTarget> {
        (self.is_lending && qos != Qos::AtMostOnce).then_some(GroupTarget::Shard(ShardId::ZERO))
    }

    fn choice(&self, affinity: Option<Affinity>) -> Choice {
        let next_rotation = || Choice::Rotation(self.rotation.fetch_add(1, Ordering::Relaxed));
        affinity.map_or_else(next_rotation, Choice::Sticky)
    }
}

fn counted(members: Members<'_, RouteTarget, u32>) -> Vec<(RouteTarget, u32)> {
    members
        .iter()
        .map(|(target, count)| (*target, *count))
        .collect()
}

/// Picks the target for a message. At QoS 0, only connected members count. At QoS 1 and 2,
/// connected members come first, with equal probability, and offline persistent sessions are the
/// last resort (DESIGN section 6). For a declared group, they always go to a shard: that of a
/// connected persistent member, or else that of the group's queue.
fn pick(
    members: &[(RouteTarget, u32)],
    qos: Qos,
    tried: &[GroupTarget],
    choice: Choice,
) -> Option<GroupTarget> {
    let connected = |target: RouteTarget| match target {
        RouteTarget::Node(node) => Some(GroupTarget::Node(node)),
        RouteTarget::NodeAtMostOnce(node) if qos == Qos::AtMostOnce => {
            Some(GroupTarget::Node(node))
        }
        RouteTarget::ConnectedShard(shard) if qos != Qos::AtMostOnce => {
            Some(GroupTarget::Shard(shard))
        }
        RouteTarget::NodeAtMostOnce(_)
        | RouteTarget::ConnectedShard(_)
        | RouteTarget::Shard(_)
        | RouteTarget::GroupQueue(_) => None,
    };
    let persistent = |target: RouteTarget| match target {
        RouteTarget::Shard(shard) if qos != Qos::AtMostOnce => Some(GroupTarget::Shard(shard)),
        RouteTarget::Shard(_)
        | RouteTarget::Node(_)
        | RouteTarget::NodeAtMostOnce(_)
        | RouteTarget::GroupQueue(_)
        | RouteTarget::ConnectedShard(_) => None,
    };
    let queue = members.iter().find_map(|(target, _)| {
        let RouteTarget::GroupQueue(shard) = target else {
            return None;
        };
        (qos != Qos::AtMostOnce).then_some(GroupTarget::Shard(*shard))
    });
    if queue.is_some() {
        // A node is no target even if every queue is full: it would hold the only copy in memory.
        let stored = |target: RouteTarget| {
            connected(target).filter(|place| matches!(place, GroupTarget::Shard(_)))
        };
        return pick_weighted(members, stored, tried, choice)
            .or_else(|| queue.filter(|queue| !tried.contains(queue)));
    }
    pick_weighted(members, connected, tried, choice)
        .or_else(|| pick_weighted(members, persistent, tried, choice))
}

fn pick_weighted(
    members: &[(RouteTarget, u32)],
    target_of: impl Fn(RouteTarget) -> Option<GroupTarget>,
    tried: &[GroupTarget],
    choice: Choice,
) -> Option<GroupTarget> {
    let candidates = members.iter().filter_map(|(target, count)| {
        target_of(*target).filter(|place| !tried.contains(place))?;
        Some((*target, usize::try_from(*count).unwrap_or(usize::MAX)))
    });
    let mut left = match choice {
        Choice::Rotation(rotation) => {
            choose(candidates.clone().map(|(_, count)| count).sum(), rotation)
        }
        Choice::Sticky(affinity) => affinity.choose(candidates.clone().flat_map(seats)),
    }?;
    for (target, count) in candidates {
        if left < count {
            return target_of(target);
        }
        left = left.saturating_sub(count);
    }
    None
}

/// Returns a synthetic key for each member at a target, since this node knows only their number.
fn seats((target, members): (RouteTarget, usize)) -> impl Iterator<Item = [u8; 8]> {
    let (kind, number) = match target {
        RouteTarget::Shard(shard)
        | RouteTarget::ConnectedShard(shard)
        | RouteTarget::GroupQueue(shard) => (1, shard.0),
        RouteTarget::Node(node) => (2, node.0),
        RouteTarget::NodeAtMostOnce(node) => (3, node.0),
    };
    let first = kind << 48 | u64::from(number) << 32;
    (first..).take(members).map(u64::to_be_bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const SHARD: RouteTarget = RouteTarget::Shard(ShardId(0));
    const CONNECTED: RouteTarget = RouteTarget::ConnectedShard(ShardId(0));
    const NODE: RouteTarget = RouteTarget::Node(NodeId(1));
    const AT_MOST_ONCE: RouteTarget = RouteTarget::NodeAtMostOnce(NodeId(2));

    /// Returns each target's share of 1,200 picks, in twelfths.
    fn picked(
        members: &[(RouteTarget, u32)],
        qos: Qos,
        tried: &[GroupTarget],
    ) -> BTreeMap<GroupTarget, u32> {
        let mut counts = BTreeMap::new();
        for rotation in 0..1200 {
            if let Some(place) = pick(members, qos, tried, Choice::Rotation(rotation)) {
                *counts.entry(place).or_insert(0) += 1;
            }
        }
        counts
            .values_mut()
            .for_each(|count| *count = (*count + 50) / 100);
        counts
    }

    #[test]
    fn connected_members_are_weighted_by_count_and_offline_ones_come_last() {
        let all = [(SHARD, 9), (CONNECTED, 2), (NODE, 1), (AT_MOST_ONCE, 2)];
        let (shard, node) = (GroupTarget::Shard(ShardId(0)), GroupTarget::Node(NodeId(1)));
        let counts = picked(&all, Qos::AtLeastOnce, &[]);
        assert_eq!(counts, [(shard, 8), (node, 4)].into());
        let counts = picked(&all, Qos::ExactlyOnce, &[node]);
        assert_eq!(counts, [(shard, 12)].into());
        let counts = picked(&[(SHARD, 1), (NODE, 1)], Qos::AtLeastOnce, &[node]);
        assert_eq!(counts, [(shard, 12)].into());
        assert!(picked(&all, Qos::AtLeastOnce, &[node, shard]).is_empty());
    }

    #[test]
    fn a_declared_group_gets_only_qos_0_through_a_node() {
        let all = [
            (RouteTarget::GroupQueue(ShardId(1)), 1),
            (CONNECTED, 1),
            (NODE, 5),
        ];
        let [member, queue] = [0, 1].map(|id| GroupTarget::Shard(ShardId(id)));
        for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
            assert_eq!(picked(&all, qos, &[]), [(member, 12)].into());
            assert_eq!(picked(&all, qos, &[member]), [(queue, 12)].into());
            assert!(picked(&all, qos, &[member, queue]).is_empty());
        }
        let node = GroupTarget::Node(NodeId(1));
        assert_eq!(picked(&all, Qos::AtMostOnce, &[]), [(node, 12)].into());
    }

    #[test]
    fn at_qos_0_only_connections_count() {
        let all = [(SHARD, 9), (CONNECTED, 2), (NODE, 1), (AT_MOST_ONCE, 2)];
        let counts = picked(&all, Qos::AtMostOnce, &[]);
        let expected = [
            (GroupTarget::Node(NodeId(1)), 4),
            (GroupTarget::Node(NodeId(2)), 8),
        ];
        assert_eq!(counts, expected.into());
        let offline = [(SHARD, 1), (CONNECTED, 1)];
        assert!(picked(&offline, Qos::AtMostOnce, &[]).is_empty());
    }

    #[test]
    fn a_sticky_group_weighs_both_kinds_of_members_of_a_node() {
        let members = [
            (NODE, 1),
            (RouteTarget::Node(NodeId(2)), 1),
            (AT_MOST_ONCE, 1),
        ];
        let strategies = router::Strategies::parse("publisher").unwrap();
        let filter = TopicFilter::try_from("$share/g/a").unwrap();
        let topic = TopicName::try_from("a").unwrap();
        let at_first = (0..1200).filter(|number| {
            let publisher = codec::ClientId::new(&format!("p{number}")).unwrap();
            let choice = Choice::Sticky(strategies.affinity(&filter, &publisher, &topic).unwrap());
            pick(&members, Qos::AtMostOnce, &[], choice) == Some(GroupTarget::Node(NodeId(1)))
        });
        assert!((340..460).contains(&at_first.count()));
    }

    #[test]
    fn members_are_counted_per_target() {
        let filter = TopicFilter::try_from("$share/g/a/+").unwrap();
        let topic = TopicName::try_from("a/b").unwrap();
        let mut routes = SharedRoutes::default();
        assert!(routes.route(&topic, Qos::AtMostOnce, |_| None).is_empty());
        routes.add(&filter, NODE, 2);
        routes.remove(&filter, NODE, 1);
        let place = Some(GroupTarget::Node(NodeId(1)));
        let route = SharedRoute {
            filter: Arc::new(filter.clone()),
            place,
        };
        assert_eq!(routes.route(&topic, Qos::ExactlyOnce, |_| None), [route]);
        assert_eq!(routes.place(&filter, Qos::AtMostOnce, &[], None), place);
        routes.remove(&filter, NODE, 1);
        routes.remove(&filter, NODE, 1);
        assert!(routes.route(&topic, Qos::AtMostOnce, |_| None).is_empty());
        assert_eq!(routes.place(&filter, Qos::AtMostOnce, &[], None), None);
    }
}
