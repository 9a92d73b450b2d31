//! Every membership change, combined with every single fault of every kind of node.
//!
//! A change that is requested during a fault may be refused or wait, but must not end the service.
//! A fault during a change must leave a majority serving if one is healthy both among the old and
//! among the new voters. In every case the change completes once the fault is repaired.

use std::fmt;
use std::time::Duration;

use testkit::cluster::{Firewall, READY_WITHIN};
use testkit::monitor::availability::Topology;
use testkit::monitor::{Event, FAILOVER, Monitor, Nodes};
use testkit::{Cluster, ClusterOptions, NodeId, let_pass, wait_until};

use super::fault::{Fault, Kind};
use super::resizing::start_growing;
use super::{expect_majority, expect_recovery, options};
use crate::harness::cases;
use crate::harness::operator::{add, command, insist, overview, remove, wait_members};
use crate::harness::scene::End;

/// A fault during a change comes at most this long after its start: about what a change takes.
const DELAY_MS_MAX: u64 = 2_000;
/// How long a killed node stays down. One that returns immediately would start a second failover:
/// its peers only see that it is dead while its port is closed.
const DOWNTIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Nothing,
    Add,
    Remove,
    Move,
    ReplaceDisk,
}

#[derive(Debug, Clone, Copy)]
struct Change {
    name: &'static str,
    /// The cluster starts with the nodes from 1 to this one.
    founders: NodeId,
    action: Action,
    subjects: &'static [NodeId],
}

const fn change(
    name: &'static str,
    founders: NodeId,
    action: Action,
    subjects: &'static [NodeId],
) -> Change {
    Change {
        name,
        founders,
        action,
        subjects,
    }
}

/// A node that moves or gets a new disk is down itself, so only five nodes survive another fault.
const CHANGES: [Change; 15] = [
    change("no-change", 3, Action::Nothing, &[]),
    change("1-to-3", 1, Action::Add, &[2, 3]),
    change("3-to-4", 3, Action::Add, &[4]),
    change("3-to-5", 3, Action::Add, &[4, 5]),
    change("4-to-3", 4, Action::Remove, &[4]),
    change("4-to-3-without-leader", 4, Action::Remove, &[1]),
    change("3-to-2", 3, Action::Remove, &[3]),
    change("5-to-3", 5, Action::Remove, &[4, 5]),
    change("3-to-1", 3, Action::Remove, &[2, 3]),
    change("3-to-1-without-leader", 3, Action::Remove, &[1, 2]),
    change("2-to-1", 2, Action::Remove, &[2]),
    change("move-1-of-3", 3, Action::Move, &[3]),
    change("move-1-of-5", 5, Action::Move, &[5]),
    change("replace-1-of-3", 3, Action::ReplaceDisk, &[3]),
    change("replace-1-of-5", 5, Action::ReplaceDisk, &[5]),
];

impl Change {
    fn old_members(self) -> Vec<NodeId> {
        (1..=self.founders).collect()
    }

    fn new_members(self) -> Vec<NodeId> {
        let mut members = self.old_members();
        match self.action {
            Action::Add => members.extend(self.subjects),
            Action::Remove => members.retain(|node| !self.subjects.contains(node)),
            Action::Nothing | Action::Move | Action::ReplaceDisk => {}
        }
        members
    }

    fn restarts_subject(self) -> bool {
        matches!(self.action, Action::Move | Action::ReplaceDisk)
    }

    /// Node 1 leads shard 0; the follower is the last other node that the change does not concern.
    fn victims(self) -> Vec<(&'static str, NodeId)> {
        let mut victims = vec![("leader", 1)];
        let mut others = 2..=self.founders;
        let follower = others.rfind(|node| !self.subjects.contains(node));
        victims.extend(follower.map(|node| ("follower", node)));
        if self.restarts_subject() && self.founders == 3 {
            victims.clear();
        }
        let subject = self.subjects.last().filter(|node| **node != 1);
        victims.extend(subject.map(|node| ("subject", *node)));
        victims
    }

    /// Does what the manual says. Returns whether the node `asked` accepted the command.
    async fn begin(self, cluster: &mut Cluster, asked: Option<NodeId>, end: End) -> bool {
        if self.restarts_subject() {
            let node = self.subjects[0];
            match end {
                End::Stopped => cluster.terminate_and_wait(node).await,
                End::Killed => {
                    cluster.kill(node);
                    let_pass(DOWNTIME).await;
                }
            }
            match self.action {
                Action::Move => cluster.change_port(node),
                _ => cluster.empty_disk(node),
            }
        }
        let is_accepted = match (self.command(cluster, self.subjects), asked) {
            (None, _) => true,
            (Some(line), Some(asked)) => command(cluster, asked, &line).await.code == 0,
            (Some(_), None) => false,
        };
        if self.action != Action::Remove {
            for node in self.subjects {
                cluster.restart(*node);
            }
        }
        is_accepted
    }

