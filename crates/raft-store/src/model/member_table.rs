//! PURE. The replicated table of cluster members.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::NodeId;

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Where its cluster port is, as `host:port`.
    pub address: String,
    /// Majorities of nodes, for the right to serve and for what subscribers see, are counted with
    /// it. A new node is counted once it has everything.
    pub counts: bool,
    /// It was told to leave.
    pub leaves: bool,
}

/// The nodes of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberTable {
    /// Number of the last change; 0: nodes were neither added nor removed yet.
    pub change: u64,
    /// Each node with what is known of it.
    pub members: BTreeMap<NodeId, Member>,
}

impl MemberTable {
    /// The nodes that majorities are counted with.
    pub fn counted(&self) -> impl Iterator<Item = NodeId> + '_ {
        let members = self.members.iter();
        members
            .filter(|(_, member)| member.counts)
            .map(|(node, _)| *node)
    }

    /// Whether a node may begin an incarnation.
    pub(crate) fn may_serve(&self, node: NodeId) -> bool {
        let member = self.members.get(&node);
        self.change == 0 || member.is_some_and(|member| !member.leaves)
    }

    /// Whether these may be the members next: a majority of the nodes counted before and one of those
    /// counted then must have a node in common, whichever they are.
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
