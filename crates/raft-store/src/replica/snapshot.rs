//! Snapshots: the state tables of a shard, sent to a follower whose log ends before the leader's
//! begins.
//!
//! Building a snapshot copies nothing, because it *is* the live tables. When a follower needs them,
//! they are read in chunks from a point-in-time view. The follower writes the chunks to its
//! inactive slot, verifies the whole, and only then makes that slot live, in one write.
//!
//! Invariants:
//! - Only the current chunk and a few chunks in flight are in memory.
//! - A snapshot is installed only if it matches, row for row, what was sent.
//! - A crash at any point leaves either the old or the new state; the inactive slot is ignored.
//! - Only one snapshot of a shard is received at a time.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};

use crate::replica::Replica;
use crate::storage::entry::AppliedState;
use crate::storage::type_config::TypeConfig;

pub mod incoming;
pub(crate) mod outgoing;
pub(crate) mod space;

pub(crate) use incoming::ReceivedTables;

/// The snapshot handle that openraft passes around.
pub(crate) enum SnapshotData {
    /// The live tables of this node's replica.
    Live(Arc<Replica>),
    /// Received tables, not yet live.
    Received(Box<ReceivedTables>),
}

/// Converts an applied state to openraft's snapshot metadata.
pub(crate) fn meta(state: &AppliedState) -> SnapshotMetaOf<TypeConfig> {
    SnapshotMetaOf::<TypeConfig> {
        last_log_id: Some(state.applied),
        last_membership: state.membership.clone(),
    }
}

/// Builds a snapshot by making the live tables durable and reporting their applied state.
pub(crate) struct Builder(pub(crate) Arc<Replica>);

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        let replica = Arc::clone(&self.0);
        let began = Instant::now();
        let saved = tokio::task::spawn_blocking(move || replica.make_durable()).await;
        let saved = saved.map_err(io::Error::other)??;
        count_event("built");
        record_duration("build", began);
        Ok(Snapshot {
            meta: saved.as_ref().map(meta).unwrap_or_default(),
            snapshot: SnapshotData::Live(Arc::clone(&self.0)),
        })
    }
}

pub(crate) fn record_duration(op: &'static str, began: Instant) {
    metrics::histogram!("holdfast_raft_snapshot_duration_seconds", "op" => op)
        .record(began.elapsed());
}

pub(crate) fn count_event(event: &'static str) {
    metrics::counter!("holdfast_raft_snapshots_total", "event" => event).increment(1);
}
