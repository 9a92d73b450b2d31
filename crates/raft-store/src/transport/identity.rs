//! The metadata that identifies both sides of every peer call, and its check by the receiver.
//!
//! | key | value |
//! |---|---|
//! | `holdfast-cluster` | the cluster name, then a space and the cluster ID if there is one |
//! | `holdfast-from` | the caller's replica ID |
//! | `holdfast-to-node` | the node that the caller expects |
//! | `holdfast-directory` | the directory id of whichever side has no cluster ID yet |

use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use tonic::metadata::MetadataMap;

use crate::model::ids::{NodeId, ReplicaId};
use crate::storage::history::{ClusterId, DirectoryId, Provenance};

pub(crate) const CLUSTER_KEY: &str = "holdfast-cluster";
pub(crate) const FROM_KEY: &str = "holdfast-from";
const TO_NODE_KEY: &str = "holdfast-to-node";
const DIRECTORY_KEY: &str = "holdfast-directory";

/// Why a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    /// It is for a cluster with a different name.
    Cluster,
    /// It is for another node.
    Node,
    /// It comes from another history.
    History,
}

impl Mismatch {
    /// The label `reason` of `holdfast_peer_refused_total`.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::History => "history",
        }
    }
}

/// The identity that this node presents to its peers.
#[derive(Debug)]
pub(crate) struct Identity {
    cluster: String,
    replica: AtomicU64,
    provenance: RwLock<Provenance>,
}

impl Identity {
    pub(crate) fn new(cluster: &str, replica: ReplicaId, provenance: Provenance) -> Self {
        Self {
            cluster: cluster.to_owned(),
            replica: AtomicU64::new(replica.0),
            provenance: RwLock::new(provenance),
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) fn node(&self) -> NodeId {
        self.replica().node()
    }

    fn replica(&self) -> ReplicaId {
        ReplicaId(self.replica.load(Ordering::Relaxed))
    }

    pub(crate) fn set_replica(&self, replica: ReplicaId) {
        self.replica.store(replica.0, Ordering::Relaxed);
    }

    pub(crate) fn provenance(&self) -> Provenance {
        self.read().clone()
    }

    pub(crate) fn set_provenance(&self, provenance: Provenance) {
        *self.provenance.write() = provenance;
    }

    fn read(&self) -> RwLockReadGuard<'_, Provenance> {
        self.provenance.read()
    }

    /// Adds the metadata of a call to `peer`.
    pub(crate) fn stamp(&self, peer: NodeId, metadata: &mut MetadataMap) {
        let (cluster, directory) = match &*self.read() {
            Provenance::Unknown => (self.cluster.clone(), None),
            Provenance::Pending(own) => (self.cluster.clone(), Some(*own)),
            Provenance::Known(history) => (
                format!("{} {}", self.cluster, history.id),
                history.directories.get(&peer).copied(),
            ),
        };
        // The configuration allows only visible ASCII in the name.
        if let Ok(cluster) = cluster.try_into() {
            metadata.insert(CLUSTER_KEY, cluster);
        }
        metadata.insert(FROM_KEY, self.replica().0.into());
        metadata.insert(TO_NODE_KEY, peer.0.into());
        if let Some(directory) = directory {
            metadata.insert(DIRECTORY_KEY, directory.0.into());
        }
    }

    /// Checks the metadata of a call to this node.
    pub(crate) fn check(&self, metadata: &MetadataMap) -> Result<(), Mismatch> {
        let cluster = value::<String>(metadata, CLUSTER_KEY).ok_or(Mismatch::Cluster)?;
        let (name, id) = match cluster.split_once(' ') {
            Some((name, id)) => (
                name,
                Some(id.parse::<ClusterId>().or(Err(Mismatch::History))?),
            ),
            None => (cluster.as_str(), None),
        };
        if name != self.cluster {
            return Err(Mismatch::Cluster);
        }
        if value(metadata, TO_NODE_KEY).is_some_and(|to| NodeId(to) != self.node()) {
            return Err(Mismatch::Node);
        }
        let directory = value(metadata, DIRECTORY_KEY).map(DirectoryId);
        let is_same = match (&*self.read(), id) {
            (Provenance::Known(own), Some(id)) => own.id == id,
            (Provenance::Known(own), None) => {
                let from = caller(metadata).zip(directory);
                from.is_some_and(|(from, directory)| own.includes(from.node(), directory))
            }
            (Provenance::Pending(own), Some(_)) => {
                directory.is_some_and(|expected| expected.matches(*own))
            }
            (Provenance::Unknown, Some(_)) => false,
            (Provenance::Unknown | Provenance::Pending(_), None) => true,
        };
        is_same.then_some(()).ok_or(Mismatch::History)
    }
}

/// Returns the replica ID of the node that made a call.
#[must_use]
pub fn caller(metadata: &MetadataMap) -> Option<ReplicaId> {
    value(metadata, FROM_KEY).map(ReplicaId)
}

pub(crate) fn value<T: FromStr>(metadata: &MetadataMap, key: &str) -> Option<T> {
    metadata.get(key)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::history::{History, Origin};

    fn call(from: &Identity, to: u16, receiver: &Identity) -> Result<(), Mismatch> {
        let mut metadata = MetadataMap::new();
        from.stamp(NodeId(to), &mut metadata);
        receiver.check(&metadata)
    }

    #[test]
    fn a_call_is_accepted_exactly_when_the_directories_are_compatible() {
        let mut upgraded = History::new(Origin::Upgrade);
        upgraded.directories.insert(NodeId(1), DirectoryId(1));
        upgraded.directories.insert(NodeId(2), DirectoryId::ANY);
        let all = [
            Provenance::Unknown,
            Provenance::Pending(DirectoryId(1)),
            Provenance::Pending(DirectoryId(2)),
            Provenance::Known(upgraded),
            Provenance::Known(History::new(Origin::Bootstrap)),
        ];
        for (one, other) in all
            .iter()
            .flat_map(|one| all.iter().map(move |other| (one, other)))
        {
            let first = Identity::new("test", ReplicaId(1), one.clone());
            let second = Identity::new("test", ReplicaId(2), other.clone());
            let compatible = one.is_compatible(NodeId(1), NodeId(2), other);
            let expected = compatible.then_some(()).ok_or(Mismatch::History);
            assert_eq!(call(&first, 2, &second), expected, "{one:?} {other:?}");
            assert_eq!(call(&second, 1, &first), expected, "{one:?} {other:?}");
        }
    }

    #[test]
    fn a_call_for_another_node_or_cluster_name_is_refused() {
        let node = |cluster, id| Identity::new(cluster, ReplicaId(id), Provenance::Unknown);
        assert_eq!(call(&node("a", 1), 3, &node("a", 2)), Err(Mismatch::Node));
        assert_eq!(
            call(&node("a", 1), 2, &node("b", 2)),
            Err(Mismatch::Cluster)
        );
    }

    #[test]
    fn a_call_without_metadata_is_refused() {
        let node = Identity::new("test", ReplicaId(1), Provenance::Pending(DirectoryId(1)));
        assert_eq!(node.check(&MetadataMap::new()), Err(Mismatch::Cluster));
    }
}
