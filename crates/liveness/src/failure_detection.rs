//! Decides which incarnations the leader of shard 0 declares down. No other node declares a peer down.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use raft_store::{Incarnation, NodeId};

use crate::serving_set::Replicas;
use crate::{Liveness, PAUSE_MAX};

/// An incarnation of a peer that has failed, or may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The ID of the peer.
    pub node: NodeId,
    /// The incarnation to declare down.
    pub incarnation: Incarnation,
    /// The evidence for the failure.
    pub reason: Reason,
}

/// Why a peer counts as failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The peer has been silent for `node_down_after`.
    Silent,
    /// The peer has been outside the serving set for `node_down_after`.
    Partitioned,
    /// The peer has missed a heartbeat. It is down only if its host refuses connections from this node and
    /// from another one, which shows that its process has died.
    MissedHeartbeat,
}

/// Measures the silence of peers while this node leads shard 0.
#[derive(Debug)]
pub struct FailureDetector {
    polled: Duration,
    was_leader: bool,
}

impl FailureDetector {
    /// Creates the detector of a node that does not lead yet.
    #[must_use]
    pub fn new(liveness: &Liveness) -> Self {
        Self {
            polled: (liveness.clock)(),
            was_leader: false,
        }
    }

    /// Returns the peers that have failed. `led_voters` has the voters of shard 0 if this node leads it: one
    /// set, or two during a change of members.
    pub fn poll(
        &mut self,
        liveness: &Liveness,
        replicas: &Replicas,
        led_voters: Option<&[BTreeSet<NodeId>]>,
    ) -> Vec<Failure> {
        let now = (liveness.clock)();
        let waited = now
            .saturating_sub(mem::replace(&mut self.polled, now))
            .min(PAUSE_MAX);
        let was_leader = mem::replace(&mut self.was_leader, led_voters.is_some());
        let Some(voter_sets) = led_voters else {
            return Vec::new();
        };
        if !was_leader {
            liveness.heard.reset();
        }
        let mut failures = Vec::new();
        // Without a majority, the fault may be this node's own, and a declaration would be committed when
        // its links resume.
        let is_reached = |node| node == liveness.node || liveness.reachability.reaches(node);
        if is_majority(voter_sets, is_reached) {
            failures = liveness.silent_peers(replicas, waited);
        }
        for (node, incarnation) in liveness.partitioned_incarnations() {
            failures.push(Failure {
                node,
                incarnation,
                reason: Reason::Partitioned,
            });
        }
        failures
    }
}

impl Liveness {
    fn silent_peers(&self, replicas: &Replicas, waited: Duration) -> Vec<Failure> {
        let mut failures = Vec::new();
        for (&node, &incarnation) in &replicas.live {
            if node == self.node || !replicas.members.contains(&node) {
                continue;
            }
            let silent = self.heard.tick(node, waited);
            let reason = if silent >= self.timeouts.node_down_after {
                Reason::Silent
            } else if silent >= self.timeouts.beat * 3 / 2 {
                Reason::MissedHeartbeat
            } else {
                continue;
            };
            failures.push(Failure {
                node,
                incarnation,
                reason,
            });
        }
        failures
    }
}

/// Returns whether the nodes that `includes` selects are a majority in every set of voters.
fn is_majority(voter_sets: &[BTreeSet<NodeId>], includes: impl Fn(NodeId) -> bool) -> bool {
    let included = |voters: &BTreeSet<NodeId>| voters.iter().filter(|it| includes(**it)).count();
    voter_sets
        .iter()
        .all(|voters| 2 * included(voters) > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_is_needed_in_both_sets_while_the_voters_change() {
        let sets = [[1, 2, 3], [3, 4, 5]].map(|ids| BTreeSet::from(ids.map(NodeId)));
        let of = |sets, ids: &[u16]| is_majority(sets, |node| ids.contains(&node.0));
        assert!(of(&sets[..1], &[1, 2]));
        assert!(!of(&sets[..1], &[1, 4]));
        assert!(!of(&sets, &[1, 2, 3]));
        assert!(of(&sets, &[1, 3, 4]));
    }
}
