//! A member's side of the protocol: which loans it accepts, and when it reports.

use std::collections::BTreeMap;
use std::mem;

use codec::ClientId;

use super::protocol::{Grant, Group, Loan, Outcome, Report, Status};
use crate::Output;

/// What a borrower consists of between two reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BorrowerState {
    /// See [`Report::generation`].
    pub generation: u64,
    /// See [`Report::seen`].
    pub seen: u64,
    /// The limit in the last report.
    pub limit: u64,
    /// The member's status.
    pub status: Status,
    /// The numbers of the loans in flight, by their positions in the session.
    pub loans: BTreeMap<u64, u64>,
}

/// The loans of one session. Call [`Self::report`] after each change to the session or its window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Borrower {
    state: BorrowerState,
    outcomes: Vec<(u64, Outcome)>,
    is_changed: bool,
    withdraws_declines: bool,
    grants: BTreeMap<Group, Option<Grant>>,
}

impl From<BorrowerState> for Borrower {
    fn from(state: BorrowerState) -> Self {
        Self {
            state,
            outcomes: Vec::new(),
            is_changed: false,
            withdraws_declines: false,
            grants: BTreeMap::new(),
        }
    }
}

impl Borrower {
    /// Creates the borrower of a session that has its first shared subscription. Call
    /// [`Self::set_grant`] next.
    #[must_use]
    pub fn new(status: Status) -> Self {
        Self::from(BorrowerState {
            generation: 0,
            seen: 0,
            limit: 0,
            status,
            loans: BTreeMap::new(),
        })
    }

    /// Returns what to store. It is complete after [`Self::report`].
    #[must_use]
    pub fn state(&self) -> &BorrowerState {
        &self.state
    }

    /// Decides about a loan. If it is accepted, the caller must send it, and then call
    /// [`Self::on_sent`] or [`Self::on_finished`].
    pub fn accepts(&mut self, loan: &Loan, can_send: bool) -> bool {
        let state = &mut self.state;
        if loan.generation != state.generation || loan.number != state.seen.saturating_add(1) {
            return false;
        }
        if !can_send || !state.status.has_connection() {
            self.start_generation();
            return false;
        }
        state.seen = loan.number;
        true
    }

    /// Records the position of the loan that was just accepted.
    pub fn on_sent(&mut self, position: u64) {
        self.state.loans.insert(position, self.state.seen);
    }

    /// Records that the loan that was just accepted has ended without a packet ID.
    pub fn on_finished(&mut self, outcome: Outcome) {
        self.outcomes.push((self.state.seen, outcome));
    }

    /// Records the end of the delivery at a position. Returns whether it was a loan.
    pub fn settle(&mut self, position: u64, outcome: Outcome) -> bool {
        let Some(number) = self.state.loans.remove(&position) else {
            return false;
        };
        self.outcomes.push((number, outcome));
        true
    }

    /// Ends the loans that the session has completed. A loan that the session has dropped is `Done`
    /// too, because the session has already counted the loss.
    pub fn follow(&mut self, outputs: &[Output]) {
        for output in outputs {
            if let Output::Completed { position }
            | Output::SendPubrel {
                position: Some(position),
                ..
            } = output
            {
                self.settle(*position, Outcome::Done);
            }
        }
    }

    /// Returns the number of outcomes that the next report has.
    #[must_use]
    pub fn unreported(&self) -> usize {
        self.outcomes.len()
    }

    /// Returns whether the next report changes more than the window and the outcomes.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Records a new status. The lender fails the loans of an ended session that have no outcome.
    pub fn set_status(&mut self, status: Status) {
        if mem::replace(&mut self.state.status, status) == status {
            return;
        }
        self.is_changed = true;
        if status != Status::Connected {
            self.start_generation();
        }
    }

    /// Records the change of a shared subscription. Loans in transit may not fit it.
    pub fn set_grant(&mut self, group: Group, grant: Option<Grant>) {
        self.grants.insert(group, grant);
        self.start_generation();
    }

    /// Asks for the jobs that the member has declined, because its rights or its connection have
    /// changed.
    pub fn withdraw_declines(&mut self) {
        self.withdraws_declines = true;
        self.is_changed = true;
    }

    /// Rejects all loans in transit. The lender takes them back when it sees the new generation.
    fn start_generation(&mut self) {
        self.state.generation = self.state.generation.saturating_add(1);
        self.is_changed = true;
    }

    /// Returns the report that is due, if any. `free` is how many loans could be sent now.
    pub fn report(&mut self, free: u16, client_id: &ClientId) -> Option<Report> {
        let state = &mut self.state;
        let free = if state.status.has_connection() {
            free
        } else {
            0
        };
        let limit = state.seen.saturating_add(free.into());
        if !mem::take(&mut self.is_changed) && self.outcomes.is_empty() && limit <= state.limit {
            return None;
        }
        state.limit = limit;
        let grants = if mem::take(&mut self.withdraws_declines) || !self.grants.is_empty() {
            Some((client_id.clone(), mem::take(&mut self.grants)))
        } else {
            None
        };
        Some(Report {
            generation: state.generation,
            seen: state.seen,
            limit,
            status: state.status,
            grants,
            outcomes: mem::take(&mut self.outcomes),
        })
    }
}
