//! Handles broken links and stalled disks by following the serving set that [`choose`] selects.
//!
//! A node outside that set becomes unready and transfers its leaderships well within
//! `cluster.quorum_lost_after`, so that the other nodes keep their clients. The leader of shard 0
//! declares it down after `cluster.node_down_after`. It starts no incarnation until it is in the
//! set again.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use raft_store::{Incarnation, NodeId};

use crate::choice::{Matrix, choose};
use crate::report::Role;
use crate::{Liveness, PAUSE_MAX};

/// What this node's replicas show about the cluster.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    /// All members, including this node.
    pub members: BTreeSet<NodeId>,
    /// The members that do not count toward a lease, because they are joining or leaving.
    pub uncounted: BTreeSet<NodeId>,
    /// The incarnation of each node that is not declared down.
    pub live: BTreeMap<NodeId, Incarnation>,
    /// The sets of which a majority must serve: the voters of each shard, and the counted members.
    pub quorums: BTreeSet<BTreeSet<NodeId>>,
    /// The sets of `quorums`, without the shards that this node does not lead.
    pub led_quorums: BTreeSet<BTreeSet<NodeId>>,
    /// The nodes that lead a shard.
    pub leaders: BTreeSet<NodeId>,
}

/// A direction in which one running node cannot call another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BrokenLink {
    /// The node whose calls fail.
    pub from: u16,
    /// The node that it calls.
    pub to: u16,
}

impl std::fmt::Display for BrokenLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} cannot reach node {}", self.from, self.to)
    }
}

/// How long each fault has lasted, excluding pauses of this node.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    started: Duration,
    polled: Duration,
    /// When this node last gave up its leaderships.
    stepped_down: Duration,
    /// Members outside the chosen set. A new incarnation starts from zero.
    outside: BTreeMap<(NodeId, Option<Incarnation>), Duration>,
    links: BTreeMap<BrokenLink, Duration>,
    /// Leaders that this node cannot reach.
    leaders: BTreeMap<NodeId, Duration>,
}

/// Adds `waited` to the faults that are still present, and removes the others.
fn advance<K: Ord>(
    faults: &mut BTreeMap<K, Duration>,
    present: impl Iterator<Item = K>,
    waited: Duration,
) {
    let lasting = |key| {
        let lasted = faults
            .get(&key)
            .map_or(Duration::ZERO, |lasted| lasted.saturating_add(waited));
        (key, lasted)
    };
    *faults = present.map(lasting).collect();
}

impl Faults {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            started: now,
            polled: now,
            ..Self::default()
        }
    }
}

/// A snapshot of the reachability matrix, and the nodes that it allows to serve.
#[derive(Debug)]
pub struct ServingSet {
    matrix: Matrix,
    /// `None` if no majority of nodes can reach each other.
    pub chosen: Option<BTreeSet<NodeId>>,
    /// Whether a mutually reachable majority has disks that are fast enough to elect a leader.
    can_elect: bool,
}

impl ServingSet {
    /// Returns whether a set was chosen, and lacks a node.
    #[must_use]
    pub fn is_outside(&self, node: NodeId) -> bool {
        self.chosen
            .as_ref()
            .is_some_and(|chosen| !chosen.contains(&node))
    }

    /// Returns the broken links between the nodes that are running.
    pub fn broken_links(&self) -> impl Iterator<Item = BrokenLink> {
        self.matrix.iter().flat_map(|(from, row)| {
            let missing = self
                .matrix
                .keys()
                .filter(move |to| *to != from && !row.reaches.contains(to));
            missing.map(|to| BrokenLink {
                from: from.0,
                to: to.0,
            })
        })
    }
}

impl Liveness {
    /// Records this node's role, and chooses the serving set from the current matrix.
    pub fn serving_set(&self, role: Role, replicas: &Replicas) -> ServingSet {
        self.reachability.set_role(role);
        let matrix = self.reachability.matrix(replicas);
        let mut quorums = &replicas.quorums;
        let mut candidates = matrix.clone();
        candidates.retain(|node, _| !self.reachability.is_stalled(*node));
        let mut chosen = choose(&candidates, quorums);
        if chosen.is_none() {
            // A node that the others cannot reach misses voter changes in the shards that it
            // follows. It must still notice that it is outside, and hand over the ones that it leads.
            quorums = &replicas.led_quorums;
            chosen = choose(&candidates, quorums).filter(|set| !set.contains(&self.node));
        }
        candidates.retain(|node, _| !self.reachability.is_slow(*node));
        let can_elect = choose(&candidates, quorums).is_some();
        ServingSet {
            matrix,
            chosen,
            can_elect,
        }
    }

