//! Deduplicates the items received on the peers' live streams, across any number of reconnects.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raft_store::{Incarnation, NodeId};
use tonic::Status;

/// The last item that this node's current incarnation has processed from each peer incarnation.
#[derive(Debug, Default)]
pub(crate) struct ReceivedItems {
    /// (peer, its incarnation, this node's incarnation) → last sequence. One entry per peer.
    last: Mutex<BTreeMap<NodeId, (Incarnation, Incarnation, u64)>>,
}

impl ReceivedItems {
    /// Returns the sequence number of the last item processed, or 0 for a new pair of incarnations.
    /// Returns `None` if a newer incarnation of the peer is known.
    pub(crate) fn begin(&self, peer: NodeId, from: Incarnation, to: Incarnation) -> Option<u64> {
        let mut last = self.last.lock();
        let known = last.entry(peer).or_insert((from, to, 0));
        if known.1 == to && known.0 > from {
            return None;
        }
        if (known.0, known.1) != (from, to) {
            *known = (from, to, 0);
        }
        Some(known.2)
    }

    /// Runs `take` for the item unless it is a duplicate. Items of one peer are processed one at a
    /// time, even while an old stream is still being read. Fails if the stream is outdated, if an
    /// item is missing, or if `take` fails.
    pub(crate) fn take(
        &self,
        peer: NodeId,
        incarnations: (Incarnation, Incarnation),
        sequence: u64,
        take: impl FnOnce() -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut last = self.last.lock();
        let Some(known) = last
            .get_mut(&peer)
            .filter(|known| (known.0, known.1) == incarnations)
        else {
            return Err(Status::failed_precondition(
                "a newer incarnation took over this stream",
            ));
        };
        if sequence <= known.2 {
            return Ok(());
        }
        if sequence != known.2.saturating_add(1) {
            return Err(Status::data_loss("gap in the live stream sequence"));
        }
        take()?;
        known.2 = sequence;
        Ok(())
    }
}
