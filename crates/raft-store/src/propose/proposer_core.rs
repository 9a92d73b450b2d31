//! The bookkeeping of one stream of batches: numbers them, keeps those in flight, and matches their
//! responses to their waiters.
//!
//! Only the oldest batch in flight takes responses. All its predecessors are applied, so a shard never
//! refuses it for a gap, and waiters get their responses in order. Responses to a later batch show
//! that it has overtaken one, or that a snapshot has skipped one; all are then sent again.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::Timestamp;

use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Response, Responses};

/// Maximum number of commands in one batch.
pub const BATCH_COMMANDS_MAX: usize = 1024;
/// Maximum cost of one batch, exceeded by at most one command. A command costs its size in bytes, plus
/// its [`crate::Command::row_bytes`].
pub const BATCH_COST_MAX: usize = 1024 * 1024;

/// The queued commands of one stream, and the batches in flight.
///
/// `W` is the receiver of a command's response.
#[derive(Debug)]
pub struct ProposerCore<W> {
    proposer: ProposerId,
    last_sequence: u64,
    waiting: VecDeque<Waiting<W>>,
    waiting_bytes: usize,
    /// The part of `waiting_bytes` that is in messages.
    message_bytes: usize,
    waiting_cost: usize,
    /// Oldest first.
    in_flight: VecDeque<InFlight<W>>,
}

#[derive(Debug)]
struct Waiting<W> {
    command: Bytes,
    is_message: bool,
    cost: usize,
    waiter: W,
}

#[derive(Debug)]
struct InFlight<W> {
    batch: Batch,
    waiters: Vec<W>,
    cost: usize,
}

impl<W> ProposerCore<W> {
    /// Creates a stream that has proposed nothing yet.
    #[must_use]
    pub fn new(proposer: ProposerId) -> Self {
        Self {
            proposer,
            last_sequence: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            message_bytes: 0,
            waiting_cost: 0,
            in_flight: VecDeque::new(),
        }
    }

    /// Appends an encoded command to the stream. `row_bytes` is its [`crate::Command::row_bytes`].
    pub fn submit(&mut self, command: Bytes, row_bytes: usize, waiter: W) {
        let cost = row_bytes.saturating_add(command.len());
        self.waiting_bytes = self.waiting_bytes.saturating_add(command.len());
        self.waiting_cost = self.waiting_cost.saturating_add(cost);
        self.waiting.push_back(Waiting {
            command,
            is_message: false,
            cost,
            waiter,
        });
    }

    /// Like [`Self::submit`], for a command that does not count toward [`Self::other_bytes`].
    pub fn submit_message(&mut self, command: Bytes, row_bytes: usize, waiter: W) {
        self.message_bytes = self.message_bytes.saturating_add(command.len());
        self.submit(command, row_bytes, waiter);
        if let Some(newest) = self.waiting.back_mut() {
            newest.is_message = true;
        }
    }

    /// Forms the next batch from the queued commands, unless `depth` batches are in flight, or
    /// batches with the cost of a full one.
    pub fn next_batch(&mut self, depth: usize) -> Option<Batch> {
        let sent_cost: usize = self.in_flight.iter().map(|it| it.cost).sum();
        if self.in_flight.len() >= depth || sent_cost >= BATCH_COST_MAX || self.waiting.is_empty() {
            return None;
        }
        let mut commands = Vec::new();
        let mut waiters = Vec::new();
        let mut cost = 0_usize;
        while commands.len() < BATCH_COMMANDS_MAX && cost < BATCH_COST_MAX {
            let Some(next) = self.waiting.pop_front() else {
                break;
            };
            cost = cost.saturating_add(next.cost);
            self.waiting_bytes = self.waiting_bytes.saturating_sub(next.command.len());
            if next.is_message {
                self.message_bytes = self.message_bytes.saturating_sub(next.command.len());
            }
            commands.push(next.command);
            waiters.push(next.waiter);
        }
        self.waiting_cost = self.waiting_cost.saturating_sub(cost);
        self.last_sequence = self.last_sequence.saturating_add(1);
        let batch = Batch {
            proposer: self.proposer,
            sequence: self.last_sequence,
            leader_time: Timestamp::ZERO,
            commands,
        };
        self.in_flight.push_back(InFlight {
            cost,
            batch: batch.clone(),
            waiters,
        });
        Some(batch)
    }

    /// Returns the batches to send, or resend, until their responses arrive, oldest first.
    pub fn in_flight(&self) -> impl Iterator<Item = &Batch> {
        self.in_flight.iter().map(|in_flight| &in_flight.batch)
    }

    /// Returns whether a batch is in flight behind the oldest one.
    #[must_use]
    pub fn is_behind_oldest(&self, sequence: u64) -> bool {
        self.in_flight()
            .skip(1)
            .any(|batch| batch.sequence == sequence)
    }

    /// Completes the oldest batch in flight with its responses. Responses to any other batch are
    /// ignored.
    pub fn on_answers(&mut self, sequence: u64, answers: &Responses) -> Vec<(W, Response)> {
        let is_answered = |oldest: &mut InFlight<W>| {
            oldest.batch.sequence == sequence && oldest.waiters.len() == answers.len()
        };
        let Some(in_flight) = self.in_flight.pop_front_if(is_answered) else {
            return Vec::new();
        };
        in_flight
            .waiters
            .into_iter()
            .zip(answers.iter().cloned())
            .collect()
    }

    /// Returns the [`weight`] of the queued commands.
    pub(crate) fn waiting_weight(&self) -> usize {
        weight(self.waiting.len(), self.waiting_bytes)
    }

    /// Returns whether the queued commands cost as much as a batch may.
    #[must_use]
    pub fn has_full_batch(&self) -> bool {
        self.waiting_cost >= BATCH_COST_MAX
    }

    /// Returns the size of the queued commands in bytes.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Returns the size of the queued commands other than messages.
    #[must_use]
    pub fn other_bytes(&self) -> usize {
        self.waiting_bytes.saturating_sub(self.message_bytes)
    }
}