    fn command(self, cluster: &Cluster, subjects: &[NodeId]) -> Option<String> {
        match self.action {
            Action::Add | Action::Move => Some(add(cluster, subjects)),
            Action::Remove => Some(remove(subjects)),
            Action::Nothing | Action::ReplaceDisk => None,
        }
    }

    /// Repeats a refused command. A removal may have been accepted for some of its nodes.
    async fn repeat(self, cluster: &Cluster, asked: NodeId) {
        let mut subjects = self.subjects.to_vec();
        if self.action == Action::Remove {
            let overview = overview(cluster, asked).await;
            let nodes = overview["nodes"].as_array().unwrap();
            subjects.retain(|id| {
                let mut nodes = nodes.iter();
                nodes.any(|node| node["id"] == *id && node["membership"] == "member")
            });
        }
        let line = self.command(cluster, &subjects);
        if let Some(line) = line.filter(|_| !subjects.is_empty()) {
            insist(cluster, asked, &line).await;
        }
    }
}

/// When the fault begins, relative to the change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timing {
    Before,
    During,
    /// When the removed nodes have stopped serving, and still vote.
    AfterLeaving,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    change: Change,
    role: &'static str,
    fault: Fault,
    timing: Timing,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (change, kind) = (self.change.name, self.fault.kind);
        write!(f, "{change} {kind:?} {} {:?}", self.role, self.timing)
    }
}

impl Case {
    fn topology(self, voters: &[NodeId]) -> Topology {
        let mut topology = self.fault.topology(voters);
        if self.change.restarts_subject() {
            topology.failed.extend(self.change.subjects);
        }
        topology
    }

    /// Whether a majority of the old voters must serve throughout.
    fn is_guaranteed(self) -> bool {
        let old = self.topology(&self.change.old_members()).majorities();
        let new = self.topology(&self.change.new_members()).majorities();
        let are_compatible = |old: &Nodes, new: &Nodes| {
            let voters: Vec<NodeId> = old.union(new).copied().collect();
            let cliques = self.topology(&voters).majorities();
            cliques.iter().any(|clique| clique.len() == voters.len())
        };
        // From three nodes to one leads through two, which survive no fault.
        let passes_two =
            self.change.action == Action::Remove && self.change.new_members().len() == 1;
        match self.timing {
            Timing::Before => !old.is_empty(),
            Timing::During if passes_two => false,
            Timing::During | Timing::AfterLeaving => old
                .iter()
                .any(|old| new.iter().any(|new| are_compatible(old, new))),
        }
    }

    fn is_possible(self) -> bool {
        let Self { change, fault, .. } = self;
        let is_started_later =
            change.action != Action::Remove && change.subjects.contains(&fault.victim);
        let has_no_process =
            self.timing == Timing::Before && is_started_later && fault.kind.needs_process();
        let needs_recover = fault.kind == Kind::DiskLoss && !self.is_guaranteed();
        let is_repeated = change.action == Action::Nothing && self.timing == Timing::Before;
        !(has_no_process || needs_recover || is_repeated)
    }

    fn options(self) -> ClusterOptions {
        let last = self.change.subjects.iter().copied().max();
        ClusterOptions {
            nodes: self.change.founders.max(last.unwrap_or(0)),
            founders: self.change.founders,
            named: true,
            shim: self.fault.kind == Kind::HungFsync,
            ..options()
        }
    }

    /// Injects the fault and requests the change. Returns when the fault began, and whether the
    /// request was accepted.
    async fn begin(self, cluster: &mut Cluster, monitor: &Monitor) -> (Duration, bool) {
        let Self { change, fault, .. } = self;
        let firewall = *cluster.random().choose(&[Firewall::Drop, Firewall::Reject]);
        if self.timing != Timing::Before {
            let asked = change.new_members()[0];
            // A node that was stopped a moment ago is not allowed to move yet.
            if !change.begin(cluster, Some(asked), End::Stopped).await {
                change.repeat(cluster, asked).await;
            }
            if self.timing == Timing::AfterLeaving {
                let log = || std::fs::read_to_string(cluster.log_file(asked)).unwrap();
                let have_left =
                    async || log().matches("node down").count() >= change.subjects.len();
                wait_until("the nodes have left", READY_WITHIN, have_left).await;
            } else {
                let_pass(Duration::from_millis(cluster.random().below(DELAY_MS_MAX))).await;
            }
            let since = monitor.now();
            fault.inject(cluster, firewall).await;
            return (since, true);
        }
        let since = monitor.now();
        fault.inject(cluster, firewall).await;
        let_pass(FAILOVER).await;
        let serving = monitor.acknowledging_since(since + FAILOVER - Duration::from_secs(1));
        let asked = serving.into_iter();
        let asked = asked.min_by_key(|node| change.subjects.contains(node));
        // Killing a healthy node would be a second fault; a faulty one may not stop gracefully.
        let end = match change.subjects.contains(&fault.victim) {
            true => End::Killed,
            false => End::Stopped,
        };
        let is_accepted = change.begin(cluster, asked, end).await;
        let_pass(FAILOVER).await;
        (since, is_accepted)
    }

