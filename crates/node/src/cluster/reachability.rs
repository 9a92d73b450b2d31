//! The reachability matrix: this node's own row, and the rows received in heartbeats.
//!
//! Both sides of a heartbeat forward every row that they know. Any two majorities overlap, so every
//! node that matters for the [`choice`] sees the same matrix.

pub(crate) mod choice;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raft_store::transport::identify::PROCESS;
use raft_store::{Dialer, NodeId};
use tokio::sync::Notify;

use self::choice::{Matrix, Row};
use crate::base::clock;
use crate::base::proto::{DiskSpeed, NodeReport, ReachedPeer};

/// What a node reports about itself in addition to the peers that it reaches.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Role {
    /// Its log votes in every shard.
    pub(crate) votes: bool,
    /// It has caught up, is counted, and accepts clients.
    pub(crate) serves: bool,
    /// It is drained and has no clients.
    pub(crate) drained: bool,
    /// How fast it writes its log.
    pub(crate) disk: DiskSpeed,
}

/// What this node knows about the links between all nodes.
#[derive(Debug)]
pub(crate) struct Reachability {
    node: NodeId,
    dialer: Dialer,
    /// A link counts as broken after this long without a response.
    timeout: Duration,
    state: Mutex<State>,
    /// Notified when a link comes up, so that a heartbeat is sent early.
    pub(crate) link_up: Notify,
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

fn node_of(number: u32) -> Option<NodeId> {
    u16::try_from(number).ok().map(NodeId)
}

impl Reachability {
    /// Creates a matrix with no known links.
    pub(crate) fn new(node: NodeId, dialer: Dialer, timeout: Duration) -> Self {
        Self {
            node,
            dialer,
            timeout,
            state: Mutex::default(),
            link_up: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns how long a link may be silent before it counts as broken.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sets what this node reports about itself.
    pub(crate) fn set_role(&self, role: Role) {
        self.state().role = role;
    }

    /// Records that a process of the peer responded to a heartbeat.
    pub(crate) fn responded(&self, peer: NodeId, process: u64) {
        let mut state = self.state();
        let was_up = self.reached(&state, peer) == Some(process);
        let (at, is_latest) = (clock::now(), true);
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
    pub(crate) fn failed(&self, peer: NodeId) {
        if let Some(response) = self.state().responses.get_mut(&peer) {
            response.is_latest = false;
        }
    }

    /// Returns whether the peer has responded to a heartbeat after `since`, a time of
    /// [`clock::now`].
    pub(crate) fn has_responded_since(&self, peer: NodeId, since: Duration) -> bool {
        let state = self.state();
        let last = state.responses.get(&peer);
        last.is_some_and(|last| last.at > since)
    }

    /// Returns whether the last heartbeat or the last connection attempt to the peer failed.
    pub(crate) fn is_failing(&self, peer: NodeId) -> bool {
        let responds = self
            .state()
            .responses
            .get(&peer)
            .is_some_and(|last| last.is_latest);
        !responds || self.dialer.failing_for(peer).is_some()
    }

    /// Returns the process of the peer that this node reaches. A firewall may pass established
    /// connections and block new ones, so responses alone are not enough.
    fn reached(&self, state: &State, peer: NodeId) -> Option<u64> {
        let response = state.responses.get(&peer)?;
        let is_recent = clock::now().saturating_sub(response.at) <= self.timeout;
        let connects = self
            .dialer
            .failing_for(peer)
            .is_none_or(|failing| failing <= self.timeout);
        (is_recent && connects).then_some(response.process)
    }

    /// Returns whether this node can reach the peer.
    pub(crate) fn reaches(&self, peer: NodeId) -> bool {
        self.reached(&self.state(), peer).is_some()
    }

    fn own_report(&self, state: &State) -> NodeReport {
        let reached = |peer: &NodeId| {
            let ip = self.dialer.resolved(*peer).map(|ip| match ip {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            });
            Some(ReachedPeer {
                node: peer.0.into(),
                process: self.reached(state, *peer)?,
                ip: ip.map_or_else(Bytes::new, |ip| Bytes::copy_from_slice(&ip.octets())),
            })
        };
        NodeReport {
            node: self.node.0.into(),
            process: *PROCESS,
            sequence: state.sequence,
            age_ms: 0,
            votes: state.role.votes,
            serves: state.role.serves,
            drained: state.role.drained,
            disk: state.role.disk.into(),
            reaches: state.responses.keys().filter_map(reached).collect(),
        }
    }

    /// Returns the peer reports that are recent enough to count, each with its age.
    fn recent<'a>(&self, state: &'a State) -> impl Iterator<Item = (&'a NodeReport, Duration)> {
        let (now, age_max) = (clock::now(), 2 * self.timeout);
        let reports = state
            .reports
            .values()
            .map(move |(report, at)| (report, now.saturating_sub(*at)));
        reports.filter(move |(_, age)| *age <= age_max)
    }

    /// Returns the reports to send with a heartbeat or its reply.
    pub(crate) fn reports(&self) -> Vec<NodeReport> {
        let mut state = self.state();
        state.sequence = state.sequence.saturating_add(1);
        let others = self.recent(&state).map(|(report, age)| NodeReport {
            age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
            ..report.clone()
        });
        others.chain([self.own_report(&state)]).collect()
    }

    /// Merges the reports received from a process of `sender`. Reports about non-members are
    /// dropped.
    pub(crate) fn receive(
        &self,
        sender: NodeId,
        process: u64,
        reports: Vec<NodeReport>,
        is_member: impl Fn(NodeId) -> bool,
    ) {
        let mut state = self.state();
        let is_sender =
            |report: &NodeReport| (node_of(report.node), report.process) == (Some(sender), process);
        if !self.recent(&state).any(|(report, _)| is_sender(report))
            && self.reached(&state, sender).is_none()
        {
            self.link_up.notify_waiters();
        }
        for report in reports {
            let Some(node) =
                node_of(report.node).filter(|node| *node != self.node && is_member(*node))
            else {
                continue;
            };
            let at = clock::now().saturating_sub(Duration::from_millis(report.age_ms));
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
            let ip = <[u8; 16]>::try_from(reached.ip.as_ref())
                .ok()
                .map(Ipv6Addr::from);
            if let Some((node, ip)) = node_of(reached.node).zip(ip) {
                self.dialer.hint(node, ip.into());
            }
        }
    }

    /// Returns whether a node has recently reported that it is drained.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.drained)
    }

    /// Returns whether a node has recently reported that its disk has stalled.
    pub(crate) fn is_stalled(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.disk() == DiskSpeed::Stalled)
    }

