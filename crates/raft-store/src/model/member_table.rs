//! PURE. The replicated table of cluster members.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::NodeId;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Address of its cluster port, as `host:port`.
    pub address: String,
    /// Whether the node counts toward the majorities for leases and subscription visibility. A new
    /// node counts once it has caught up.
    pub counts: bool,
    /// Whether the node is being removed.
    pub leaves: bool,
}

/// The nodes of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberTable {
    /// Number of the last change; 0 if no node has been added or removed yet.
    pub change: u64,
    /// The members, by node ID.
    pub members: BTreeMap<NodeId, Member>,
}

impl MemberTable {
    /// Returns the nodes that count toward majorities.
    pub fn counted(&self) -> impl Iterator<Item = NodeId> + '_ {
        let members = self.members.iter();
        members
            .filter(|(_, member)| member.counts)
            .map(|(node, _)| *node)
    }

    /// Returns whether a node may start an incarnation.
    pub(crate) fn may_serve(&self, node: NodeId) -> bool {
        let member = self.members.get(&node);
        self.change == 0 || member.is_some_and(|member| !member.leaves)
    }

    /// Returns whether `next` is a safe successor: every majority of the currently counted nodes
    /// must overlap every majority of those counted in `next`.
    pub(crate) fn may_become(&self, next: &BTreeMap<NodeId, Member>) -> bool {
        let counted = |members: &BTreeMap<NodeId, Member>| -> BTreeSet<NodeId> {
            let counted = members.iter().filter(|(_, member)| member.counts);
            counted.map(|(node, _)| *node).collect()
        };
        let (before, after) = (counted(&self.members), counted(next));
        let differ = before.symmetric_difference(&after).count();
        !after.is_empty() && (self.change == 0 || differ <= 1)
    }
}
