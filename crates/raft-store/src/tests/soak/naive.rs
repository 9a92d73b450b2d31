//! A simple reference model of what a shard must have on disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use codec::{ClientId, Message, MessageProperties, Qos, Timestamp, TopicName};
use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;

use crate::model::batch::{Batch, ProposerId};
use crate::model::command::{self, Command, RetainedLimits};
use crate::model::encoding::encode_command;
use crate::storage::entry::{EncodedBatch, Proposal};
use crate::storage::type_config::{Entry, LeaderId, LogId, Vote};

/// Retained messages of a shard: few, so that most of what was saved is replaced later.
const TOPICS: u64 = 24;
const LIMITS: RetainedLimits = RetainedLimits {
    messages_max: u64::MAX,
    bytes_max: u64::MAX,
};

/// The inputs from which an entry is generated deterministically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Recipe {
    pub(super) term: u64,
    /// Different for each entry that was ever made.
    pub(super) number: u64,
    pub(super) bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct NaiveShard {
    /// The log from entry 0 on, including purged entries.
    pub(super) log: Vec<Recipe>,
    /// Number of purged entries.
    pub(super) purged: u64,
    pub(super) vote: Option<Vote>,
    /// The term of new entries; incremented after each truncation, as by a new leader.
    pub(super) term: u64,
    /// How many entries were applied. They are never truncated.
    pub(super) applied: u64,
    /// Digest of the state after each number of entries.
    pub(super) digests: BTreeMap<u64, u64>,
    /// Minimum number of entries in the state on disk.
    pub(super) durable: u64,
}

impl NaiveShard {
    pub(super) fn count(&self) -> u64 {
        u64::try_from(self.log.len()).unwrap()
    }

    /// Returns the id of entry number `count`.
    pub(super) fn log_id(&self, count: u64) -> Option<LogId> {
        let index = count.checked_sub(1)?;
        Some(log_id(self.recipe(index).term, index))
    }

    pub(super) fn entry(&self, index: u64) -> Entry {
        make_entry(self.recipe(index), index)
    }

    fn recipe(&self, index: u64) -> Recipe {
        self.log[usize::try_from(index).unwrap()]
    }

    /// Only the first `count` entries stay.
    pub(super) fn truncate(&mut self, count: u64) {
        self.log.truncate(usize::try_from(count).unwrap());
        self.term += 1;
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId {
        leader_id: LeaderId::new(term, 1),
        index,
    }
}

/// Returns a retained message of the given size; every seventh clears its topic.
fn make_entry(recipe: Recipe, index: u64) -> Entry {
    let Recipe {
        term,
        number,
        bytes,
    } = recipe;
    let bytes = if number % 7 == 0 { 0 } else { bytes };
    let topic = format!("topic/{}", number % TOPICS);
    let command = Command::SetRetained(command::SetRetained {
        client_id: ClientId::try_from("soak").unwrap(),
        epoch: None,
        message: Message {
            topic: TopicName::try_from(topic.as_str()).unwrap(),
            payload: content(number, bytes),
            qos: Qos::AtLeastOnce,
            retain: true,
            properties: MessageProperties::default(),
        },
        limits: LIMITS,
    });
    let time = Timestamp::from_millis(index);
    let batch = Batch {
        proposer: ProposerId::Idempotent,
        sequence: 0,
        leader_time: time,
        commands: vec![encode_command(&command)],
    };
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Proposal::new(time, vec![EncodedBatch::new(batch)])),
    }
}

/// Bytes that do not compress, others for each number.
fn content(number: u64, bytes: usize) -> Bytes {
    let mut random = testkit::Random::new(number);
    let mut content = Vec::with_capacity(bytes + 8);
    while content.len() < bytes {
        content.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    content.truncate(bytes);
    content.into()
}
