//! Hashes a replica's tables at a given entry, so that nodes can compare their replicas.
//!
//! The same entries produce the same tables, byte for byte. A difference indicates a faulty disk,
//! faulty memory or a bug.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Replica;
use super::consistent_view::consistent_view;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::snapshot::outgoing::read_parts;
use crate::storage::type_config::{LeaderId, Vote};

/// The hash of a shard's tables on this node at one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableHash {
    /// Index of the entry after which the tables were hashed.
    pub index: u64,
    /// A hash of all rows. `None` if hashing is in progress, or was not possible at that entry.
    pub hash: Option<u64>,
    /// Whether hashing has finished, with or without a hash.
    pub is_final: bool,
    /// When the entry was applied.
    pub since: Instant,
}

/// The last comparison of a replica.
#[derive(Default)]
pub(super) struct Comparison {
    is_due: AtomicBool,
    last: Mutex<Option<TableHash>>,
}

impl Comparison {
    /// Requests a hash at the entry just applied. Ignored if the previous hash is still in
    /// progress.
    pub(super) fn request(&self, index: u64) {
        if self.last().is_some_and(|last| !last.is_final) {
            return;
        }
        self.set(TableHash {
            index,
            hash: None,
            is_final: false,
            since: Instant::now(),
        });
        self.is_due.store(true, Ordering::Release);
    }

    fn set(&self, hash: TableHash) {
        *self.last.lock() = Some(hash);
    }

    fn last(&self) -> Option<TableHash> {
        let last = self.last.lock();
        last.clone()
    }
}

impl Replica {
    /// Returns the result of the most recently requested comparison.
    pub(crate) fn table_hash(&self) -> Option<TableHash> {
        self.comparison.last()
    }

    /// Starts hashing the tables if the last entry requested it. Call this before applying the next
    /// entry; it returns as soon as that is safe.
    pub(crate) async fn hash_if_due(self: &Arc<Self>) {
        if !self.comparison.is_due.swap(false, Ordering::Acquire) {
            return;
        }
        let replica = Arc::clone(self);
        let (fixed, is_fixed) = oneshot::channel();
        // The task continues hashing after the view has been taken.
        drop(tokio::task::spawn_blocking(move || replica.hash(fixed)));
        is_fixed.await.ok();
    }

    fn hash(self: Arc<Self>, fixed: oneshot::Sender<()>) {
        let Some(mut found) = self.table_hash() else {
            return;
        };
        let view = consistent_view(&self.db, &[Arc::clone(&self)], Duration::ZERO);
        fixed.send(()).ok();
        // Placeholder vote: it is not part of the hash.
        let vote = Vote {
            leader_id: LeaderId::new(0, 0),
            committed: false,
        };
        let record = |part| {
            if let Part::End(end) = part {
                found.hash = Some(end.checksum);
            }
            ControlFlow::Continue(())
        };
        let failure = match view.map(|view| read_parts(&view, self.shard, &vote, record)) {
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = failure {
            tracing::warn!(
                shard = self.shard.0,
                reason,
                "failed to hash the state tables"
            );
        }
        found.is_final = true;
        self.comparison.set(found);
    }
}
