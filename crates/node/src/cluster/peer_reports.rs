//! What each peer reports of itself with its heartbeats: whether it is drained or still catches
//! up, and which format of the log it reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_store::storage::history::DirectoryId;
use raft_store::{BATCH_FORMAT, Incarnation, NodeId};

/// The newest reports of the peers.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    /// Who said that it is drained, and when.
    draining: Mutex<BTreeMap<NodeId, Instant>>,
    /// Who said last that it has not caught up yet.
    starting: Mutex<BTreeSet<NodeId>>,
    /// The newest batch format that each reads, and when it said so.
    formats: Mutex<BTreeMap<NodeId, (Instant, u32)>>,
    /// The directory id that each last reported, until the cluster has an id.
    directories: Mutex<BTreeMap<NodeId, DirectoryId>>,
    /// The newest incarnation of each node whose end was logged.
    ended: Mutex<BTreeMap<NodeId, Incarnation>>,
}

impl PeerReports {
    /// A peer said whether it is drained.
    pub(crate) fn note_draining(&self, peer: NodeId, draining: bool) {
        let mut all = self.draining.lock();
        if draining {
            all.insert(peer, Instant::now());
        } else {
            all.remove(&peer);
        }
    }

    /// A peer said whether it has caught up.
    pub(crate) fn note_starting(&self, peer: NodeId, starting: bool) {
        let mut all = self.starting.lock();
        if starting {
            all.insert(peer);
        } else {
            all.remove(&peer);
        }
    }

    /// By its last word, a peer has not caught up yet.
    pub(crate) fn is_starting(&self, peer: NodeId) -> bool {
        let all = self.starting.lock();
        all.contains(&peer)
    }

    /// A peer reported the newest batch format that it reads, and its directory id if it has one.
    pub(crate) fn note_format(&self, peer: NodeId, format: u32, directory: Option<DirectoryId>) {
        let mut all = self.formats.lock();
        all.insert(peer, (Instant::now(), format));
        let mut all = self.directories.lock();
        match directory {
            Some(directory) => all.insert(peer, directory),
            None => all.remove(&peer),
        };
    }

    /// The directory id that a peer last reported.
    pub(crate) fn directory(&self, peer: NodeId) -> Option<DirectoryId> {
        let all = self.directories.lock();
        all.get(&peer).copied()
    }

    /// The newest batch format that this node and all of these read, by reports not older than
    /// `fresh`; 0: somebody has not said.
    pub(crate) fn common_format(
        &self,
        peers: impl Iterator<Item = NodeId>,
        fresh: Duration,
    ) -> u32 {
        let all = self.formats.lock();
        let reads = |peer| {
            let said = all.get(&peer);
            said.filter(|(since, _)| since.elapsed() <= fresh)
                .map_or(0, |(_, format)| *format)
        };
        peers
            .map(reads)
            .min()
            .unwrap_or(BATCH_FORMAT)
            .min(BATCH_FORMAT)
    }

    /// True once for each incarnation: its end is to be logged.
    pub(crate) fn is_first_declaration(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let mut ended = self.ended.lock();
        ended.insert(node, incarnation) != Some(incarnation)
    }

    /// Who is drained, by reports not older than `fresh`.
    pub(crate) fn draining(&self, fresh: Duration) -> BTreeSet<NodeId> {
        let all = self.draining.lock();
        let fresh = all.iter().filter(|(_, since)| since.elapsed() <= fresh);
        fresh.map(|(peer, _)| *peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_is_common_when_each_peer_has_lately_said_that_it_reads_it() {
        let (reports, fresh) = (PeerReports::default(), Duration::from_secs(60));
        let common = |fresh| reports.common_format([NodeId(2), NodeId(3)].into_iter(), fresh);
        reports.note_format(NodeId(2), BATCH_FORMAT + 1, None);
        assert_eq!(common(fresh), 0, "node 3 is down, or older than the field");
        reports.note_format(NodeId(3), 0, None);
        assert_eq!(common(fresh), 0);
        reports.note_format(NodeId(3), BATCH_FORMAT, None);
        assert_eq!(common(fresh), BATCH_FORMAT);
        assert_eq!(common(Duration::ZERO), 0);
        let alone = reports.common_format(std::iter::empty(), fresh);
        assert_eq!(alone, BATCH_FORMAT);
    }
}
