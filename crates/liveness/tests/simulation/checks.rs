//! The guarantees, stated on what has really happened in a world.

use std::time::Duration;

use crate::network::now;
use crate::node::{State, TIMEOUTS};
use crate::world::World;

impl World {
    /// G8: a node serves only within one lease of a majority's grants, and otherwise closes its connections.
    /// A paused node is checked too, because it may resume at any instant.
    pub(crate) fn check_quorum(&self) -> Result<(), String> {
        for (number, node) in self.nodes.iter().enumerate() {
            let has_majority_within = |time: Duration| {
                self.granted_at[number]
                    .iter()
                    .filter(|at| now() < **at + time)
                    .count()
                    >= self.nodes.len() / 2
            };
            let lease = &node.liveness.lease;
            if lease.is_held() && !has_majority_within(TIMEOUTS.lease) {
                return Err(format!(
                    "G8: {number} serves without a majority at {:?}",
                    now()
                ));
            }
            if lease.is_held()
                && self.committed[number].1
                && now() > self.declared_at[number] + TIMEOUTS.lease
            {
                return Err(format!(
                    "G8: {number} serves although it is down at {:?}",
                    now()
                ));
            }
            if node.state == State::Running
                && !lease.is_closing()
                && !has_majority_within(TIMEOUTS.lease + TIMEOUTS.quorum_lost_after)
            {
                return Err(format!(
                    "G8: {number} keeps its clients without a majority at {:?}",
                    now()
                ));
            }
        }
        Ok(())
    }

    fn is_healthy_majority(&self, nodes: &[usize]) -> bool {
        2 * nodes.len() > self.nodes.len()
            && nodes
                .iter()
                .all(|from| nodes.iter().all(|to| self.can_call(*from, *to)))
    }

    pub(crate) fn has_healthy_majority(&self) -> bool {
        let size = self.nodes.len();
        (0..1 << size).any(|bits: u32| {
            self.is_healthy_majority(&Vec::from_iter((0..size).filter(|it| bits >> it & 1 == 1)))
        })
    }

    /// G11: the nodes that are not declared down are a healthy majority, with their leases and the leader.
    /// Only then does no acknowledgement wait for an unreachable node. Returns those nodes.
    pub(crate) fn check_availability(&self) -> Result<Vec<usize>, String> {
        let live = Vec::from_iter((0..self.nodes.len()).filter(|it| !self.committed[*it].1));
        let have_leases = live
            .iter()
            .all(|it| self.nodes[*it].liveness.lease.is_held());
        if self.is_healthy_majority(&live) && live.contains(&self.leader) && have_leases {
            return Ok(live);
        }
        Err(format!(
            "G11: {live:?} do not serve at {:?}; leases: {have_leases}",
            now()
        ))
    }
}
