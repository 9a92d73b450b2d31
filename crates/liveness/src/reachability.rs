//! The reachability matrix: this node's own row, and the rows received in heartbeats.
//!
//! Both sides of a heartbeat forward every row that they know. Any two majorities overlap, so every
//! node that matters for the choice of the serving set sees the same matrix.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raft_store::NodeId;
use tokio::sync::Notify;

use crate::Clock;
use crate::choice::{Matrix, Row};
use crate::report::{DiskSpeed, NodeReport, ReachedPeer, Role};
use crate::serving_set::Replicas;

/// The transport's knowledge of this node's outgoing connections.
pub trait Connections: Debug + Send + Sync {
    /// Returns how long attempts to connect to a peer have been failing.
    fn failing_for(&self, peer: NodeId) -> Option<Duration>;
    /// Returns the address to which a peer's name has resolved.
    fn resolved(&self, peer: NodeId) -> Option<IpAddr>;
    /// Suggests an address at which another node reaches a peer.
    fn hint(&self, peer: NodeId, ip: IpAddr);
}

/// What this node knows about the links between all nodes.
#[derive(Debug)]
pub struct Reachability {
    node: NodeId,
    process: u64,
    clock: Clock,
    connections: Box<dyn Connections>,
    /// A link counts as broken after this long without a response.
    timeout: Duration,
    state: Mutex<State>,
    /// Notified when a link comes up, so that a heartbeat is sent early.
    pub link_up: Notify,
}

#[derive(Debug, Default)]
struct State {
    role: Role,
    sequence: u64,
    responses: BTreeMap<NodeId, Response>,
    /// The newest report of each peer, and when it was made.
    reports: BTreeMap<NodeId, (NodeReport, Duration)>,
}

/// The last response of a peer to a heartbeat.
#[derive(Clone, Copy, Debug)]
struct Response {
    at: Duration,
    process: u64,
    /// No heartbeat has failed since.
    is_latest: bool,
}

