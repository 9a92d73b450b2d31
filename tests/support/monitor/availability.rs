//! The availability checker: a healthy majority keeps serving while a fault lasts.
//!
//! If there are majorities of voters that run and reach each other, the clients of one of them stay
//! connected and are acknowledged again within the failover time. From then on the choice is
//! stable: that majority does not pause, and no other node comes and goes.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::{Event, Nodes, Observation};
use crate::NodeId;

/// The voters of a cluster, and what a fault has done to them.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// The voters; a few.
    pub voters: Nodes,
    /// Nodes that are dead, suspended or without a usable disk.
    pub failed: Nodes,
    /// The first node cannot open connections to the second.
    pub blocked: BTreeSet<(NodeId, NodeId)>,
}

impl Topology {
    /// These voters, without any fault.
    #[must_use]
    pub fn new(voters: &[NodeId]) -> Self {
        Self {
            voters: voters.iter().copied().collect(),
            ..Self::default()
        }
    }

    /// Every majority of voters that run and reach each other, the largest first.
    #[must_use]
    pub fn majorities(&self) -> Vec<Nodes> {
        let mut cliques = vec![Nodes::new()];
        for node in self.voters.difference(&self.failed) {
            let is_linked = |other: &NodeId| {
                !self.blocked.contains(&(*node, *other)) && !self.blocked.contains(&(*other, *node))
            };
            let open = cliques.iter().filter(|clique| clique.iter().all(is_linked));
            let grown: Vec<Nodes> = open.map(|clique| clique | &Nodes::from([*node])).collect();
            cliques.extend(grown);
        }
        cliques.retain(|clique| clique.len() * 2 > self.voters.len());
        cliques.sort_by_key(|clique| std::cmp::Reverse(clique.len()));
        cliques
    }
}

/// The requirement during one fault.
#[derive(Debug, Clone)]
pub struct Requirement {
    /// The start of the fault.
    pub from: Duration,
    /// The end of the observation.
    pub until: Duration,
    /// How long after `from` acknowledgements may pause.
    pub failover: Duration,
    /// The longest pause after that.
    pub allowance: Duration,
    /// One of these must serve. If there is none, nothing is required.
    pub majorities: Vec<Nodes>,
    /// Nodes that count toward a majority but may disconnect their clients, because they are
    /// leaving.
    pub exempt: Nodes,
}

/// How one node failed its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lapse {
    /// It closed the connection at this time.
    Disconnected(Duration),
    /// It acknowledged nothing between these times.
    Paused(Duration, Duration),
}

/// A violation of the guarantee.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Each healthy majority contains one of these nodes.
    NoMajorityServed(Vec<(NodeId, Lapse)>),
    /// No node at all acknowledged between these times.
    Outage(Duration, Duration),
    /// After the failover this node served clients, and disconnected them at this time.
    Unstable(NodeId, Duration),
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMajorityServed(lapses) => {
                write!(f, "availability: no healthy majority served: {lapses:.1?}")
            }
            Self::Outage(from, until) => write!(
                f,
                "availability: no node acknowledged from {from:.1?} to {until:.1?}"
            ),
            Self::Unstable(node, at) => write!(
                f,
                "availability: node {node} served after the failover, and disconnected its clients at {at:.1?}"
            ),
        }
    }
}

/// Returns the largest majority that served; an empty set if no majority was healthy.
///
/// # Errors
/// None served, or the choice was not stable.
pub fn check(observations: &[Observation], requirement: &Requirement) -> Result<Nodes, Violation> {
    if requirement.majorities.is_empty() {
        return Ok(Nodes::new());
    }
    let window = requirement.from..=requirement.until;
    let observations = observations.iter().filter(|one| window.contains(&one.at));
    let of = |node: NodeId| observations.clone().filter(move |one| one.node == node);
    let candidates: Nodes = requirement.majorities.iter().flatten().copied().collect();
    let lapses: Vec<(NodeId, Lapse)> = candidates
        .difference(&requirement.exempt)
        .filter_map(|node| Some((*node, lapse(of(*node), requirement)?)))
        .collect();
    let has_served = |majority: &&Nodes| lapses.iter().all(|(node, _)| !majority.contains(node));
    let Some(serving) = requirement.majorities.iter().find(has_served) else {
        return Err(Violation::NoMajorityServed(lapses));
    };
    if let Some((from, until)) = pause(observations.clone(), requirement) {
        return Err(Violation::Outage(from, until));
    }
    let mut served = Nodes::new();
    for one in observations.filter(|one| one.at > requirement.from + requirement.failover) {
        match one.event {
            Event::Acknowledged(_) if !requirement.exempt.contains(&one.node) => {
                served.insert(one.node);
            }
            Event::Disconnected if served.contains(&one.node) => {
                return Err(Violation::Unstable(one.node, one.at));
            }
            _ => {}
        }
    }
    Ok(serving.clone())
}

fn lapse<'a>(
    observations: impl Iterator<Item = &'a Observation> + Clone,
    requirement: &Requirement,
) -> Option<Lapse> {
    let mut all = observations.clone();
    if let Some(closed) = all.find(|one| one.event == Event::Disconnected) {
        return Some(Lapse::Disconnected(closed.at));
    }
    pause(observations, requirement).map(|(from, until)| Lapse::Paused(from, until))
}

