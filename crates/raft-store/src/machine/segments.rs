//! PURE. The segments of all paged queues: a cache over the tables, and the queue operations.
//!
//! Invariants:
//! - A segment exists if and only if its queue has a delivery in it, so a new segment needs no read.
//! - A changed segment stays cached until it has been written.
//! - A segment that is created and emptied between two saves is never written.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::Timestamp;
use session::{Body, BodyRef, Delivery};

use super::tables::{ReadError, Reader};
use crate::model::encoding::{Changes, encode_key, encode_segment};
use crate::model::paging::{COUNTED_AS_FREED, FREED_BODY, PagedQueue, SegmentId};
use crate::model::state::{StateKey, StateRecord};

/// Memory of a cached delivery, including unused capacity, without its Subscription Identifiers.
const DELIVERY_BYTES: u64 = 112;
/// Memory of a cached segment without its deliveries.
const SEGMENT_BYTES: u64 = 256;

/// The cached segments of a shard.
#[derive(Debug, Default)]
pub(super) struct Segments {
    pub(super) reader: Reader,
    cached: BTreeMap<SegmentId, Segment>,
    /// Segments whose stored value is out of date. Those that are not cached were deleted.
    changed: BTreeSet<SegmentId>,
    /// Memory of the cached deliveries.
    delivery_bytes: u64,
    /// [`Self::bytes`] when the changes were last taken, less what has been evicted since.
    saved_bytes: u64,
}

#[derive(Debug)]
struct Segment {
    deliveries: VecDeque<Delivery>,
    /// Whether the tables may have a row for it.
    is_stored: bool,
    /// Whether it is in `changed`.
    is_changed: bool,
    /// Whether it was changed since the last eviction.
    is_recent: bool,
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

fn memory(delivery: &Delivery) -> u64 {
    count(delivery.identifier_bytes()).saturating_add(DELIVERY_BYTES)
}

fn assert_totals(queue: &PagedQueue) {
    debug_assert!(queue.freed <= queue.len, "too many are freed: {queue:?}");
    debug_assert!(
        queue.len > 0 || queue.bytes == 0,
        "an empty queue has a size: {queue:?}"
    );
}

/// Reads a segment of `queue` from the tables.
fn read(
    reader: &Reader,
    queue: &PagedQueue,
    id: SegmentId,
) -> Result<VecDeque<Delivery>, ReadError> {
    let key = StateKey::Segment(id);
    let positions = queue.positions_in(id);
    let expected = positions.end.saturating_sub(positions.start);
    let StateRecord::Segment(deliveries) = reader.record(&key)? else {
        return Err(ReadError::Inconsistent(key));
    };
    let is_whole = count(deliveries.len()) == expected;
    is_whole
        .then_some(deliveries)
        .ok_or(ReadError::Inconsistent(key))
}

impl Segments {
    /// Appends a delivery to a queue.
    pub(super) fn push_back(&mut self, queue: &mut PagedQueue, delivery: Delivery) {
        let (body, bytes) = (delivery.body.reference(), memory(&delivery));
        let Some(segment) = self.change(queue, queue.end()) else {
            return;
        };
        segment.deliveries.push_back(delivery);
        if queue.len == 0 {
            queue.oldest_expires_at = body.expires_at;
        }
        self.added(queue, body, bytes);
    }

    /// Inserts a delivery before the oldest one of a queue.
    pub(super) fn push_front(&mut self, queue: &mut PagedQueue, delivery: Delivery) {
        let (body, bytes) = (delivery.body.reference(), memory(&delivery));
        let position = queue.first.saturating_sub(1);
        let Some(segment) = self.change(queue, position) else {
            return;
        };
        segment.deliveries.push_front(delivery);
        queue.first = position;
        queue.oldest_expires_at = body.expires_at;
        self.added(queue, body, bytes);
    }

    fn added(&mut self, queue: &mut PagedQueue, body: BodyRef, memory_bytes: u64) {
        self.delivery_bytes = self.delivery_bytes.saturating_add(memory_bytes);
        queue.len = queue.len.saturating_add(1);
        queue.bytes = queue.bytes.saturating_add(u64::from(body.size_bytes));
        queue.freed = queue
            .freed
            .saturating_add((body == COUNTED_AS_FREED).into());
        assert_totals(queue);
    }

    /// Removes the oldest delivery of a queue. Returns `None` if it is empty or a read failed.
    pub(super) fn pop_front(&mut self, queue: &mut PagedQueue) -> Option<Delivery> {
        if queue.len == 0 {
            return None;
        }
        let id = queue.segment_of(queue.first);
        let segment = self.change(queue, queue.first)?;
        let delivery = segment.deliveries.pop_front()?;
        let next = segment.deliveries.front();
        let next = next.map(|next| next.body.expires_at());
        self.delivery_bytes = self.delivery_bytes.saturating_sub(memory(&delivery));
        queue.first = queue.first.saturating_add(1);
        queue.len = queue.len.saturating_sub(1);
        let body = delivery.body.reference();
        queue.bytes = queue.bytes.saturating_sub(u64::from(body.size_bytes));
        queue.freed = queue
            .freed
            .saturating_sub((body == COUNTED_AS_FREED).into());
        queue.oldest_expires_at = next.unwrap_or_else(|| {
            self.remove(id);
            self.enter_first_segment(queue)?.body.expires_at()
        });
        assert_totals(queue);
        Some(delivery)
    }

