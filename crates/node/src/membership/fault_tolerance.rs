//! Which nodes a majority can depend on. `status`, `drain --check` and the alerts all use this
//! computation.

use std::collections::BTreeSet;

use raft_store::NodeId;

use crate::base::node_list::listed;
use crate::membership::Membership;
use crate::membership::drain::Stage;

/// Why stopping a node would leave the cluster without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "stopping node {node} would lose the quorum: {remaining} of {counted} nodes would remain, and \
     {required} are required{}",
    unavailable_suffix(.unavailable)
)]
pub(crate) struct QuorumRisk {
    node: NodeId,
    remaining: usize,
    counted: usize,
    required: usize,
    unavailable: Vec<NodeId>,
}

fn unavailable_suffix(nodes: &[NodeId]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let verb = if nodes.len() == 1 { "is" } else { "are" };
    format!("; {} {verb} unavailable", listed(nodes))
}

/// The nodes that count toward a majority, as this node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FaultTolerance {
    /// The nodes that are reachable, caught up, not impaired and not draining.
    available: BTreeSet<NodeId>,
    unavailable: BTreeSet<NodeId>,
    required: usize,
}

impl FaultTolerance {
    /// Returns how many more nodes can fail without an outage.
    pub(crate) fn failures_tolerated(&self) -> usize {
        self.available.len().saturating_sub(self.required)
    }

    /// Returns the available nodes that must not be stopped.
    pub(crate) fn critical_nodes(&self) -> impl Iterator<Item = NodeId> {
        let available = self.available.iter().copied();
        available.filter(|node| self.risk(*node).is_some())
    }

    fn risk(&self, node: NodeId) -> Option<QuorumRisk> {
        let is_other = |other: &NodeId| *other != node;
        let remaining = self.available.iter().copied().filter(is_other).count();
        (remaining < self.required).then(|| QuorumRisk {
            node,
            remaining,
            counted: self.available.len().saturating_add(self.unavailable.len()),
            required: self.required,
            unavailable: self.unavailable.iter().copied().filter(is_other).collect(),
        })
    }
}

impl Membership {
    /// Returns which of the counted nodes are available.
    pub(crate) fn fault_tolerance(&self) -> FaultTolerance {
        let live = self.cluster.live_nodes();
        let leaving = self
            .cluster
            .reports
            .draining(self.cluster.liveness.lease.duration());
        let is_available = |node: &NodeId| {
            let responds = if *node == self.cluster.node {
                self.cluster.liveness.lease.is_held()
                    && !self.resources.is_impaired()
                    && self.drain.stage() == Stage::Serving
            } else {
                !self.cluster.liveness.heard.reachable_for(*node).is_zero()
                    && self.cluster.shards.dialer().failing_for(*node).is_none()
                    && !leaving.contains(node)
                    && !self.cluster.reports.is_starting(*node)
                    && !self.cluster.reports.is_impaired(*node)
            };
            responds && live.contains_key(node) && !self.cluster.liveness.is_outside(*node)
        };
        let (available, unavailable) = self.cluster.members().counted().partition(is_available);
        FaultTolerance {
            available,
            unavailable,
            required: self.cluster.majority(),
        }
    }

    /// Returns the reason why stopping this node would lose the quorum. Returns `None` if it is
    /// safe, and for a single node.
    pub(crate) fn quorum_critical(&self) -> Option<String> {
        self.quorum_risk().map(|risk| risk.to_string())
    }

    pub(super) fn quorum_risk(&self) -> Option<QuorumRisk> {
        let members = self.cluster.members();
        // The only voter of a cluster that is growing or being restored is not a single node.
        let mut others = members
            .members
            .iter()
            .filter(|(node, _)| **node != self.cluster.node);
        let is_single = others.all(|(_, member)| member.leaves && !member.counts);
        (!is_single).then(|| self.fault_tolerance().risk(self.cluster.node))?
    }
}
