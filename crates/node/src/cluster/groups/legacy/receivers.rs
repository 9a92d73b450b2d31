//! How many more messages the connected members of a group can take, as the leader of a shard sees it.

use std::collections::BTreeMap;

use codec::TopicFilter;
use raft_store::{MemberView, OutboxTarget, ShardId, SharedItem};

use crate::base::thresholds::Threshold;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::shared::legacy::held::GroupKey;

/// The free capacity of a group's members.
#[derive(Clone, Debug, Default)]
pub(super) struct Receivers {
    /// For each shard with persistent members.
    shards: BTreeMap<ShardId, u64>,
    /// For the members on the live plane: messages and bytes. `None` if there are no such members.
    live: Option<(u64, u64)>,
    /// Whether a member has nothing to wait for.
    pub(super) has_idle: bool,
}

/// Where a message can go now.
pub(super) enum Slot {
    Shard(ShardId),
    Live,
    /// Only a member without a disk could take it, and none has capacity.
    Wait,
    /// No member has capacity, but a queue on disk can take it, if there is one.
    Any,
}

impl Receivers {
    /// Counts the members on the live plane. `lane` has the items on their way to them.
    pub(super) fn new(local: &LocalIncarnation, filter: &TopicFilter, lane: &[SharedItem]) -> Self {
        let members = local.routes.group_members(filter).on_live_plane();
        if members == 0 {
            return Self::default();
        }
        let held = local.held.lock().load(GroupKey::of(filter));
        let lane = || lane.iter().filter(|item| *item.filter == *filter);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        // A QoS 1 message is in both until it is acknowledged.
        let messages = count(held.messages.max(lane().count()));
        let bytes = count(held.bytes).max(lane().map(|item| u64::from(item.size_bytes)).sum());
        let messages_max = members.saturating_mul(Threshold::LaneMessages.get_u64());
        let free = messages_max.saturating_sub(messages);
        Self {
            shards: BTreeMap::new(),
            live: Some((free, Threshold::LaneBytes.get_u64().saturating_sub(bytes))),
            has_idle: messages < messages_max.div_ceil(2),
        }
    }

    /// Adds a persistent member. It may queue one window, so that it stays busy between two moves.
    pub(super) fn add(&mut self, shard: ShardId, member: &MemberView) {
        let window = u64::from(member.window.unwrap_or(0));
        let free = (2 * window).saturating_sub(member.in_flight.saturating_add(member.queued));
        if member.queued == 0 && free > 0 {
            *self.shards.entry(shard).or_default() += free;
            self.has_idle |= member.in_flight < window;
        }
    }

    /// Returns the total capacity in messages.
    pub(super) fn capacity(&self) -> u64 {
        let live = self
            .live
            .filter(|(_, bytes)| *bytes > 0)
            .map_or(0, |(messages, _)| messages);
        self.shards
            .values()
            .fold(live, |sum, free| sum.saturating_add(*free))
    }

    /// Reserves capacity for a message where there is the most.
    pub(super) fn take(&mut self, size_bytes: u32) -> Slot {
        let has_live = self.live.is_some();
        let shard = self
            .shards
            .iter_mut()
            .filter(|(_, free)| **free > 0)
            .max_by_key(|(_, free)| **free);
        let live = self
            .live
            .as_mut()
            .filter(|(messages, bytes)| *messages > 0 && *bytes > 0);
        match (shard, live) {
            (Some((shard, free)), live)
                if live.as_ref().is_none_or(|(messages, _)| *messages < *free) =>
            {
                *free -= 1;
                Slot::Shard(*shard)
            }
            (_, Some((messages, bytes))) => {
                (*messages, *bytes) = (*messages - 1, bytes.saturating_sub(size_bytes.into()));
                Slot::Live
            }
            (_, None) if has_live => Slot::Wait,
            (_, None) => Slot::Any,
        }
    }
}

/// Returns the lane through which this node gets the messages for members on the live plane.
pub(super) fn own_lane(local: &LocalIncarnation) -> OutboxTarget {
    OutboxTarget::Node(local.id.node, local.id.incarnation)
}
