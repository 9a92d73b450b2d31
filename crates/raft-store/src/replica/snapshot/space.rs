//! Checks that a snapshot fits on the disk beside the state that it replaces.
//!
//! The old state is never deleted first: it may hold committed entries that only one other node has.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::incoming::ReceptionError;
use crate::storage::db::StateDb;

/// A shortfall is reported for this long after the last rejection. The leader retries much sooner.
const REPORT_DURATION: Duration = Duration::from_secs(10);

/// The free space that the last rejected snapshot needed.
#[derive(Debug, Default)]
pub(crate) struct Shortfall(Mutex<Option<(Instant, u64)>>);

impl Shortfall {
    /// Returns the free bytes that a snapshot needs, if one was rejected recently.
    pub(crate) fn needed(&self) -> Option<u64> {
        let (at, needed) = (*self.0.lock())?;
        (at.elapsed() < REPORT_DURATION).then_some(needed)
    }

    /// Records a rejection. Returns whether it is the first of a series.
    pub(crate) fn record(&self, needed: u64) -> bool {
        let is_first = self.needed().is_none();
        *self.0.lock() = Some((Instant::now(), needed));
        is_first
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}

/// Checks that the disk can take `bytes` more rows, and still flush and compact them.
pub(super) fn check(db: &StateDb, bytes: u64) -> Result<(), ReceptionError> {
    let compaction = bytes.min(db.compaction_bytes);
    let write_buffers = db.compaction_bytes / 4;
    let needed = bytes
        .saturating_add(compaction)
        .saturating_add(write_buffers);
    match db.free_bytes() {
        Some(free) if free < needed => Err(ReceptionError::NoSpace { needed, free }),
        Some(_) | None => Ok(()),
    }
}