/// The first gap between acknowledgements of which more than the allowance lies after the failover.
fn pause<'a>(
    observations: impl Iterator<Item = &'a Observation>,
    requirement: &Requirement,
) -> Option<(Duration, Duration)> {
    let deadline = requirement.from + requirement.failover;
    let acknowledged = observations.filter(|one| matches!(one.event, Event::Acknowledged(_)));
    let mut previous = requirement.from;
    for at in acknowledged.map(|one| one.at).chain([requirement.until]) {
        if at > previous.max(deadline) + requirement.allowance {
            return Some((previous, at));
        }
        previous = at;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::timeline::sample::{at, merged, serving};
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// From second 10 to 40 node 1 cannot connect to node 2.
    fn one_way_cut() -> Requirement {
        let mut topology = Topology::new(&[1, 2, 3]);
        topology.blocked.insert((1, 2));
        Requirement {
            from: s(10),
            until: s(40),
            failover: s(7),
            allowance: s(2),
            majorities: topology.majorities(),
            exempt: Nodes::new(),
        }
    }

    fn judge(parts: &[Vec<Observation>]) -> Result<Nodes, Violation> {
        check(&merged(parts), &one_way_cut())
    }

    #[test]
    fn majorities_are_the_cliques_of_running_voters() {
        assert_eq!(one_way_cut().majorities, [[1, 3].into(), [2, 3].into()]);
        let mut five = Topology::new(&[1, 2, 3, 4, 5]);
        assert_eq!(five.majorities().len(), 16);
        assert_eq!(five.majorities()[0].len(), 5);
        five.failed.insert(5);
        five.blocked.extend([(1, 2), (3, 1)]);
        assert_eq!(five.majorities(), [[2, 3, 4].into()]);
        five.blocked.insert((4, 3));
        assert!(five.majorities().is_empty());
    }

    #[test]
    fn either_majority_may_serve_after_the_failover() {
        for (nodes, other) in [([1, 3], 2), ([2, 3], 1)] {
            let before = serving(&[1, 2, 3], 0..12);
            let evicted = at(14, other, Event::Disconnected);
            let verdict = judge(&[before, evicted, serving(&nodes, 19..40)]);
            assert_eq!(verdict, Ok(nodes.into()));
        }
    }

    #[test]
    fn a_late_failover_a_later_pause_and_a_final_outage_are_violations() {
        for (parts, from, until) in [
            ([serving(&[1, 3], 0..12), serving(&[1, 3], 20..40)], 11, 20),
            ([serving(&[1, 3], 0..25), serving(&[1, 3], 27..40)], 24, 27),
            ([serving(&[1, 3], 0..30), serving(&[1, 3], 41..50)], 29, 40),
        ] {
            let Err(Violation::NoMajorityServed(lapses)) = judge(&parts) else {
                panic!("the pause from {from} to {until} was accepted");
            };
            assert!(lapses.contains(&(3, Lapse::Paused(s(from), s(until)))));
        }
    }

    #[test]
    fn a_minority_or_nodes_that_do_not_reach_each_other_are_not_enough() {
        assert!(judge(&[serving(&[3], 0..40)]).is_err());
        assert!(judge(&[serving(&[1, 2], 0..40)]).is_err());
    }

    #[test]
    fn a_client_of_the_majority_must_not_be_disconnected_even_during_the_failover() {
        let parts = [serving(&[1, 3], 0..40), at(12, 3, Event::Disconnected)];
        let Err(Violation::NoMajorityServed(lapses)) = judge(&parts) else {
            panic!("the disconnection was accepted");
        };
        assert!(lapses.contains(&(3, Lapse::Disconnected(s(12)))));
        let earlier = [serving(&[1, 3], 0..40), at(9, 3, Event::Disconnected)];
        assert!(judge(&earlier).is_ok());
    }

    #[test]
    fn the_choice_must_not_change() {
        let handed_over = [
            serving(&[3], 0..40),
            serving(&[1], 0..25),
            serving(&[2], 25..40),
        ];
        assert!(judge(&handed_over).is_err());
        let flapping = [
            serving(&[1, 3], 0..40),
            serving(&[2], 20..24),
            at(25, 2, Event::Disconnected),
        ];
        assert_eq!(judge(&flapping), Err(Violation::Unstable(2, s(25))));
    }

    #[test]
    fn leaving_nodes_may_disconnect_their_clients_while_another_node_serves() {
        let requirement = Requirement {
            exempt: [2, 3].into(),
            ..one_way_cut()
        };
        let leaving = merged(&[serving(&[3], 0..20), at(20, 3, Event::Disconnected)]);
        let outage = Violation::Outage(s(19), s(40));
        assert_eq!(check(&leaving, &requirement), Err(outage));
        assert!(check(&merged(&[leaving, serving(&[1], 0..40)]), &requirement).is_ok());
    }

    #[test]
    fn nothing_is_required_without_a_healthy_majority() {
        let requirement = Requirement {
            majorities: Vec::new(),
            ..one_way_cut()
        };
        assert_eq!(check(&[], &requirement), Ok(Nodes::new()));
    }
}
