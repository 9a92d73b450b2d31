//! PURE. Reads of retained messages for a session: what it got live meanwhile, and what is left to
//! read.
//!
//! What is left when a connection ends waits in the session for the next one, which goes on behind
//! the last copies that the session took: each is delivered once, whichever connections came
//! between.
//!
//! A read begins with barriers. What is newer than these comes live and is not read. The next
//! connection puts up barriers of its own, behind everything that came live until then: a copy that
//! it reads is never older than that. So while the session waits only those notes are kept that are
//! about versions which may be read, or the same message would come twice.

use std::collections::BTreeMap;
use std::mem;

use codec::{ClientId, TopicFilter, TopicName};

use super::Machine;
use crate::model::command::RetainedRest;
use crate::model::ids::ShardId;
use crate::model::state::{StateKey, StateRecord};

/// Topics that a session notes during one read. With more, live copies of retained messages on
/// further topics count as if its queue were full.
pub(super) const NOTES_MAX: usize = 65_536;
/// Topics that a session notes while no connection reads. With more, a message may come once live
/// and once as retained.
const NOTES_WAITING_MAX: usize = 1024;

/// What a session got while retained messages are read for it, and what is left to read.
#[derive(Debug, Default)]
pub(super) struct RetainedRead {
    /// Reads under way; 0: what is left waits for the session's next connection.
    pub(super) open: u32,
    /// Per topic the lowest version that may still be delivered.
    pub(super) wanted_from: BTreeMap<TopicName, u64>,
    /// By subscription, so there are no more than of these.
    rests: BTreeMap<TopicFilter, RetainedRest>,
    /// What the rests read together, derived when it is first asked for while `open` is 0.
    together: Option<RetainedRest>,
}

impl RetainedRest {
    /// Whether this version of a topic may still be read: it comes live if it is newer.
    fn reads(&self, topic: &TopicName, version: u64) -> bool {
        let shards = u16::try_from(self.newest.len()).unwrap_or(u16::MAX);
        let shard = ShardId::of_topic(topic.as_str(), shards);
        let newest = self.newest.get(usize::from(shard.0));
        newest.is_none_or(|newest| version <= *newest)
    }
}

impl RetainedRead {
    pub(super) fn restore(open: u32, wanted_from: Vec<(TopicName, u64)>) -> Self {
        Self {
            open,
            wanted_from: wanted_from.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Rows of their own, which come after it.
    pub(super) fn restore_rest(&mut self, filter: TopicFilter, rest: RetainedRest) {
        self.rests.insert(filter, rest);
    }

    /// Subscriptions with something left to read.
    pub(super) fn unread(&self) -> impl Iterator<Item = (&TopicFilter, &RetainedRest)> {
        self.rests.iter()
    }

    /// Whether a live copy can be noted; one that is not worth a note always can.
    pub(super) fn can_note(&self, topic: &TopicName) -> bool {
        let has_room = self.open == 0 || self.wanted_from.len() < NOTES_MAX;
        has_room || self.wanted_from.contains_key(topic)
    }

    /// Its connection is gone: keeps the notes that say more than the barriers of the next one
    /// will.
    fn wait(&mut self) {
        self.open = 0;
        self.together = None;
        for (topic, wanted_from) in mem::take(&mut self.wanted_from) {
            self.note(&topic, wanted_from);
        }
    }

    /// Whether a note has a place while no connection reads.
    fn outlasts_barriers(&mut self, topic: &TopicName, wanted_from: u64) -> bool {
        let rests = &self.rests;
        let together = self.together.get_or_insert_with(|| read_by_any(rests));
        let has_room = self.wanted_from.len() < NOTES_WAITING_MAX;
        together.reads(topic, wanted_from.saturating_sub(1))
            && (has_room || self.wanted_from.contains_key(topic))
    }

    pub(super) fn record(&self) -> StateRecord {
        StateRecord::RetainedRead {
            open: self.open,
            wanted_from: self
                .wanted_from
                .iter()
                .map(|(topic, version)| (topic.clone(), *version))
                .collect(),
        }
    }

    pub(super) fn note(&mut self, topic: &TopicName, wanted_from: u64) {
        if self.open == 0 && !self.outlasts_barriers(topic, wanted_from) {
            return;
        }
        if let Some(noted) = self.wanted_from.get_mut(topic) {
            *noted = wanted_from.max(*noted);
        } else {
            self.wanted_from.insert(topic.detached(), wanted_from);
        }
    }
}

/// Of each shard the newest version that one of these reads.
fn read_by_any(rests: &BTreeMap<TopicFilter, RetainedRest>) -> RetainedRest {
    let mut rests = rests.values();
    let mut together = rests.next().cloned().unwrap_or_default();
    for rest in rests {
        if rest.newest.len() != together.newest.len() {
            // One of them has no barrier yet.
            return RetainedRest::default();
        }
        for (newest, other) in together.newest.iter_mut().zip(&rest.newest) {
            *newest = (*newest).max(*other);
        }
    }
    together
}

impl Machine {
    /// A read begins with the subscriptions that it is for. `unread`: those of which the session
    /// keeps what is left.
    pub(super) fn begin_retained_read(&mut self, client_id: &ClientId, unread: Vec<TopicFilter>) {
        let read = self.reads.entry(client_id.clone()).or_default();
        read.open = read.open.saturating_add(1);
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
        for filter in unread {
            read.rests.insert(filter.clone(), RetainedRest::default());
            self.changes
                .insert(StateKey::RetainedRest(client_id.clone(), filter));
        }
    }

    /// Its connection is gone: what is left to read waits for the next one.
    pub(super) fn pause_retained_reads(&mut self, client_id: &ClientId) {
        let Some(read) = self.reads.get_mut(client_id) else {
            return;
        };
        if read.rests.is_empty() {
            self.end_retained_reads(client_id);
            return;
        }
        read.wait();
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
    }

    /// A new connection of the session goes on with what is left, in one read.
    pub(super) fn resume_retained_reads(&mut self, client_id: &ClientId) {
        if let Some(read) = self.reads.get_mut(client_id) {
            read.open = 1;
            self.changes
                .insert(StateKey::RetainedRead(client_id.clone()));
        }
    }

    /// The stored record of what is left to read for a subscription, if anything is.
    pub(super) fn retained_rest(
        &self,
        client_id: &ClientId,
        filter: &TopicFilter,
    ) -> Option<StateRecord> {
        let rest = self.reads.get(client_id)?.rests.get(filter)?;
        Some(StateRecord::RetainedRest(rest.clone()))
    }

    /// Everything was read, or the session is over.
    pub(super) fn end_retained_reads(&mut self, client_id: &ClientId) {
        let Some(read) = self.reads.remove(client_id) else {
            return;
        };
        self.changes
            .insert(StateKey::RetainedRead(client_id.clone()));
        for filter in read.rests.into_keys() {
            self.changes
                .insert(StateKey::RetainedRest(client_id.clone(), filter));
        }
    }

    /// What is left to read for a subscription; `None`: nothing. Only if something was left before.
    pub(super) fn set_retained_rest(
        &mut self,
        client_id: &ClientId,
        filter: &TopicFilter,
        rest: Option<RetainedRest>,
    ) {
        let read = self.reads.get_mut(client_id);
        let Some(read) = read.filter(|read| read.rests.contains_key(filter)) else {
            return;
        };
        match rest {
            Some(rest) => read.rests.insert(filter.clone(), rest),
            None => read.rests.remove(filter),
        };
        self.changes
            .insert(StateKey::RetainedRest(client_id.clone(), filter.clone()));
    }
}
