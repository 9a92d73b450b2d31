//! PURE. Rebuilds a shard's state from its stored keys and records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use codec::{ClientId, TopicFilter};
use session::{
    BodyRef, DeliveryParts, DeliveryRecord, PartsError, Session, SessionMeta, SessionParts,
    Subscription,
};

use super::bodies::{Bodies, KnownBody};
use super::handover::TakenFrom;
use super::members::LaterReplica;
use super::outbox::Item;
use super::retained_read::RetainedRead;
use super::routes::Change;
use super::wills::{KeptWill, WillOrigin};
use super::{Machine, NodeRecord, SessionRecord};
use crate::model::encoding::{BODIES_FROM, EncodingError, decode_key, decode_record};
use crate::model::ids::ShardId;
use crate::model::state::{StateKey, StateRecord};

/// The stored state of a shard is invalid. The replica must not serve from it.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A key or record cannot be decoded.
    #[error("corrupt state in shard {shard}: {source}")]
    Encoding {
        /// Shard whose stored state is corrupt.
        shard: ShardId,
        /// The underlying decoding error.
        source: EncodingError,
    },
    /// The parts of a session contradict each other.
    #[error("corrupt state in shard {shard}: session {client_id}: {source}")]
    Session {
        /// Shard whose stored state is corrupt.
        shard: ShardId,
        /// Client that the session belongs to.
        client_id: ClientId,
        /// How the parts of the session contradict each other.
        source: PartsError,
    },
    /// A record refers to one that does not exist.
    #[error("corrupt state in shard {shard}: {what} is missing")]
    Missing {
        /// Shard whose stored state is corrupt.
        shard: ShardId,
        /// Description of the missing record.
        what: &'static str,
    },
}

/// Session parts collected during a load.
#[derive(Default)]
struct Incoming {
    metas: BTreeMap<ClientId, SessionMeta>,
    subscriptions: BTreeMap<ClientId, BTreeMap<TopicFilter, Subscription>>,
    deliveries: BTreeMap<ClientId, BTreeMap<u64, DeliveryRecord>>,
    inbound: BTreeMap<ClientId, BTreeSet<codec::PacketId>>,
}

impl Machine {
    /// Builds a shard from its stored pairs, in key order. Body contents
    /// ([`crate::model::encoding::BODIES_FROM`]) are skipped and may be omitted.
    ///
    /// # Errors
    /// Fails if the pairs are corrupt or inconsistent.
    pub fn load(
        shard: ShardId,
        entries: &mut dyn Iterator<Item = (Box<[u8]>, Box<[u8]>)>,
    ) -> Result<Self, StateError> {
        let mut machine = Self::new(shard);
        let mut incoming = Incoming::default();
        for (key, value) in entries {
            let encoding = |source| StateError::Encoding { shard, source };
            if key.first() == BODIES_FROM.first() {
                continue;
            }
            let key = decode_key(&key).map_err(encoding)?;
            let record = decode_record(&key, Bytes::from(value)).map_err(encoding)?;
            machine.restore(key, record, &mut incoming)?;
        }
        machine.restore_sessions(incoming)?;
        machine.restore_will_owners();
        machine.boot_effects = machine.all_routes(Change::Added);
        machine.boot_effects.extend(machine.members_effect());
        machine.boot_effects.extend(machine.settings_effect());
        Ok(machine)
    }

