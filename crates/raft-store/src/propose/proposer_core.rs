//! The bookkeeping of one stream of batches: numbers them, keeps the one in flight, and hands its
//! answers to those who wait.
//!
//! One batch is in flight, so neither gaps nor reordering can arise.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::Timestamp;

use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Answers, Response};

/// Commands in one batch at most.
pub const BATCH_COMMANDS_MAX: usize = 1024;
/// Bytes in one batch, at most this plus one command.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The commands of one stream that wait for their batch, and the batch in flight.
///
/// `W` is whoever waits for a command's response.
#[derive(Debug)]
pub struct ProposerCore<W> {
    proposer: ProposerId,
    last_sequence: u64,
    waiting: VecDeque<(Bytes, W)>,
    waiting_bytes: usize,
    in_flight: Option<InFlight<W>>,
}

#[derive(Debug)]
struct InFlight<W> {
    batch: Batch,
    waiters: Vec<W>,
}

impl<W> ProposerCore<W> {
    /// A stream that has proposed nothing.
    #[must_use]
    pub fn new(proposer: ProposerId) -> Self {
        Self {
            proposer,
            last_sequence: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight: None,
        }
    }

    /// Appends a command to the stream.
    pub fn submit(&mut self, command: Bytes, waiter: W) {
        self.waiting_bytes = self.waiting_bytes.saturating_add(command.len());
        self.waiting.push_back((command, waiter));
    }

    /// Takes what waits as the next batch, unless one is in flight.
    pub fn next_batch(&mut self) -> Option<Batch> {
        if self.in_flight.is_some() || self.waiting.is_empty() {
            return None;
        }
        let mut commands = Vec::new();
        let mut waiters = Vec::new();
        let mut bytes = 0_usize;
        while commands.len() < BATCH_COMMANDS_MAX && bytes < BATCH_BYTES_MAX {
            let Some((command, waiter)) = self.waiting.pop_front() else {
                break;
            };
            bytes = bytes.saturating_add(command.len());
            commands.push(command);
            waiters.push(waiter);
        }
        self.waiting_bytes = self.waiting_bytes.saturating_sub(bytes);
        self.last_sequence = self.last_sequence.saturating_add(1);
        let batch = Batch {
            proposer: self.proposer,
            sequence: self.last_sequence,
            leader_time: Timestamp::ZERO,
            commands,
        };
        self.in_flight = Some(InFlight {
            batch: batch.clone(),
            waiters,
        });
        Some(batch)
    }

    /// The batch to send (again) until it is answered.
    #[must_use]
    pub fn in_flight(&self) -> Option<&Batch> {
        self.in_flight.as_ref().map(|in_flight| &in_flight.batch)
    }

    /// Takes the answers to the batch in flight; answers to any other batch are repeats.
    pub fn on_answers(&mut self, sequence: u64, answers: &Answers) -> Vec<(W, Response)> {
        let current = self.in_flight.as_ref().is_some_and(|in_flight| {
            in_flight.batch.sequence == sequence && in_flight.waiters.len() == answers.len()
        });
        if !current {
            return Vec::new();
        }
        let Some(in_flight) = self.in_flight.take() else {
            return Vec::new();
        };
        in_flight
            .waiters
            .into_iter()
            .zip(answers.iter().cloned())
            .collect()
    }

    /// How much the waiting commands count towards a full batch ([`weight`]).
    pub(crate) fn waiting_weight(&self) -> usize {
        weight(self.waiting.len(), self.waiting_bytes)
    }

    /// Bytes of the commands that wait for their batch.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }
}
