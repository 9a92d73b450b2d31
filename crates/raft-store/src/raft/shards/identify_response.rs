//! What a participating node reports about itself and its cluster's members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Shards;
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::raft::shard::Shard;
use crate::storage::history::{Activity, History, HistoryReport, Provenance};
use crate::transport::identify::{Confirmed, Introduction};

impl Shards {
    /// Returns this node's response to an `Identify` request from the node `caller`.
    #[must_use]
    pub fn introduction(&self, caller: NodeId) -> Introduction {
        let members = self.iter().map(Shard::membership);
        let mut members: BTreeSet<NodeId> = members
            .flat_map(|members| members.voters.into_iter().flatten().chain(members.learners))
            .map(ReplicaId::node)
            .collect();
        let zero = self.shard(ShardId::ZERO);
        let table = zero.map(|zero| zero.with_machine(|machine| Arc::clone(machine.members())));
        if let Some(table) = table.filter(|table| table.change > 0) {
            members = table.members.keys().copied().collect();
        }
        let mut own = Introduction::for_new_node(self.cluster_name(), self.own(), self.count());
        (own.admitted, own.has_voted) = (true, self.had_voted);
        let (yours, since) = self.known_log(caller);
        if members.contains(&caller) || yours.is_tombstone() {
            (own.yours, own.yours_since) = (Some(yours), since);
            let confirmed = self.iter().filter_map(|shard| {
                let (leader, index) = shard.confirmed_by(yours)?;
                Some(Confirmed {
                    shard: shard.id(),
                    term: leader.term,
                    leader: ReplicaId(leader.node_id),
                    index,
                })
            });
            own.confirmed = confirmed.collect();
        }
        own.members = members.into_iter().collect();
        let voters = self
            .voter_sets(ShardId::ZERO)
            .into_iter()
            .flatten()
            .collect();
        let activity = if self.has_quorum() {
            Activity::Serving
        } else {
            Activity::Running
        };
        own.history = HistoryReport::new(self.history.provenance(), voters, activity);
        own
    }

    /// Returns whether shard 0 has a leader that a majority has recently confirmed.
    fn has_quorum(&self) -> bool {
        let zero = self.shard(ShardId::ZERO);
        zero.is_some_and(|zero| zero.has_leader_confirmed(2 * self.config.election_timeout.1))
    }

    /// Returns the sets of nodes in which a shard needs a majority; there can be several while its
    /// voters change.
    #[must_use]
    pub fn voter_sets(&self, shard: ShardId) -> Vec<BTreeSet<NodeId>> {
        let voters = self.shard(shard).map(|shard| shard.membership().voters);
        let nodes = |voters: BTreeSet<ReplicaId>| voters.into_iter().map(ReplicaId::node).collect();
        voters.into_iter().flatten().map(nodes).collect()
    }

    /// Stores the cluster ID in the data directory, once the upgrade that commits it is applied.
    pub async fn adopt_committed_history(&self) {
        let Some(zero) = self.shard(ShardId::ZERO) else {
            return;
        };
        if self.history.provenance().history().is_some() || self.writer.failure().is_some() {
            return;
        }
        let Some(history) = zero.with_machine(History::committed) else {
            return;
        };
        let (id, provenance) = (history.id, Provenance::Known(history));
        let (log, stored) = (Arc::clone(&self.log), provenance.clone());
        match tokio::task::spawn_blocking(move || log.set_provenance(&stored)).await {
            Ok(Ok(())) => {
                self.dialer.identity().set_provenance(provenance);
                tracing::info!(cluster_id = %id, "stored the cluster ID");
            }
            Ok(Err(error)) => zero.replica().fail(error.to_string()),
            Err(error) => tracing::debug!(%error, "failed to store the cluster ID"),
        }
    }

    /// Returns whether a replica ID is its node's current one, according to the local shard 0.
    #[must_use]
    pub fn is_current(&self, replica: ReplicaId) -> bool {
        self.replica_of(replica.node()) == replica
    }

    /// Returns a node's current replica ID according to the local shard 0, and when it took effect,
    /// in seconds since the Unix epoch (0 for its first log).
    #[must_use]
    pub fn known_log(&self, node: NodeId) -> (ReplicaId, u64) {
        let later = self
            .shard(ShardId::ZERO)
            .and_then(|shard| shard.with_machine(|machine| machine.later_replica(node)));
        match later {
            Some(later) => (later.replica, later.unix_s),
            None => (ReplicaId::first(node), 0),
        }
    }

    /// Returns a node's current replica ID, according to the local shard 0.
    #[must_use]
    pub fn replica_of(&self, node: NodeId) -> ReplicaId {
        self.known_log(node).0
    }

    /// Returns whether this node is a voter in every shard, as far as it knows. A new log becomes a
    /// voter in one shard at a time.
    #[must_use]
    pub fn votes_everywhere(&self) -> bool {
        self.iter()
            .all(|shard| shard.membership().votes(self.own()))
    }

    /// Returns the number of shards in which a node's current log is a voter, as far as this node
    /// knows.
    #[must_use]
    pub fn voted_in(&self, node: NodeId) -> usize {
        let replica = self.replica_of(node);
        let voted_in = self
            .iter()
            .filter(|shard| shard.membership().votes(replica));
        voted_in.count()
    }

    /// Returns whether any shard has a log of this node among its members, as far as the local node
    /// knows.
    #[must_use]
    pub fn has_logs_of(&self, node: NodeId) -> bool {
        self.iter().any(|shard| {
            let members = shard.membership();
            members.all().any(|replica| replica.node() == node)
        })
    }

    /// Returns the voters of shard 0 with their addresses, according to the local log; empty while
    /// the log is empty.
    pub async fn voters(&self) -> BTreeMap<NodeId, String> {
        let Some(zero) = self.shard(ShardId::ZERO) else {
            return BTreeMap::new();
        };
        let voters = zero.raft().with_raft_state(|state| {
            let membership = state.membership_state.effective();
            let voters = membership.voter_ids();
            let address = |id| {
                let logged = membership.get_node(&id);
                logged.map_or_else(String::new, |address| address.0.clone())
            };
            voters
                .map(|id| (ReplicaId(id).node(), address(id)))
                .collect()
        });
        voters.await.unwrap_or_default()
    }
}
