//! PURE. The nodes of the cluster, and which log of each takes part.
//!
//! Without a table the members are those that the nodes are configured with. The first change of
//! them makes one; from then on it counts, and the configuration only says where to ask.
//!
//! A node whose disk was emptied has forgotten what it voted for and what it acknowledged. It comes
//! back with another log, and the old one never counts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Machine;
use crate::model::command::{Effect, Refusal, Response, SetMembers};
use crate::model::ids::{NodeId, ReplicaId};
use crate::model::member_table::{Member, MemberTable};
use crate::model::state::{StateKey, StateRecord};

/// A log that a node has instead of its first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaterReplica {
    /// Id of the log that takes part now.
    pub replica: ReplicaId,
    /// Since when, in seconds since 1970.
    pub unix_s: u64,
}

impl Machine {
    /// The nodes of the cluster; an empty table as long as they are those of the configuration.
    #[must_use]
    pub fn members(&self) -> &Arc<MemberTable> {
        &self.members
    }

    /// Replaces the table of members. The logs of nodes that it does not name any more never count
    /// again, also when such a node comes back.
    pub(super) fn set_members(&mut self, set: SetMembers, effects: &mut Vec<Effect>) -> Response {
        let SetMembers {
            after,
            members,
            unix_s,
        } = set;
        if after != self.members.change || !self.members.may_become(&members) {
            return Response::Refused(Refusal::OtherMembers);
        }
        let known = self.members.members.keys().copied();
        let gone: BTreeSet<NodeId> = known.filter(|node| !members.contains_key(node)).collect();
        self.replace_members(members, &gone, unix_s, effects);
        Response::Done
    }

    /// `gone`: nodes whose logs are never to count again.
    pub(super) fn replace_members(
        &mut self,
        members: BTreeMap<NodeId, Member>,
        gone: &BTreeSet<NodeId>,
        unix_s: u64,
        effects: &mut Vec<Effect>,
    ) {
        let change = self.members.change;
        for node in gone {
            let earlier = self
                .later_replica(*node)
                .map_or(0, |earlier| earlier.unix_s);
            let nobody = LaterReplica {
                replica: ReplicaId::nobody(*node, change),
                unix_s: unix_s.max(earlier.saturating_add(1)),
            };
            self.replicas.insert(*node, nobody);
            self.changes.insert(StateKey::Replica(*node));
        }
        self.members = Arc::new(MemberTable {
            change: change.saturating_add(1),
            members,
        });
        self.changes.insert(StateKey::Members);
        effects.extend(self.members_effect());
    }

    /// Whether a node that was added has come with a log of its own.
    pub(crate) fn has_log(&self, node: NodeId) -> bool {
        let later = self.later_replica(node);
        later.is_some_and(|later| !later.replica.is_nobody())
    }

    /// `None` as long as there is no table.
    pub(super) fn members_effect(&self) -> Option<Effect> {
        (self.members.change > 0).then(|| Effect::Members(Arc::clone(&self.members)))
    }

    pub(super) fn members_record(&self) -> Option<StateRecord> {
        (self.members.change > 0).then(|| StateRecord::Members(Arc::clone(&self.members)))
    }

    /// The log with which a node takes part.
    #[must_use]
    pub fn replica_of(&self, node: NodeId) -> ReplicaId {
        match self.later_replica(node) {
            Some(later) => later.replica,
            None => ReplicaId::first(node),
        }
    }

    /// The log that a node has, and since when, if it is not its first.
    #[must_use]
    pub fn later_replica(&self, node: NodeId) -> Option<LaterReplica> {
        self.replicas.get(&node).copied()
    }

    /// Nodes that have another log than their first one, or none any more.
    pub fn later_replicas(&self) -> impl Iterator<Item = (NodeId, LaterReplica)> + '_ {
        self.replicas.iter().map(|(node, later)| (*node, *later))
    }

    /// Takes a node's new log in place of the one that it had. Nothing changes while the node still
    /// serves with that one, nor for a node that has another by now.
    pub(super) fn admit_replica(&mut self, instead_of: ReplicaId, later: LaterReplica) -> Response {
        let node = instead_of.node();
        // Clocks differ and jump; which log is the newest must still show.
        let earlier = self.later_replica(node).map_or(0, |earlier| earlier.unix_s);
        let later = LaterReplica {
            unix_s: later.unix_s.max(earlier.saturating_add(1)),
            ..later
        };
        let serves = self.nodes.get(&node).is_some_and(|known| !known.down);
        let is_other = later.replica != instead_of && later.replica.node() == node;
        if !serves && is_other && self.replica_of(node) == instead_of {
            self.replicas.insert(node, later);
            self.changes.insert(StateKey::Replica(node));
        }
        Response::Done
    }

    pub(super) fn replica_record(&self, node: NodeId) -> Option<StateRecord> {
        let LaterReplica { replica, unix_s } = self.later_replica(node)?;
        Some(StateRecord::Replica { replica, unix_s })
    }

    /// Keys of what the cluster has agreed on.
    pub(super) fn cluster_keys(&self) -> impl Iterator<Item = StateKey> + '_ {
        let version = self.version_record().map(|_| StateKey::ClusterVersion);
        let replicas = self.replicas.keys().map(|node| StateKey::Replica(*node));
        let members = self.members_record().map(|_| StateKey::Members);
        let settings = self.settings().keys().cloned().map(StateKey::Setting);
        let agreed = version.into_iter().chain(replicas).chain(members);
        agreed.chain(settings)
    }
}