    /// Returns whether a node has recently reported that its disk is too slow for an election.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.has_reported(node, |report| report.disk() != DiskSpeed::Normal)
    }

    fn has_reported(&self, node: NodeId, predicate: impl Fn(&NodeReport) -> bool) -> bool {
        let state = self.state();
        if node == self.node {
            return predicate(&self.own_report(&state));
        }
        let mut reports = self.recent(&state);
        reports.any(|(report, _)| node_of(report.node) == Some(node) && predicate(report))
    }

    /// Returns the rows of this node and of the members that have reported recently.
    pub(crate) fn matrix(&self, is_member: impl Fn(NodeId) -> bool) -> Matrix {
        let state = self.state();
        let own = self.own_report(&state);
        let reports = self.recent(&state).map(|(report, _)| report).chain([&own]);
        let reports = reports.filter_map(|report| Some((node_of(report.node)?, report)));
        let reports: BTreeMap<NodeId, &NodeReport> =
            reports.filter(|(node, _)| is_member(*node)).collect();
        // A link to an earlier process of a node does not apply to the current one.
        let target = |reached: &ReachedPeer| {
            let (node, report) = reports.get_key_value(&node_of(reached.node)?)?;
            (reached.process == report.process).then_some(*node)
        };
        let row = |report: &NodeReport| Row {
            reaches: report.reaches.iter().filter_map(target).collect(),
            votes: report.votes,
            serves: report.serves,
        };
        reports
            .iter()
            .map(|(node, report)| (*node, row(report)))
            .collect()
    }
}