    /// Measures how long each fault has lasted. Returns whether this node must give up its leaderships now.
    pub fn follow_serving_set(&self, set: &ServingSet, replicas: &Replicas) -> bool {
        let now = (self.clock)();
        self.record_faults(set, replicas, now);
        // Keep a leader whose write may still complete if no other node could win the election.
        let is_replaceable = set.can_elect || !self.reachability.is_stalled(self.node);
        if !is_replaceable || !self.is_outside(self.node) {
            return false;
        }
        let mut faults = self.faults.lock();
        if now.saturating_sub(faults.stepped_down) < self.timeouts.election {
            return false;
        }
        faults.stepped_down = now;
        true
    }

    fn record_faults(&self, set: &ServingSet, replicas: &Replicas, now: Duration) {
        let mut faults = self.faults.lock();
        let mut waited = now
            .saturating_sub(mem::replace(&mut faults.polled, now))
            .min(PAUSE_MAX);
        // Give peers that are starting at the same time one link timeout to appear.
        if now.saturating_sub(faults.started) < self.timeouts.link {
            waited = Duration::ZERO;
        }
        let outside = replicas
            .members
            .iter()
            .filter(|node| set.is_outside(**node));
        let outside = outside.map(|node| (*node, replicas.live.get(node).copied()));
        let is_unreachable =
            |node: &NodeId| *node != self.node && !self.reachability.reaches(*node);
        let leaders = replicas.leaders.iter().copied().filter(is_unreachable);
        advance(&mut faults.outside, outside, waited);
        advance(&mut faults.links, set.broken_links(), waited);
        advance(&mut faults.leaders, leaders, waited);
    }

    /// Returns a leader that this node has not reached for longer than its replacement would take.
    pub fn unreachable_leader(&self) -> Option<NodeId> {
        let limit = self.partition_delay() + 2 * self.timeouts.election;
        let faults = self.faults.lock();
        let (leader, _) = faults
            .leaders
            .iter()
            .find(|(_, lasted)| **lasted >= limit)?;
        Some(*leader)
    }

    /// Returns the links between running members that have been broken for longer than a restart
    /// can explain.
    pub fn broken_links(&self) -> Vec<BrokenLink> {
        let faults = self.faults.lock();
        let lasting = faults
            .links
            .iter()
            .filter(|(_, lasted)| **lasted >= self.partition_delay());
        lasting.map(|(link, _)| *link).collect()
    }

    /// Returns whether a mutually reachable majority is serving without `node`.
    pub fn is_outside(&self, node: NodeId) -> bool {
        let faults = self.faults.lock();
        let mut outside = faults.outside.iter();
        outside.any(|((known, _), lasted)| *known == node && *lasted >= self.partition_delay())
    }

    /// Returns how long a detected fault must last before this node acts on it. The rows of the
    /// matrix do not all change at the same time.
    fn partition_delay(&self) -> Duration {
        self.reachability.timeout() / 2
    }

    /// Returns the incarnations that have been outside the chosen set for at least
    /// `cluster.node_down_after`, including the detection time. Returns none if this node is
    /// outside as well.
    pub(crate) fn partitioned_incarnations(&self) -> Vec<(NodeId, Incarnation)> {
        let (down_after, timeout) = (self.timeouts.node_down_after, self.reachability.timeout());
        let limit = down_after
            .saturating_sub(timeout)
            .max(self.partition_delay())
            + self.timeouts.beat;
        let faults = self.faults.lock();
        if faults.outside.keys().any(|(node, _)| *node == self.node) {
            return Vec::new();
        }
        let overdue = faults
            .outside
            .iter()
            .filter(|(_, lasted)| **lasted >= limit);
        overdue
            .filter_map(|((node, incarnation), _)| Some((*node, (*incarnation)?)))
            .collect()
    }
}
