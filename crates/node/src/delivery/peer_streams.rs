//! The streams from an incarnation to its peers. Peers can be added while it is serving.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raft_store::{MemberTable, NodeId};

use crate::delivery::peer_stream::Link;

/// One [`Link`] for each peer.
#[derive(Debug, Default)]
pub(crate) struct Links(RwLock<Arc<BTreeMap<NodeId, Arc<Link>>>>);

impl Links {
    /// Returns the stream to a peer.
    pub(crate) fn get(&self, peer: &NodeId) -> Option<Arc<Link>> {
        let links = self.0.read();
        links.get(peer).cloned()
    }

    /// Returns a snapshot of the streams to all peers.
    pub(crate) fn all(&self) -> Arc<BTreeMap<NodeId, Arc<Link>>> {
        Arc::clone(&self.0.read())
    }

    /// Creates a link to each member other than `own` that has none, and returns the new links. The
    /// link to a removed node is kept; nothing is sent to a node without an incarnation.
    pub(crate) fn follow(&self, members: &MemberTable, own: NodeId) -> Vec<Arc<Link>> {
        let mut links = self.0.write();
        let missing = members
            .members
            .keys()
            .filter(|peer| **peer != own && !links.contains_key(peer));
        let new: Vec<(NodeId, Arc<Link>)> = missing
            .map(|peer| (*peer, Arc::new(Link::new(*peer))))
            .collect();
        if !new.is_empty() {
            let mut all = BTreeMap::clone(&links);
            all.extend(new.iter().cloned());
            *links = Arc::new(all);
        }
        new.into_iter().map(|(_, link)| link).collect()
    }
}
