//! PURE. Conversion of a shard's state to keys and records, for saves and digests.

use std::collections::BTreeSet;

use codec::ClientId;
use session::Session;

use super::handover::TakenFrom;
use super::retained_read::RetainedRead;
use super::{Machine, NodeRecord, SessionRecord};
use crate::model::encoding::{encode_key, encode_record};
use crate::model::state::{StateKey, StateRecord};

impl SessionRecord {
    /// Returns the positions of the unsaved deliveries.
    fn unsaved(&self) -> impl Iterator<Item = u64> {
        let session = self.session.as_deref().into_iter();
        session.flat_map(|session| session.delivery_positions_from(self.unsaved_from))
    }

    /// Marks the session as saved.
    pub(super) fn mark_saved(&mut self) {
        self.is_changed = false;
        if let Some(session) = &self.session {
            self.unsaved_from = session.meta().next_position;
        }
    }
}

impl Machine {
    /// Returns the keys changed since the last call, with their encoded values (`None` if deleted).
    pub fn take_changes(&mut self) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let bodies = self.bodies.take_changes();
        let changes = std::mem::take(&mut self.changes);
        let mut deliveries = Vec::new();
        for key in &changes {
            if let StateKey::Session(client_id) = key
                && let Some(record) = self.sessions.get_mut(client_id)
            {
                let key = |position| StateKey::Delivery(client_id.clone(), position);
                deliveries.extend(record.unsaved().map(key));
                record.mark_saved();
            } else if let StateKey::Outbox(target) = key {
                self.outbox.mark_saved(*target);
            }
        }
        changes
            .iter()
            .chain(&deliveries)
            .chain(&bodies)
            .map(|key| {
                (
                    encode_key(key),
                    self.record(key).map(|record| encode_record(&record)),
                )
            })
            .collect()
    }

    /// Returns the record for a key, if there is one.
    pub(crate) fn record(&self, key: &StateKey) -> Option<StateRecord> {
        match key {
            StateKey::Counters => Some(StateRecord::Counters {
                time: self.time,
                next_epoch: self.next_epoch,
                next_body: self.bodies.next,
                next_version: self.next_version,
                next_turn: self.next_turn,
            }),
            StateKey::ClusterVersion => self.version_record(),
            StateKey::Replica(node) => self.replica_record(*node),
            StateKey::Members => self.members_record(),
            StateKey::Setting(name) => self.setting_record(name),
            StateKey::Node(node) => self.nodes.get(node).map(NodeRecord::record),
            StateKey::Taken(source) => self.taken.get(source).map(TakenFrom::record),
            StateKey::BodyIndex(id) => self.bodies.index_record(*id),
            StateKey::Body(id) => self.bodies.content_record(*id),
            StateKey::Fence(client_id) => self
                .fences
                .get(client_id)
                .map(|epoch| StateRecord::Fence { epoch: *epoch }),
            StateKey::Session(client_id) => {
                self.sessions
                    .get(client_id)
                    .map(|record| StateRecord::Session {
                        epoch: record.epoch,
                        holder: record.holder,
                        formers: record.formers.clone(),
                        hosted: record.session.as_ref().map(|session| session.meta()),
                        owner: record.owner.clone(),
                        restored: record.is_restored,
                    })
            }
            StateKey::Inbound(client_id) => self.session(client_id).and_then(|session| {
                let ids: Vec<_> = session.awaiting_pubrel().collect();
                (!ids.is_empty()).then_some(StateRecord::Inbound(ids))
            }),
            StateKey::Subscription(client_id, filter) => self
                .session(client_id)
                .and_then(|session| session.subscription(filter))
                .map(|subscription| StateRecord::Subscription(subscription.clone())),
            StateKey::Delivery(client_id, position) => self
                .session(client_id)
                .and_then(|session| session.delivery_record(*position))
                .map(StateRecord::Delivery),
            StateKey::Outbox(target) => {
                self.outbox
                    .target(*target)
                    .map(|queue| StateRecord::Outbox {
                        next_number: queue.next_number,
                    })
            }
            StateKey::OutboxItem(target, number) => {
                let item = self.outbox.item(*target, *number)?;
                Some(StateRecord::OutboxItem {
                    publisher: item.publisher.clone(),
                    body: item.body,
                    share: item.share.as_deref().cloned(),
                })
            }
            StateKey::RetainedRead(client_id) => {
                self.reads.get(client_id).map(RetainedRead::record)
            }
            StateKey::RetainedRest(client_id, filter) => self.retained_rest(client_id, filter),
            StateKey::Will(epoch) => self.wills.record(*epoch),
            StateKey::Retained(topic) => self.retained.record(topic),
        }
    }

    /// Returns every key of the state in order, except those of body contents.
    pub(crate) fn keys(&self) -> BTreeSet<StateKey> {
        let mut keys = BTreeSet::from([StateKey::Counters]);
        keys.extend(self.cluster_keys());
        keys.extend(self.nodes.keys().map(|node| StateKey::Node(*node)));
        keys.extend(self.taken.keys().map(|source| StateKey::Taken(*source)));
        keys.extend(self.bodies.ids().map(StateKey::BodyIndex));
        keys.extend(self.wills.epochs().map(StateKey::Will));
        keys.extend(self.retained.topics().cloned().map(StateKey::Retained));
        for (client_id, read) in &self.reads {
            keys.insert(StateKey::RetainedRead(client_id.clone()));
            let filters = read.unread().map(|(filter, _)| filter.clone());
            keys.extend(filters.map(|filter| StateKey::RetainedRest(client_id.clone(), filter)));
        }
        keys.extend(
            self.fences
                .keys()
                .map(|client_id| StateKey::Fence(client_id.clone())),
        );
        for (client_id, record) in &self.sessions {
            keys.insert(StateKey::Session(client_id.clone()));
            let Some(session) = &record.session else {
                continue;
            };
            keys.insert(StateKey::Inbound(client_id.clone()));
            for (filter, _) in session.subscriptions() {
                keys.insert(StateKey::Subscription(client_id.clone(), filter.clone()));
            }
            for position in session.parts().deliveries.into_keys() {
                keys.insert(StateKey::Delivery(client_id.clone(), position));
            }
        }
        for (target, queue) in self.outbox.targets() {
            keys.insert(StateKey::Outbox(*target));
            keys.extend(
                queue
                    .items
                    .keys()
                    .map(|number| StateKey::OutboxItem(*target, *number)),
            );
        }
        keys
    }

    pub(super) fn session(&self, client_id: &ClientId) -> Option<&Session> {
        self.sessions.get(client_id)?.session.as_deref()
    }
}
