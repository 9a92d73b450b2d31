//! The status checker: "healthy" only if every member acknowledges and all share one history.
//!
//! A fault takes time to detect, and a probe takes time to reconnect. So a report is wrong only if
//! the defect was there for the whole detection time before it, and for the allowance after it.
//! If a new fault begins in that time, the cluster may have been healthy in between.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Event, Nodes, Observation};
use crate::NodeId;

/// How much a report may lag behind the facts.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// How long a defect may exist before it must be reported.
    pub detection: Duration,
    /// How long after a report the acknowledgement that confirms it may arrive.
    pub allowance: Duration,
    /// The end of the observations; reports within the allowance of it are not judged.
    pub until: Duration,
}

/// Why a cluster was not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// This member acknowledged nothing.
    Silent(NodeId),
    /// This member had another history than the reporting node.
    OtherHistory(NodeId),
}

/// An incorrect "healthy" report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// When it was reported.
    pub at: Duration,
    /// The node that reported it.
    pub node: NodeId,
    /// What it concealed.
    pub defect: Defect,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, node, defect } = self;
        write!(f, "at {at:.1?} node {node} reported \"healthy\", but ")?;
        match defect {
            Defect::Silent(member) => write!(f, "node {member} acknowledged nothing"),
            Defect::OtherHistory(member) => write!(f, "node {member} had another history"),
        }
    }
}

/// Returns every wrong report. `observations` are in the order of their times.
#[must_use]
pub fn check(observations: &[Observation], limits: Limits) -> Vec<Violation> {
    let is_fact =
        |one: &&Observation| matches!(one.event, Event::Joined | Event::Left | Event::History(_));
    let facts: Vec<Observation> = observations.iter().filter(is_fact).copied().collect();
    let nodes: Nodes = facts.iter().map(|one| one.node).collect();
    let judge = |report: &Observation| {
        let Event::Healthy { asked_at } = report.event else {
            return None;
        };
        let window = asked_at.checked_sub(limits.detection)?..=report.at + limits.allowance;
        let is_disturbed = within(observations, &window).any(|one| one.event == Event::Fault);
        if is_disturbed || *window.end() > limits.until {
            return None;
        }
        let own = history_of_member(&facts, report.node, &window)?;
        let defect = nodes.iter().find_map(|node| {
            if history_of_member(&facts, *node, &window)? != own {
                return Some(Defect::OtherHistory(*node));
            }
            let mut own = within(observations, &window).filter(|one| one.node == *node);
            let acknowledges = own.any(|one| matches!(one.event, Event::Acknowledged(_)));
            (!acknowledges).then_some(Defect::Silent(*node))
        })?;
        Some(Violation {
            at: report.at,
            node: report.node,
            defect,
        })
    };
    observations.iter().filter_map(judge).collect()
}

/// The history of a node that was a member, with the same history, during the whole window.
fn history_of_member(
    facts: &[Observation],
    node: NodeId,
    window: &RangeInclusive<Duration>,
) -> Option<u32> {
    let (mut is_member, mut history) = (false, 0);
    let own = facts.iter().filter(|one| one.node == node);
    for fact in own.take_while(|one| one.at <= *window.end()) {
        match fact.event {
            _ if fact.at > *window.start() => return None,
            Event::History(other) => history = other,
            event => is_member = event == Event::Joined,
        }
    }
    is_member.then_some(history)
}

fn within<'a>(
    observations: &'a [Observation],
    window: &RangeInclusive<Duration>,
) -> impl Iterator<Item = &'a Observation> {
    let first = observations.partition_point(|one| one.at < *window.start());
    let later = observations[first..].iter();
    later.take_while(|one| window.contains(&one.at))
}

#[cfg(test)]
mod tests {
    use super::super::timeline::sample::{at, merged, serving};
    use super::*;

    /// Nodes 1 to 3 are members, and node 1 reports "healthy" at second 20.
    fn defects(parts: &[Vec<Observation>]) -> Vec<Defect> {
        let asked_at = Duration::from_secs(20);
        let mut all = vec![at(20, 1, Event::Healthy { asked_at })];
        all.extend([1, 2, 3].map(|node| at(0, node, Event::Joined)));
        all.extend_from_slice(parts);
        let limits = Limits {
            detection: Duration::from_secs(4),
            allowance: Duration::from_secs(2),
            until: Duration::from_secs(40),
        };
        let violations = check(&merged(&all), limits);
        violations.iter().map(|one| one.defect).collect()
    }

    #[test]
    fn a_cluster_whose_members_all_acknowledge_may_be_healthy() {
        assert_eq!(defects(&[serving(&[1, 2, 3], 0..40)]), []);
    }

    #[test]
    fn a_silent_member_is_a_defect_once_it_could_be_detected() {
        let two = serving(&[1, 2], 0..40);
        assert_eq!(defects(&[two.clone(), serving(&[3], 0..17)]), []);
        assert_eq!(defects(&[two, serving(&[3], 0..16)]), [Defect::Silent(3)]);
    }

    #[test]
    fn a_member_that_has_just_recovered_is_no_defect() {
        let two = serving(&[1, 2], 0..40);
        assert_eq!(defects(&[two.clone(), serving(&[3], 22..40)]), []);
        assert_eq!(defects(&[two, serving(&[3], 23..40)]), [Defect::Silent(3)]);
    }

    #[test]
    fn a_report_between_two_faults_is_not_judged() {
        let fault = |second| [serving(&[1, 2], 0..40), at(second, 3, Event::Fault)];
        assert_eq!(defects(&fault(21)), []);
        assert_eq!(defects(&fault(15)), [Defect::Silent(3)]);
    }

    #[test]
    fn a_node_that_is_leaving_or_has_just_joined_need_not_acknowledge() {
        let two = serving(&[1, 2], 0..40);
        let left = at(5, 3, Event::Left);
        assert_eq!(defects(&[two.clone(), left.clone()]), []);
        let joined = |second| [two.clone(), left.clone(), at(second, 3, Event::Joined)];
        assert_eq!(defects(&joined(18)), []);
        assert_eq!(defects(&joined(10)), [Defect::Silent(3)]);
    }

    #[test]
    fn two_histories_are_a_defect_on_both_sides_although_all_acknowledge() {
        let all = serving(&[1, 2, 3], 0..40);
        let foreign = |second, node| [all.clone(), at(second, node, Event::History(1))];
        assert_eq!(defects(&foreign(10, 3)), [Defect::OtherHistory(3)]);
        assert_eq!(defects(&foreign(10, 1)), [Defect::OtherHistory(2)]);
        assert_eq!(defects(&foreign(18, 3)), []);
        let repaired = [merged(&foreign(5, 3)), at(10, 3, Event::History(0))];
        assert_eq!(defects(&repaired), []);
    }
}
