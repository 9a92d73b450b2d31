//! PURE. What applying one entry gave.

use super::Machine;
use crate::model::batch::ProposerId;
use crate::model::command::{Answers, Effect, Response};

/// What one batch did.
#[derive(Clone, Debug)]
pub struct Applied {
    /// One response per command.
    pub answers: Answers,
    /// What follows, in order.
    pub effects: Vec<Effect>,
    /// How many of them there are after each command: tells whose an effect is. Empty where nothing
    /// was applied.
    pub effects_after: Vec<usize>,
    /// Whose batch it was.
    pub proposer: ProposerId,
    /// Its place in that stream.
    pub sequence: u64,
}

impl Machine {
    /// Index of the last entry that was applied since the state was loaded; 0 before the first.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn compare(&mut self) -> Response {
        self.is_compared = true;
        Response::Done
    }

    /// Whether the replicas are to be compared as they are now. Says so once.
    pub fn take_comparison(&mut self) -> bool {
        std::mem::take(&mut self.is_compared)
    }
}
