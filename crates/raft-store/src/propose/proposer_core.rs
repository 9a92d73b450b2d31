//! The bookkeeping of one stream of batches: numbers them, keeps the one in flight, and matches its
//! responses to their waiters.
//!
//! Only one batch is in flight, so there can be no gaps or reordering.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::Timestamp;

use crate::model::batch::{Batch, ProposerId, weight};
use crate::model::command::{Response, Responses};

/// Maximum number of commands in one batch.
pub const BATCH_COMMANDS_MAX: usize = 1024;
/// Maximum bytes in one batch, exceeded by at most one command.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;

/// The queued commands of one stream, and the batch in flight.
///
/// `W` is the receiver of a command's response.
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
    /// Creates a stream that has proposed nothing yet.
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

    /// Forms the next batch from the queued commands, unless a batch is in flight.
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

    /// Returns the batch to send, or resend, until its responses arrive.
    #[must_use]
    pub fn in_flight(&self) -> Option<&Batch> {
        self.in_flight.as_ref().map(|in_flight| &in_flight.batch)
    }

    /// Completes the batch in flight with its responses. Responses to any other batch are
    /// duplicates, and are ignored.
    pub fn on_answers(&mut self, sequence: u64, answers: &Responses) -> Vec<(W, Response)> {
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

    /// Returns the [`weight`] of the queued commands.
    pub(crate) fn waiting_weight(&self) -> usize {
        weight(self.waiting.len(), self.waiting_bytes)
    }

    /// Returns the size of the queued commands in bytes.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }
}