    #[expect(
        clippy::too_many_lines,
        reason = "one arm per kind of record, without branches"
    )]
    fn restore(
        &mut self,
        key: StateKey,
        record: StateRecord,
        incoming: &mut Incoming,
    ) -> Result<(), StateError> {
        match (key, record) {
            (
                StateKey::Counters,
                StateRecord::Counters {
                    time,
                    next_epoch,
                    next_body,
                    next_version,
                    next_turn,
                },
            ) => {
                self.time = time;
                self.next_epoch = next_epoch;
                self.bodies = Bodies::starting_at(next_body);
                self.next_version = next_version;
                self.next_turn = next_turn;
            }
            (StateKey::ClusterVersion, StateRecord::ClusterVersion(version)) => {
                self.cluster_version = version;
            }
            (StateKey::Replica(node), StateRecord::Replica { replica, unix_s }) => {
                self.replicas.insert(node, LaterReplica { replica, unix_s });
            }
            (StateKey::Members, StateRecord::Members(table)) => self.members = table,
            (StateKey::Setting(name), StateRecord::Setting(setting)) => {
                self.restore_setting(name, setting);
            }
            (
                StateKey::Node(node),
                StateRecord::Node {
                    incarnation,
                    down,
                    last_sequence,
                    answers,
                },
            ) => {
                let known = NodeRecord {
                    incarnation,
                    down,
                    last_sequence,
                    answers,
                };
                self.nodes.insert(node, known);
            }
            (StateKey::Taken(source), StateRecord::Taken { upto, refused }) => {
                let refused = refused.into_iter().collect();
                self.taken.insert(source, TakenFrom { upto, refused });
            }
            (
                StateKey::BodyIndex(id),
                StateRecord::BodyIndex {
                    references,
                    size_bytes,
                    expires_at,
                    qos,
                    retain,
                },
            ) => {
                if id >= self.bodies.next {
                    return Err(self.missing("the body id counter"));
                }
                let body = KnownBody::stored(references, size_bytes, expires_at, qos, retain);
                self.bodies.restore(id, body);
            }
            (StateKey::Fence(client_id), StateRecord::Fence { epoch }) => {
                self.fences.insert(client_id, epoch);
            }
            (
                StateKey::Session(client_id),
                StateRecord::Session {
                    epoch,
                    holder,
                    formers,
                    hosted,
                    owner,
                    restored,
                },
            ) => {
                if let Some(meta) = hosted {
                    incoming.metas.insert(client_id.clone(), meta);
                }
                let connections = formers.iter().map(|(_, holder)| holder).chain(&holder);
                for held in connections {
                    self.held
                        .insert((held.node, held.incarnation, client_id.clone()));
                }
                let record = SessionRecord {
                    epoch,
                    holder,
                    newest_transient_former: formers.iter().map(|(epoch, _)| *epoch).max(),
                    formers,
                    owner,
                    session: None,
                    unsaved_from: u64::MAX,
                    is_restored: restored,
                    is_changed: false,
                };
                self.sessions.insert(client_id, record);
            }
            (StateKey::Inbound(client_id), StateRecord::Inbound(ids)) => {
                let ids = ids.into_iter().collect();
                incoming.inbound.insert(client_id, ids);
            }
            (
                StateKey::Subscription(client_id, filter),
                StateRecord::Subscription(subscription),
            ) => {
                incoming
                    .subscriptions
                    .entry(client_id)
                    .or_default()
                    .insert(filter, subscription);
            }
            (StateKey::Delivery(client_id, position), StateRecord::Delivery(delivery)) => {
                incoming
                    .deliveries
                    .entry(client_id)
                    .or_default()
                    .insert(position, delivery);
            }
            (StateKey::Outbox(target), StateRecord::Outbox { next_number }) => {
                self.outbox.restore_target(target, next_number);
            }
            (
                StateKey::OutboxItem(target, number),
                StateRecord::OutboxItem {
                    publisher,
                    body,
                    share,
                },
            ) => {
                self.wills.record_published(&publisher, self.time);
                let item = Item {
                    publisher,
                    body,
                    size_bytes: self.body_reference(body)?.size_bytes,
                    share: share.map(Arc::new),
                };
                if !self.outbox.restore_item(target, number, item) {
                    return Err(self.missing("the outbox target of an item"));
                }
            }
            (
                StateKey::RetainedRead(client_id),
                StateRecord::RetainedRead { open, wanted_from },
            ) => {
                let read = RetainedRead::restore(open, wanted_from);
                self.reads.insert(client_id, read);
            }
            (StateKey::RetainedRest(client_id, filter), StateRecord::RetainedRest(rest)) => {
                let read = self.reads.entry(client_id).or_default();
                read.restore_rest(filter, rest);
            }
            (
                StateKey::Will(epoch),
                StateRecord::Will {
                    client_id,
                    will,
                    author,
                    due,
                },
            ) => self.wills.insert(
                epoch,
                KeptWill {
                    client_id,
                    will,
                    author,
                    seen: WillOrigin::Unknown,
                    due,
                },
            ),
            (
                StateKey::Retained(_),
                StateRecord::Retained {
                    message,
                    version,
                    expires_at,
                },
            ) => self.retained.restore(message, version, expires_at),
            // `decode_record` always returns the variant that matches the key.
            _ => return Err(self.missing("the record for a key")),
        }
        Ok(())
    }

    fn restore_sessions(&mut self, mut incoming: Incoming) -> Result<(), StateError> {
        for (client_id, meta) in std::mem::take(&mut incoming.metas) {
            let mut deliveries = BTreeMap::new();
            for (position, record) in incoming.deliveries.remove(&client_id).unwrap_or_default() {
                let body = if record.body == 0 {
                    None
                } else {
                    Some(self.body_reference(record.body)?)
                };
                deliveries.insert(position, DeliveryParts { record, body });
            }
            let parts = SessionParts {
                meta,
                subscriptions: incoming
                    .subscriptions
                    .remove(&client_id)
                    .unwrap_or_default(),
                deliveries,
                awaiting_pubrel: incoming.inbound.remove(&client_id).unwrap_or_default(),
            };
            let session = Session::from_parts(parts).map_err(|source| StateError::Session {
                shard: self.shard,
                client_id: client_id.clone(),
                source,
            })?;
            self.index_session(&client_id, session);
        }
        let orphan = !incoming.deliveries.is_empty() || !incoming.subscriptions.is_empty();
        if orphan {
            Err(self.missing("the session of a delivery or subscription"))
        } else {
            Ok(())
        }
    }

    /// Installs a restored session and adds it to the derived indexes.
    fn index_session(&mut self, client_id: &ClientId, session: Session) {
        let connected = session.is_connected();
        for (filter, subscription) in session.subscriptions() {
            self.index_subscription(client_id, filter, subscription, connected);
        }
        if let Some(deadline) = session.next_deadline() {
            self.deadlines.insert((deadline, client_id.clone()));
        }
        if let Some(record) = self.sessions.get_mut(client_id) {
            record.session = Some(Box::new(session));
            record.mark_saved();
        }
    }

    fn body_reference(&self, id: u64) -> Result<BodyRef, StateError> {
        (self.bodies.reference(id)).ok_or_else(|| self.missing("a message body"))
    }

    fn missing(&self, what: &'static str) -> StateError {
        let shard = self.shard;
        StateError::Missing { shard, what }
    }
}
