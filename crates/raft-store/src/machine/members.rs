//! PURE. The cluster's members, and the current replica of each.
//!
//! Initially the members are those in the nodes' configuration. The first membership change creates
//! the member table. From then on the table is authoritative, and the configuration only lists the
//! peers to contact.
//!
//! A node whose disk was wiped has lost its votes and acknowledgements. It rejoins with a new
//! replica, and the old one never counts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Machine;
use crate::model::command::{Effect, Refusal, Response, SetMembers};
use crate::model::ids::{NodeId, ReplicaId};
use crate::model::member_table::{Member, MemberTable};
use crate::model::state::{StateKey, StateRecord};

/// A replica that has replaced a node's original one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaterReplica {
    /// The node's current replica ID.
    pub replica: ReplicaId,
    /// Unix time at which it became current, in seconds.
    pub unix_s: u64,
}

impl Machine {
    /// Returns the member table, which is empty while the members are those of the configuration.
    #[must_use]
    pub fn members(&self) -> &Arc<MemberTable> {
        &self.members
    }

    /// Replaces the member table. The replicas of removed nodes never count again, even if such a
    /// node returns.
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

    /// Installs a new member table, and permanently retires the replicas of the nodes in `gone`.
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
            let tombstone = LaterReplica {
                replica: ReplicaId::tombstone(*node, change),
                unix_s: unix_s.max(earlier.saturating_add(1)),
            };
            self.replicas.insert(*node, tombstone);
            self.changes.insert(StateKey::Replica(*node));
        }
        self.members = Arc::new(MemberTable {
            change: change.saturating_add(1),
            members,
        });
        self.changes.insert(StateKey::Members);
        effects.extend(self.members_effect());
    }

    /// Returns whether an added node has joined with its own replica.
    pub(crate) fn has_log(&self, node: NodeId) -> bool {
        let later = self.later_replica(node);
        later.is_some_and(|later| !later.replica.is_tombstone())
    }

    /// Returns the `Members` effect; `None` until the member table exists.
    pub(super) fn members_effect(&self) -> Option<Effect> {
        (self.members.change > 0).then(|| Effect::Members(Arc::clone(&self.members)))
    }

    pub(super) fn members_record(&self) -> Option<StateRecord> {
        (self.members.change > 0).then(|| StateRecord::Members(Arc::clone(&self.members)))
    }

    /// Returns the current replica ID of a node.
    #[must_use]
    pub fn replica_of(&self, node: NodeId) -> ReplicaId {
        match self.later_replica(node) {
            Some(later) => later.replica,
            None => ReplicaId::first(node),
        }
    }

    /// Returns a node's replacement replica; `None` if it still has its original one.
    #[must_use]
    pub fn later_replica(&self, node: NodeId) -> Option<LaterReplica> {
        self.replicas.get(&node).copied()
    }

    /// Returns the nodes whose original replica was replaced or removed.
    pub fn later_replicas(&self) -> impl Iterator<Item = (NodeId, LaterReplica)> + '_ {
        self.replicas.iter().map(|(node, later)| (*node, *later))
    }

    /// Replaces a node's replica. Does nothing while the node still serves with the old replica, or
    /// if that replica has already been replaced.
    pub(super) fn admit_replica(&mut self, instead_of: ReplicaId, later: LaterReplica) -> Response {
        let node = instead_of.node();
        // Clocks can differ and jump, but the newest replica must have the latest timestamp.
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

    /// Returns the keys of the cluster-wide state: version, replicas, members and settings.
    pub(super) fn cluster_keys(&self) -> impl Iterator<Item = StateKey> + '_ {
        let version = self.version_record().map(|_| StateKey::ClusterVersion);
        let replicas = self.replicas.keys().map(|node| StateKey::Replica(*node));
        let members = self.members_record().map(|_| StateKey::Members);
        let settings = self.settings().keys().cloned().map(StateKey::Setting);
        let agreed = version.into_iter().chain(replicas).chain(members);
        agreed.chain(settings)
    }
}
