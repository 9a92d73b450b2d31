//! A client for each peer.

use std::collections::BTreeMap;
use std::fmt;

use parking_lot::Mutex;

use crate::model::ids::NodeId;
use crate::transport::dialer::{Dialer, PeerChannel};

/// A client for each peer, created when it is first needed.
pub struct PerPeer<T> {
    dialer: Dialer,
    make: fn(NodeId, PeerChannel) -> T,
    made: Mutex<BTreeMap<NodeId, T>>,
}

impl<T> fmt::Debug for PerPeer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PerPeer").finish_non_exhaustive()
    }
}

impl<T: Clone> PerPeer<T> {
    /// Creates an empty set of clients. `make` receives a channel that connects on first use.
    pub fn new(dialer: &Dialer, make: fn(NodeId, PeerChannel) -> T) -> Self {
        Self {
            dialer: dialer.clone(),
            make,
            made: Mutex::default(),
        }
    }

    /// Returns the client for a peer.
    pub fn get(&self, peer: NodeId) -> T {
        let mut made = self.made.lock();
        let make = || (self.make)(peer, self.dialer.channel(peer));
        made.entry(peer).or_insert_with(make).clone()
    }
}