    async fn play(self, name: &'static str) {
        let Self { change, fault, .. } = self;
        let (mut cluster, monitor) = start_growing(name, self.options()).await;
        cluster.history().note(format!("case {self}"));
        let (members, exempt) = (change.new_members(), change.subjects.iter().copied());
        let leaving = match change.action {
            Action::Remove => change.subjects,
            _ => &[],
        };
        for node in leaving {
            monitor.record(*node, Event::Left);
        }
        let (since, is_accepted) = self.begin(&mut cluster, &monitor).await;
        if self.is_guaranteed() {
            let topology = self.topology(&change.old_members());
            expect_majority((&cluster, &monitor), since, &topology, &exempt.collect()).await;
            if is_accepted && leaving.contains(&fault.victim) {
                // Removing a broken node is how an operator repairs a cluster.
                wait_members(&cluster, members[0], &members).await;
            }
        } else {
            let_pass((since + FAILOVER).saturating_sub(monitor.now())).await;
        }

        fault.repair(&mut cluster);
        if !is_accepted {
            monitor.wait_acknowledged(&members[..1]).await;
            change.repeat(&cluster, members[0]).await;
        }
        wait_members(&cluster, members[0], &members).await;
        for node in leaving {
            cluster.kill(*node);
        }
        expect_recovery(&cluster, monitor, &members).await;
    }
}

fn all_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for change in CHANGES {
        for (role, victim) in change.victims() {
            let peer = if victim == 1 { 2 } else { 1 };
            for kind in Kind::ALL {
                cases.extend([Timing::Before, Timing::During].map(|timing| Case {
                    change,
                    role,
                    fault: Fault { kind, victim, peer },
                    timing,
                }));
            }
        }
    }
    cases.retain(|case| case.is_possible());
    cases
}

#[test]
fn a_majority_serves_through_a_membership_change_and_a_fault() {
    let name = "a_majority_serves_through_a_membership_change_and_a_fault";
    cases::run(all_cases(), 2, async |case: Case| case.play(name).await);
}

/// The leader of shard 0 misses the change in the shard that it follows.
#[test]
fn an_unreachable_leader_hands_over_although_it_has_missed_a_removal() {
    let name = "an_unreachable_leader_hands_over_although_it_has_missed_a_removal";
    let case = Case {
        change: change("5-to-3", 5, Action::Remove, &[4, 5]),
        role: "leader",
        fault: Fault {
            kind: Kind::InboundCut,
            victim: 1,
            peer: 2,
        },
        timing: Timing::AfterLeaving,
    };
    cases::run(vec![case], 1, async |case: Case| case.play(name).await);
}

/// The new node votes in only some shards, and the others cannot promote it until their leader is replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_majority_serves_if_two_leaders_lose_their_link_while_a_node_joins() {
    let name = "a_majority_serves_if_two_leaders_lose_their_link_while_a_node_joins";
    let growing = ClusterOptions {
        nodes: 4,
        founders: 3,
        shards: 8,
        ..options()
    };
    let (mut cluster, monitor) = start_growing(name, growing).await;
    insist(&cluster, 1, &add(&cluster, &[4])).await;
    cluster.restart(4);
    let log = || std::fs::read_to_string(cluster.log_file(3)).unwrap();
    let is_promoting = async || log().contains("set_voters");
    wait_until("node 3 promotes the new node", READY_WITHIN, is_promoting).await;

    let since = monitor.now();
    let mut topology = Topology::new(&[1, 2, 3]);
    for (from, to) in [(1, 3), (3, 1)] {
        cluster.block(from, to, Firewall::Drop);
        topology.blocked.insert((from, to));
    }
    expect_majority((&cluster, &monitor), since, &topology, &[4].into()).await;
    cluster.heal();
    wait_members(&cluster, 1, &[1, 2, 3, 4]).await;
    expect_recovery(&cluster, monitor, &[1, 2, 3, 4]).await;
}

/// The table above would prove nothing if it excused its cases.
#[test]
fn only_changes_through_one_or_two_voters_are_excused_from_serving() {
    for case in all_cases().into_iter().filter(|case| !case.is_guaranteed()) {
        let (old, new) = (case.change.old_members(), case.change.new_members());
        assert!(old.len().min(new.len()) <= 2, "{case}");
    }
}
