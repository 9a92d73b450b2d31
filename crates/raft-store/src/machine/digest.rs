//! PURE. A digest of a shard's state, to compare replicas at the same log index, and a check of the
//! rows that loading does not read. Both stream the rows that are only on disk.

use bytes::Bytes;
use session::Delivery;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::load::StateError;
use super::tables::{ReadError, try_scan};
use crate::machine::Machine;
use crate::model::encoding::{
    KeyRange, decode_key, decode_record, encode_key, encode_record, encode_segment,
};
use crate::model::paging::{COUNTED_AS_FREED, FREED_BODY, PagedQueue};
use crate::model::state::{StateKey, StateRecord};

/// A fingerprint of a multiset of body IDs, independent of their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Fingerprint(u64);

impl Fingerprint {
    fn add(&mut self, id: u64, times: u64) {
        let hash = xxh3_64(&id.to_le_bytes());
        self.0 = self.0.wrapping_add(hash.wrapping_mul(times));
    }
}

impl Machine {
    /// Hashes the state to compare replicas. Equal states have equal digests, whether live or
    /// replayed and regardless of what is in memory. Body contents are excluded: they never change,
    /// and the tables verify them. O(state).
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn digest(&self) -> Result<u64, ReadError> {
        let mut hasher = Xxh3::new();
        self.visit_rows(&mut |key, value| {
            for part in [key, value] {
                hasher.update(&u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
                hasher.update(part);
            }
        })?;
        Ok(hasher.digest())
    }

    /// Passes every row of the state to `visit` in key order, except the body contents.
    pub(super) fn visit_rows(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), ReadError> {
        let mut before_bodies = self.keys();
        let after_bodies = before_bodies.split_off(&StateKey::BodyIndex(0));
        let visit_key = |key: &StateKey, visit: &mut dyn FnMut(&[u8], &[u8])| {
            if let Some(record) = self.record(key) {
                visit(&encode_key(key), &encode_record(&record));
            }
        };
        before_bodies.iter().for_each(|key| visit_key(key, visit));
        self.bodies.visit_indexes(visit)?;
        after_bodies.iter().for_each(|key| visit_key(key, visit));
        self.retained.visit_rows(visit)?;
        for queue in self.paged_queues() {
            for id in queue.segments_from(queue.first) {
                let value = self.segments.with(queue, id, encode_segment)?;
                visit(&encode_key(&StateKey::Segment(id)), &value);
            }
        }
        Ok(())
    }

    /// Returns all paged queues, in ID order.
    fn paged_queues(&self) -> Vec<&PagedQueue> {
        let records = self.sessions.values();
        let ended = self.ended_queues.values().map(|ended| &ended.queue);
        let mut queues: Vec<_> = records
            .filter_map(|record| record.queue.as_deref())
            .chain(ended)
            .collect();
        queues.sort_unstable_by_key(|queue| queue.id);
        queues
    }

    /// Reads every segment and body, and checks that each reference has a body and each body has
    /// the right count. Call it only while the tables contain all changes. O(state).
    ///
    /// # Errors
    /// The first row that cannot be read, or the first inconsistency.
    pub fn verify(&self) -> Result<(), StateError> {
        let tables = &*self.segments.reader.tables;
        let (referenced, mut segments) = self.references()?;
        try_scan(tables, KeyRange::SEGMENTS, |_, _| {
            let left = segments.checked_sub(1);
            segments = left.ok_or(StateError::Missing("the queue of a segment"))?;
            Ok::<_, StateError>(())
        })?;
        let [mut counted, mut indexes, mut contents] = [Fingerprint::default(); 3];
        let mut expiring = 0_u64;
        for range in [KeyRange::BODY_INDEXES, KeyRange::BODIES] {
            try_scan(tables, range, |key, value| {
                let key = decode_key(key)?;
                match (decode_record(&key, Bytes::copy_from_slice(value))?, key) {
                    (
                        StateRecord::BodyIndex {
                            references,
                            expires_at,
                            ..
                        },
                        StateKey::BodyIndex(id),
                    ) => {
                        counted.add(id, references);
                        indexes.add(id, 1);
                        expiring = expiring.saturating_add(u64::from(expires_at.is_some()));
                    }
                    (_, StateKey::Body(id)) if self.bodies.is_sole(id) => counted.add(id, 1),
                    (_, StateKey::Body(id)) => contents.add(id, 1),
                    (_, key) => return Err(ReadError::Inconsistent(key)),
                }
                Ok(())
            })?;
        }
        if counted != referenced {
            return Err(StateError::Missing("a message body or a reference to it"));
        }
        if indexes != contents {
            return Err(StateError::Missing(
                "the content or the index of a message body",
            ));
        }
        if expiring != self.bodies.expiring {
            return Err(ReadError::Inconsistent(StateKey::Paging).into());
        }
        Ok(())
    }

    /// Returns all references to bodies, and the number of segments.
    fn references(&self) -> Result<(Fingerprint, u64), ReadError> {
        let mut referenced = Fingerprint::default();
        let sessions = self.sessions.values();
        for session in sessions.filter_map(|record| record.session.as_deref()) {
            let positions = session.delivery_positions_from(0);
            let records = positions.filter_map(|position| session.delivery_record(position));
            // After PUBREC, a delivery has no body.
            let bodies = records.map(|record| record.body).filter(|id| *id != 0);
            bodies.for_each(|id| referenced.add(id, 1));
        }
        let items = self
            .outbox
            .targets()
            .flat_map(|(_, queue)| queue.items.values());
        for body in items.map(|item| item.body).chain(self.fan_outs.bodies()) {
            referenced.add(body.id, 1);
        }
        self.job_bodies().for_each(|id| referenced.add(id, 1));
        let mut segments = 0_u64;
        for queue in self.paged_queues() {
            let (mut bytes, mut freed) = (0_u64, 0_u64);
            let mut add = |delivery: &Delivery| {
                let id = delivery.body.id();
                referenced.add(id, u64::from(id != FREED_BODY));
                bytes = bytes.saturating_add(u64::from(delivery.body.size_bytes()));
                freed =
                    freed.saturating_add((delivery.body.reference() == COUNTED_AS_FREED).into());
            };
            for id in queue.segments_from(queue.first) {
                self.segments
                    .with(queue, id, |deliveries| deliveries.iter().for_each(&mut add))?;
                segments = segments.saturating_add(1);
            }
            if (bytes, freed) != (queue.bytes, queue.freed) {
                let first = queue.segment_of(queue.first);
                return Err(ReadError::Inconsistent(StateKey::Segment(first)));
            }
        }
        Ok((referenced, segments))
    }
}
