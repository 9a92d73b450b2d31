//! Chooses the target of a shared subscription message: shard 0 at QoS 1 and 2, and at QoS 0 a node that
//! has members, as far as this node knows.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use codec::{Qos, TopicFilter, TopicName};
use raft_store::{NodeId, RouteTarget, ShardId, every_group, shared_item_bytes};
use router::{Affinity, Members, SharedTable, choose};

/// A shard or node that can deliver a message to one of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GroupTarget {
    /// The shard that has the queue of the group.
    Shard(ShardId),
    /// A node, for one of its connections.
    Node(NodeId),
}

static EVERY_GROUP: LazyLock<Option<Arc<TopicFilter>>> = LazyLock::new(every_group);

/// A group that matches a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedRoute {
    /// The group's filter, including `$share/`, or [`every_group`].
    pub(crate) filter: Arc<TopicFilter>,
    /// The chosen target; `None` if there is none for this QoS.
    pub(crate) place: Option<GroupTarget>,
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

    /// Returns the groups that match a QoS 0 message, each with its chosen target, and calls `affinity`
    /// once per group. At QoS 1 and 2, one route stands for all groups, which shard 0 finds itself.
    pub(crate) fn route(
        &self,
        topic: &TopicName,
        qos: Qos,
        affinity: impl Fn(&TopicFilter) -> Option<Affinity>,
    ) -> Vec<SharedRoute> {
        let mut routes = Vec::new();
        let every_group = EVERY_GROUP.as_ref().filter(|_| qos != Qos::AtMostOnce);
        self.table.for_each_group(topic, |mut filter, members| {
            if let Some(every_group) = every_group {
                if !routes.is_empty() {
                    return;
                }
                filter = every_group;
            }
            routes.push(SharedRoute {
                filter: Arc::clone(filter),
                place: self.target(members, qos, &[], || affinity(filter)),
            });
        });
        routes
    }

    /// Returns the [`shared_item_bytes`] of a message's separate routes, without advancing the rotation.
    pub(crate) fn item_bytes(&self, topic: &TopicName, qos: Qos) -> usize {
        if qos != Qos::AtMostOnce {
            return 0;
        }
        let mut bytes = 0_usize;
        self.table.for_each_group(topic, |filter, _| {
            bytes = bytes.saturating_add(shared_item_bytes(filter));
        });
        bytes
    }

    /// Picks a target of a group that is not in `tried`.
    pub(crate) fn place(
        &self,
        filter: &TopicFilter,
        qos: Qos,
        tried: &[GroupTarget],
        affinity: Option<Affinity>,
    ) -> Option<GroupTarget> {
        self.target(self.table.members(filter), qos, tried, || affinity)
    }

    fn target(
        &self,
        members: Members<'_, RouteTarget, u32>,
        qos: Qos,
        tried: &[GroupTarget],
        affinity: impl FnOnce() -> Option<Affinity>,
    ) -> Option<GroupTarget> {
        if qos != Qos::AtMostOnce {
            return Some(GroupTarget::Shard(ShardId::ZERO));
        }
        pick(&counted(members), tried, self.choice(affinity()))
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

/// Picks a node for a QoS 0 message, so that each connected member is equally likely.
fn pick(
    members: &[(RouteTarget, u32)],
    tried: &[GroupTarget],
    choice: Choice,
) -> Option<GroupTarget> {
    let target_of = |target: RouteTarget| match target {
        RouteTarget::Node(node) | RouteTarget::NodeAtMostOnce(node) => {
            Some(GroupTarget::Node(node))
        }
        RouteTarget::ConnectedShard(_) | RouteTarget::Shard(_) | RouteTarget::GroupQueue(_) => None,
    };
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
    fn picked(members: &[(RouteTarget, u32)], tried: &[GroupTarget]) -> BTreeMap<GroupTarget, u32> {
        let mut counts = BTreeMap::new();
        for rotation in 0..1200 {
            if let Some(place) = pick(members, tried, Choice::Rotation(rotation)) {
                *counts.entry(place).or_insert(0) += 1;
            }
        }
        counts
            .values_mut()
            .for_each(|count| *count = (*count + 50) / 100);
        counts
    }

    #[test]
    fn at_qos_0_only_connections_count() {
        let all = [(SHARD, 9), (CONNECTED, 2), (NODE, 1), (AT_MOST_ONCE, 2)];
        let counts = picked(&all, &[]);
        let expected = [
            (GroupTarget::Node(NodeId(1)), 4),
            (GroupTarget::Node(NodeId(2)), 8),
        ];
        assert_eq!(counts, expected.into());
        let offline = [(SHARD, 1), (CONNECTED, 1)];
        assert!(picked(&offline, &[]).is_empty());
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
            pick(&members, &[], choice) == Some(GroupTarget::Node(NodeId(1)))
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
            filter: every_group().unwrap(),
            place: Some(GroupTarget::Shard(ShardId::ZERO)),
        };
        assert_eq!(routes.route(&topic, Qos::ExactlyOnce, |_| None), [route]);
        assert_eq!(routes.place(&filter, Qos::AtMostOnce, &[], None), place);
        routes.remove(&filter, NODE, 1);
        routes.remove(&filter, NODE, 1);
        assert!(routes.route(&topic, Qos::AtMostOnce, |_| None).is_empty());
        assert_eq!(routes.place(&filter, Qos::AtMostOnce, &[], None), None);
    }
}