    /// Returns the oldest delivery of a queue that is not empty, or `None` if a read failed.
    pub(super) fn front(&mut self, queue: &PagedQueue) -> Option<&Delivery> {
        self.change(queue, queue.first)?.deliveries.front()
    }

    /// Frees the deliveries of one segment that have expired at `now`, and passes the IDs of their
    /// bodies to `release`. They keep their positions, and `freed` gives what replaces their bodies.
    pub(super) fn free_expired(
        &mut self,
        queue: &mut PagedQueue,
        id: SegmentId,
        now: Timestamp,
        freed: fn(BodyRef) -> BodyRef,
        mut release: impl FnMut(u64),
    ) {
        let Some(segment) = self.change(queue, queue.positions_in(id).start) else {
            return;
        };
        for delivery in &mut segment.deliveries {
            let body = delivery.body.reference();
            let replacement = freed(body);
            if body == replacement || !body.is_expired(now) {
                continue;
            }
            if body.id != FREED_BODY {
                release(body.id);
            }
            queue.freed = queue
                .freed
                .saturating_add((replacement == COUNTED_AS_FREED).into());
            queue.bytes = queue.bytes.saturating_sub(body.size_bytes.into());
            delivery.share = None;
            delivery.body = Body::Stored(replacement);
        }
        assert_totals(queue);
    }

    /// Loads the first segment of a queue, and asks to prefetch the second. Returns the oldest
    /// delivery.
    fn enter_first_segment(&mut self, queue: &PagedQueue) -> Option<&Delivery> {
        if queue.len == 0 {
            return None;
        }
        let second = queue.segments_from(queue.first).nth(1);
        if let Some(second) = second.filter(|second| !self.cached.contains_key(second)) {
            self.reader.want(&StateKey::Segment(second));
        }
        self.front(queue)
    }

    /// Returns the segment for a position and marks it as changed. Loads or creates it if necessary.
    fn change(&mut self, queue: &PagedQueue, position: u64) -> Option<&mut Segment> {
        let id = queue.segment_of(position);
        let segment = match self.cached.entry(id) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(vacant) => {
                let exists = !queue.positions_in(id).is_empty();
                let mut deliveries = VecDeque::new();
                if exists {
                    let stored = read(&self.reader, queue, id);
                    deliveries = self.reader.checked(stored)?;
                }
                let loaded = deliveries.iter().map(memory).sum();
                self.delivery_bytes = self.delivery_bytes.saturating_add(loaded);
                vacant.insert(Segment {
                    deliveries,
                    is_stored: exists || self.changed.contains(&id),
                    is_changed: false,
                    is_recent: true,
                })
            }
        };
        segment.is_recent = true;
        if !std::mem::replace(&mut segment.is_changed, true) {
            self.changed.insert(id);
        }
        Some(segment)
    }

    /// Removes an emptied segment, which is marked as changed.
    fn remove(&mut self, id: SegmentId) {
        if self.cached.remove(&id).is_some_and(|gone| !gone.is_stored) {
            self.changed.remove(&id);
        }
    }

    /// Passes a segment of `queue` to `look`, without caching it.
    pub(super) fn with<R>(
        &self,
        queue: &PagedQueue,
        id: SegmentId,
        look: impl FnOnce(&VecDeque<Delivery>) -> R,
    ) -> Result<R, ReadError> {
        Ok(match self.cached.get(&id) {
            Some(segment) => look(&segment.deliveries),
            None => look(&read(&self.reader, queue, id)?),
        })
    }

    /// Appends the changed keys with their encoded values, and marks them as saved.
    pub(super) fn take_changes(&mut self, rows: &mut Changes) {
        for id in std::mem::take(&mut self.changed) {
            let value = self.cached.get_mut(&id).map(|segment| {
                segment.is_stored = true;
                segment.is_changed = false;
                encode_segment(&segment.deliveries)
            });
            rows.push(encode_key(&StateKey::Segment(id)), value);
        }
        self.saved_bytes = self.bytes();
    }

    /// Evicts written segments if more than `bytes_max` are cached: first those that were not
    /// changed since the last eviction, then all.
    pub(super) fn evict(&mut self, bytes_max: u64) {
        let before = self.bytes();
        for _ in 0..2 {
            if self.bytes() <= bytes_max {
                break;
            }
            self.cached.retain(|_, segment| {
                let is_kept = std::mem::take(&mut segment.is_recent) || segment.is_changed;
                if !is_kept {
                    let evicted = segment.deliveries.iter().map(memory).sum();
                    self.delivery_bytes = self.delivery_bytes.saturating_sub(evicted);
                }
                is_kept
            });
        }
        let evicted = before.saturating_sub(self.bytes());
        self.saved_bytes = self.saved_bytes.saturating_sub(evicted);
        debug_assert!(
            !self.cached.is_empty() || self.delivery_bytes == 0,
            "an empty cache has a size"
        );
    }

    /// Returns the approximate memory of the cached segments.
    pub(super) fn bytes(&self) -> u64 {
        let segments = count(self.cached.len()).saturating_mul(SEGMENT_BYTES);
        segments.saturating_add(self.delivery_bytes)
    }

    /// Returns the approximate memory that only a save can free.
    pub(super) fn unsaved_bytes(&self) -> u64 {
        let changed = count(self.changed.len()).saturating_mul(SEGMENT_BYTES);
        changed.max(self.bytes().saturating_sub(self.saved_bytes))
    }
}
