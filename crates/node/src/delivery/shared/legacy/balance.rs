//! Steers the messages of a round-robin group away from nodes whose members are behind.

use std::sync::Arc;

use codec::Qos;
use raft_store::NodeId;

use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::member_load::lead_max;
use crate::delivery::shared::SharedMessage;
use crate::delivery::shared_choice::GroupTarget;

/// The held messages per member beyond which a persistent member is preferred, as a multiple of the lead.
const STORED_FROM_LEADS: u64 = 16;

impl LocalIncarnation {
    /// Returns `picked`, or a better target if that is a node whose members are behind.
    pub(crate) fn balanced(
        &self,
        shared: &SharedMessage,
        picked: Option<GroupTarget>,
    ) -> Option<GroupTarget> {
        let Some(GroupTarget::Node(node)) = picked else {
            return picked;
        };
        let held = u64::try_from(self.held.lock().load_at(shared.group, node).messages);
        let lead = lead_max(shared.message.size());
        let is_short = held.is_ok_and(|held| held <= lead);
        if is_short || shared.message.qos == Qos::AtMostOnce || self.affinity_of(shared).is_some() {
            return picked;
        }
        let (loads, has_persistent) = self.loads(shared);
        let own = loads
            .iter()
            .find(|(_, other)| *other == node)
            .map_or(0, |(load, _)| *load);
        match loads.into_iter().min() {
            Some((least, other)) if least.saturating_add(lead) < own => {
                Some(GroupTarget::Node(other))
            }
            // A shard stores what its members cannot take yet.
            Some(_) | None if has_persistent && own > STORED_FROM_LEADS * lead => {
                let nodes = self
                    .routes
                    .group_members(&shared.filter)
                    .by_node
                    .into_iter();
                let mut excluded = shared.tried.clone();
                excluded.extend(nodes.map(|(node, _)| GroupTarget::Node(node)));
                let shard = self.routes.pick_group_target(
                    &shared.filter,
                    shared.message.qos,
                    &excluded,
                    None,
                );
                shard.or(picked)
            }
            Some(_) | None => picked,
        }
    }

    /// Returns the untried node whose members are the least behind or, in a sticky group, the one that
    /// the message belongs to.
    pub(in crate::delivery::shared) fn least_loaded_node(
        &self,
        shared: &SharedMessage,
    ) -> Option<GroupTarget> {
        let (loads, _) = self.loads(shared);
        let sticky = self.affinity_of(shared).and_then(|affinity| {
            loads.get(affinity.choose(loads.iter().map(|(_, node)| node.0.to_be_bytes()))?)
        });
        let (_, node) = sticky.or_else(|| loads.iter().min())?;
        Some(GroupTarget::Node(*node))
    }

    /// Offers a message that a member on `node` has returned, preferably somewhere else.
    pub(super) fn share_elsewhere(self: &Arc<Self>, mut shared: SharedMessage, node: NodeId) {
        let members = self.routes.group_members(&shared.filter);
        let neighbors = members
            .by_node
            .iter()
            .any(|(other, count)| *other == node && *count > 1);
        let has_others =
            members.persistent > 0 || members.by_node.iter().any(|(other, _)| *other != node);
        // That node avoids a member that is behind if it has another.
        let avoided = (has_others && !neighbors).then_some(GroupTarget::Node(node));
        shared.tried = avoided.into_iter().collect();
        let target = self.next_target(&shared);
        shared.tried.clear();
        self.share(shared, target);
    }

    /// Returns the held messages per member of each untried node, and whether a persistent member is
    /// connected.
    fn loads(&self, shared: &SharedMessage) -> (Vec<(u64, NodeId)>, bool) {
        let members = self.routes.group_members(&shared.filter);
        let held = self.held.lock();
        let untried = members
            .by_node
            .iter()
            .filter(|(node, _)| !shared.tried.contains(&GroupTarget::Node(*node)));
        let loads = untried.map(|(node, count)| {
            let messages =
                u64::try_from(held.load_at(shared.group, *node).messages).unwrap_or(u64::MAX);
            (messages.checked_div(*count).unwrap_or(messages), *node)
        });
        (loads.collect(), members.persistent > 0)
    }
}
