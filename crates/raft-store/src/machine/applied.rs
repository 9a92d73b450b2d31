//! PURE. The result of applying one entry.

use super::Machine;
use crate::model::batch::ProposerId;
use crate::model::command::{Effect, Response, Responses};

/// The result of applying one batch.
#[derive(Clone, Debug)]
pub struct Applied {
    /// One response per command.
    pub answers: Responses,
    /// The resulting effects, in order.
    pub effects: Vec<Effect>,
    /// The length of `effects` after each command, which attributes effects to commands. Empty if
    /// the batch was not applied.
    pub effects_after: Vec<usize>,
    /// The proposer of the batch.
    pub proposer: ProposerId,
    /// The batch's sequence number in the proposer's stream.
    pub sequence: u64,
}

impl Machine {
    /// Returns the index of the last entry applied since the state was loaded; 0 before the first.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    pub(super) fn compare(&mut self) -> Response {
        self.is_compared = true;
        Response::Done
    }

    /// Returns whether a replica comparison was requested at the current state, and clears the
    /// request.
    pub fn take_comparison(&mut self) -> bool {
        std::mem::take(&mut self.is_compared)
    }
}