impl Reachability {
    /// Creates a matrix with no known links.
    pub(crate) fn new(
        node: NodeId,
        process: u64,
        connections: Box<dyn Connections>,
        timeout: Duration,
        clock: Clock,
    ) -> Self {
        Self {
            node,
            process,
            clock,
            connections,
            timeout,
            state: Mutex::default(),
            link_up: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns how long a link may be silent before it counts as broken.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sets what this node reports about itself.
    pub fn set_role(&self, role: Role) {
        self.state().role = role;
    }

    /// Records that a process of the peer responded to a heartbeat.
    pub fn responded(&self, peer: NodeId, process: u64) {
        let mut state = self.state();
        let was_up = self.reached(&state, peer) == Some(process);
        let (at, is_latest) = ((self.clock)(), true);
        state.responses.insert(
            peer,
            Response {
                at,
                process,
                is_latest,
            },
        );
        if !was_up && self.reached(&state, peer).is_some() {
            self.link_up.notify_waiters();
        }
    }

    /// Records that a heartbeat to the peer failed.
    pub fn failed(&self, peer: NodeId) {
        if let Some(response) = self.state().responses.get_mut(&peer) {
            response.is_latest = false;
        }
    }

    /// Returns whether the peer has responded to a heartbeat after `since`, a time of
    /// the clock.
    pub fn has_responded_since(&self, peer: NodeId, since: Duration) -> bool {
        let state = self.state();
        let last = state.responses.get(&peer);
        last.is_some_and(|last| last.at > since)
    }

    /// Returns whether the last heartbeat or the last connection attempt to the peer failed.
    pub fn is_failing(&self, peer: NodeId) -> bool {
        let responds = self
            .state()
            .responses
            .get(&peer)
            .is_some_and(|last| last.is_latest);
        !responds || self.connections.failing_for(peer).is_some()
    }

    /// Returns the process of the peer that this node reaches. A firewall may pass established
    /// connections and block new ones, so responses alone are not enough.
    fn reached(&self, state: &State, peer: NodeId) -> Option<u64> {
        let response = state.responses.get(&peer)?;
        let is_recent = (self.clock)().saturating_sub(response.at) <= self.timeout;
        let connects = self
            .connections
            .failing_for(peer)
            .is_none_or(|failing| failing <= self.timeout);
        (is_recent && connects).then_some(response.process)
    }

    /// Returns whether this node can reach the peer.
    pub fn reaches(&self, peer: NodeId) -> bool {
        self.reached(&self.state(), peer).is_some()
    }

    fn own_report(&self, state: &State) -> NodeReport {
        let reached = |peer: &NodeId| {
            Some(ReachedPeer {
                node: *peer,
                process: self.reached(state, *peer)?,
                ip: self.connections.resolved(*peer),
            })
        };
        NodeReport {
            node: self.node,
            process: self.process,
            sequence: state.sequence,
            age: Duration::ZERO,
            role: state.role,
            reaches: state.responses.keys().filter_map(reached).collect(),
        }
    }

    /// Returns the peer reports that are recent enough to count, each with its age.
    fn recent<'a>(&self, state: &'a State) -> impl Iterator<Item = (&'a NodeReport, Duration)> {
        let (now, age_max) = ((self.clock)(), 2 * self.timeout);
        let reports = state
            .reports
            .values()
            .map(move |(report, at)| (report, now.saturating_sub(*at)));
        reports.filter(move |(_, age)| *age <= age_max)
    }

    /// Returns the reports to send with a heartbeat or its reply.
    pub fn reports(&self) -> Vec<NodeReport> {
        let mut state = self.state();
        state.sequence = state.sequence.saturating_add(1);
        let others = self.recent(&state).map(|(report, age)| NodeReport {
            age,
            ..report.clone()
        });
        others.chain([self.own_report(&state)]).collect()
    }

    /// Merges the reports received from a process of `sender`. Reports about non-members are
    /// dropped.
    pub fn receive(
        &self,
        sender: NodeId,
        process: u64,
        reports: Vec<NodeReport>,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let mut state = self.state();
        let is_sender = |report: &NodeReport| (report.node, report.process) == (sender, process);
        if !self.recent(&state).any(|(report, _)| is_sender(report))
            && self.reached(&state, sender).is_none()
        {
            self.link_up.notify_waiters();
        }
        for report in reports {
            let node = report.node;
            if node == self.node || !is_member(node) {
                continue;
            }
            let at = (self.clock)().saturating_sub(report.age);
            let is_newer = match state.reports.get(&node) {
                Some((known, _)) if known.process == report.process => {
                    report.sequence > known.sequence
                }
                Some((_, known_at)) => at >= *known_at,
                None => true,
            };
            // Of two processes with one node ID, the one at the node's address counts.
            let is_twin = self
                .reached(&state, node)
                .is_some_and(|process| process != report.process);
            if is_newer && !is_twin {
                self.learn_addresses(&report);
                state.reports.insert(node, (report, at));
            }
        }
    }

    fn learn_addresses(&self, report: &NodeReport) {
        for reached in &report.reaches {
            if let Some(ip) = reached.ip {
                self.connections.hint(reached.node, ip);
            }
        }
    }

    /// Returns whether a node has recently reported that it is drained.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.role.drained)
    }

    /// Returns whether a node has recently reported that its disk has stalled.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.role.disk == DiskSpeed::Stalled)
    }

    /// Returns whether a node has recently reported that its disk is too slow for an election.
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.role.disk != DiskSpeed::Normal)
    }

    fn has_reported(&self, node: NodeId, predicate: impl Fn(&NodeReport) -> bool) -> bool {
        let state = self.state();
        if node == self.node {
            return predicate(&self.own_report(&state));
        }
        let mut reports = self.recent(&state);
        reports.any(|(report, _)| report.node == node && predicate(report))
    }

    /// Returns the rows of this node and of the members that have reported recently.
    pub(crate) fn matrix(&self, replicas: &Replicas) -> Matrix {
        let state = self.state();
        let own = self.own_report(&state);
        let reports = self.recent(&state).map(|(report, _)| report).chain([&own]);
        let reports = reports.map(|report| (report.node, report));
        let reports: BTreeMap<NodeId, &NodeReport> = reports
            .filter(|(node, _)| replicas.members.contains(node))
            .collect();
        // A link to an earlier process of a node does not apply to the current one.
        let target = |reached: &ReachedPeer| {
            let (node, report) = reports.get_key_value(&reached.node)?;
            (reached.process == report.process).then_some(*node)
        };
        let row = |report: &NodeReport| Row {
            reaches: report.reaches.iter().filter_map(target).collect(),
            votes: report.role.votes,
            is_in_transition: replicas.uncounted.contains(&report.node),
            serves: report.role.serves,
        };
        reports
            .iter()
            .map(|(node, report)| (*node, row(report)))
            .collect()
    }
}
