//! The states that a cluster may have been in at each time.
//!
//! While a change is in progress, the states before and after it are both possible. A change with
//! an unknown outcome remains in progress, and may take effect before or after any later one, until
//! it is superseded: the broker writes with compare-and-swap, so the change can no longer apply
//! once a later write to the same user, or to the ACL rules, is confirmed.

use std::collections::BTreeSet;
use std::time::Duration;

use super::model::{Edit, State};

/// The result of a change, as the operator observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It is in effect on all nodes.
    Confirmed,
    /// It has no effect.
    Rejected,
    /// The node failed or gave up. It no longer processes the request, but a write that it has
    /// proposed may still be applied.
    Unknown,
}

/// One request of the operator.
#[derive(Debug, Clone)]
pub struct Change {
    /// What was requested.
    pub edit: Edit,
    /// A time before the request was sent.
    pub started: Duration,
    /// A time after the outcome was observed.
    pub ended: Duration,
    /// The observed result.
    pub outcome: Outcome,
}

/// A period in which the set of possible states is constant. It ends when the next one starts.
struct Phase {
    from: Duration,
    states: BTreeSet<State>,
}

/// The phases of a history, in order. The first starts at time 0.
pub(super) struct Timeline(Vec<Phase>);

impl Timeline {
    pub(super) fn new(changes: &[Change]) -> Self {
        let mut phases = Vec::new();
        let mut push = |from: Duration, states: &BTreeSet<State>| {
            let states = states.clone();
            phases.push(Phase { from, states });
        };
        let mut states = BTreeSet::from([State::default()]);
        push(Duration::ZERO, &states);
        let mut pending: Vec<&Edit> = Vec::new();
        for change in changes {
            if change.outcome == Outcome::Rejected {
                continue;
            }
            let edit = &change.edit;
            // The broker confirms a change without writing if the value is already the same.
            let is_write = states.iter().all(|state| state.after(edit) != *state);
            pending.push(edit);
            states = reachable(states, &pending);
            push(change.started, &states);
            if change.outcome == Outcome::Confirmed {
                pending.pop();
                pending.retain(|earlier| !is_write || earlier.user() != edit.user());
                let confirmed = states.iter().map(|state| state.after(edit)).collect();
                states = reachable(confirmed, &pending);
                push(change.ended, &states);
            }
        }
        Self(phases)
    }

    /// The states that were possible at any time from `from` to `to`, inclusive. There is at least
    /// one, and they may repeat.
    pub(super) fn during(&self, from: Duration, to: Duration) -> impl Iterator<Item = &State> {
        let first = self.0.partition_point(|phase| phase.from < from.min(to));
        let end = self.0.partition_point(|phase| phase.from <= to);
        let phases = self.0[first.saturating_sub(1)..end].iter();
        phases.flat_map(|phase| &phase.states)
    }
}

/// Adds the states that any of `edits` lead to, in any order.
fn reachable(mut states: BTreeSet<State>, edits: &[&Edit]) -> BTreeSet<State> {
    let mut unvisited: Vec<State> = states.iter().cloned().collect();
    while let Some(state) = unvisited.pop() {
        for edit in edits {
            let next = state.after(edit);
            if states.insert(next.clone()) {
                unvisited.push(next);
            }
        }
    }
    states
}
