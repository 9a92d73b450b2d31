//! What a replica's tables are at one entry, so that the nodes can compare them.
//!
//! The same entries make the same tables, byte for byte. Where they differ, a disk, a memory or this
//! program has made a mistake.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Replica;
use super::consistent_view::at_one_moment;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::snapshot::outgoing::read_parts;
use crate::storage::type_config::{LeaderId, Vote};

/// What the tables of a shard were on this node at one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableHash {
    /// Index of the entry after which the tables were looked at.
    pub index: u64,
    /// A hash of all rows. `None`: this node could not look at them just there, or reads them still.
    pub hash: Option<u64>,
    /// Nothing more comes: either there is a hash, or there will be none.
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
    /// The entry just applied asks for it. A node that still reads its tables misses it.
    pub(super) fn ask(&self, index: u64) {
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
    /// What the tables were when that was last asked for.
    pub(crate) fn table_hash(&self) -> Option<TableHash> {
        self.comparison.last()
    }

    /// Looks at the tables if the last entry asks for that. To be called before the next one is applied;
    /// returns once that may be.
    pub(crate) async fn hash_if_due(self: &Arc<Self>) {
        if !self.comparison.is_due.swap(false, Ordering::Acquire) {
            return;
        }
        let replica = Arc::clone(self);
        let (fixed, is_fixed) = oneshot::channel();
        // It goes on after the moment is fixed.
        drop(tokio::task::spawn_blocking(move || replica.hash(fixed)));
        is_fixed.await.ok();
    }

    fn hash(self: Arc<Self>, fixed: oneshot::Sender<()>) {
        let Some(mut found) = self.table_hash() else {
            return;
        };
        let moment = at_one_moment(&self.db, &[Arc::clone(&self)], Duration::ZERO);
        fixed.send(()).ok();
        // Whose tables they are is no part of the hash.
        let vote = Vote {
            leader_id: LeaderId::new(0, 0),
            committed: false,
        };
        let read = moment.and_then(|moment| {
            let note = |part| {
                if let Part::End(end) = part {
                    found.hash = Some(end.checksum);
                }
                ControlFlow::Continue(())
            };
            let read = read_parts(&moment, self.shard, &vote, note);
            read.map_err(|error| error.to_string())
        });
        if let Err(reason) = read {
            tracing::warn!(shard = self.shard.0, reason, "the tables were not compared");
        }
        found.is_final = true;
        self.comparison.set(found);
    }
}
