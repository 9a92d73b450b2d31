//! The record that identifies a log: its cluster, node, replica ID and history.

use prost::Message;

use super::{LogBatch, LogDb, log_key};
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::proto::holdfast::raft::v1 as wire;
use crate::storage::db::Owner;
use crate::storage::entry::{EntryError, FORMAT, check_format};
use crate::storage::error::StoreError;
use crate::storage::history::{DirectoryId, History, Provenance};

const NODE_SPACE: u16 = u16::MAX;
const IDENTITY: u8 = 0;
/// Identity format of a log that is not its node's first. The first release rejects it, because it
/// would participate under the id of the first log.
const FORMAT_OF_LATER_LOG: u32 = 2;
/// Identity format with a cluster ID. Releases that would not check the id reject it.
const FORMAT_WITH_HISTORY: u32 = 3;

impl LogDb {
    fn identity(&self) -> Result<Option<wire::Identity>, StoreError> {
        let node_space = ShardId(NODE_SPACE);
        let Some(bytes) = self.get(node_space, IDENTITY)? else {
            return Ok(None);
        };
        let identity = wire::Identity::decode(bytes.as_ref()).map_err(EntryError::from);
        let record_error = |source| self.record_error("identity", node_space, source);
        let identity = identity.map_err(record_error)?;
        if ![FORMAT_OF_LATER_LOG, FORMAT_WITH_HISTORY].contains(&identity.format) {
            check_format(identity.format).map_err(record_error)?;
        }
        Ok(Some(identity))
    }

    /// Records the owner of a new log. Otherwise writes the record again as it is, so that the new
    /// write-ahead file has a sequence number, which exposes a manifest that later loses its end.
    pub(super) fn write_owner(&self, owner: &Owner) -> Result<(), StoreError> {
        let node_space = ShardId(NODE_SPACE);
        let Some(record) = self.get(node_space, IDENTITY)? else {
            return self.write_identity(wire::Identity {
                cluster: owner.cluster.clone(),
                node: u64::from(owner.node.0),
                shards: u32::from(owner.shards),
                ..wire::Identity::default()
            });
        };
        let mut batch = LogBatch::default();
        batch.0.put(log_key(node_space, IDENTITY, 0), record);
        self.write_at_start(batch)
    }

    /// Rejects a log that records another owner.
    pub(super) fn check_owner(&self, owner: &Owner) -> Result<(), StoreError> {
        let Some(identity) = self.identity()? else {
            return Ok(());
        };
        if identity.cluster != owner.cluster || identity.node != u64::from(owner.node.0) {
            return Err(StoreError::Foreign {
                path: self.path.clone(),
                found: format!("node {} of cluster {:?}", identity.node, identity.cluster),
                expected: format!("node {} of cluster {:?}", owner.node, owner.cluster),
            });
        }
        if identity.shards != u32::from(owner.shards) {
            let path = self.path.clone();
            return Err(StoreError::ShardCount {
                path,
                configured: owner.shards,
                stored: identity.shards,
            });
        }
        Ok(())
    }

    /// Returns whether the node may participate with this log; see [`Self::admit`].
    pub(crate) fn is_admitted(&self) -> Result<bool, StoreError> {
        Ok(self.identity()?.is_some_and(|identity| identity.admitted))
    }

    /// Records that from now on the log contains everything that the node acknowledges. Call this
    /// before the first vote and before any other write. Blocks for one fsync.
    pub(crate) fn admit(&self) -> Result<(), StoreError> {
        match self.identity()? {
            Some(identity) if !identity.admitted => self.write_identity(wire::Identity {
                admitted: true,
                ..identity
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the replica ID of this log and, unless it is the node's first, the id that it
    /// replaces.
    pub(crate) fn replica(&self) -> Result<(ReplicaId, Option<ReplicaId>), StoreError> {
        let identity = self.identity()?.unwrap_or_default();
        if identity.replica != 0 {
            let instead_of = ReplicaId(identity.instead_of);
            return Ok((ReplicaId(identity.replica), Some(instead_of)));
        }
        let node = u16::try_from(identity.node).unwrap_or(0);
        Ok((ReplicaId::first(NodeId(node)), None))
    }

    /// Gives this empty log a new replica ID, so that it can replace an earlier log of its node.
    /// Call this under the same conditions as [`Self::admit`].
    pub(crate) fn begin_again(
        &self,
        replica: ReplicaId,
        instead_of: ReplicaId,
    ) -> Result<(), StoreError> {
        let mut batch = LogBatch::default();
        self.put_replica(&mut batch, replica, instead_of, None)?;
        self.write_at_start(batch)
    }

    /// Adds to a batch a new replica ID for this log, and optionally a new history.
    pub(crate) fn put_replica(
        &self,
        batch: &mut LogBatch,
        replica: ReplicaId,
        instead_of: ReplicaId,
        history: Option<&History>,
    ) -> Result<(), StoreError> {
        let identity = wire::Identity {
            admitted: true,
            replica: replica.0,
            instead_of: instead_of.0,
            ..self.identity()?.unwrap_or_default()
        };
        batch.put_identity(match history {
            Some(history) => wire::Identity {
                history: Some(history.to_wire()),
                ..identity
            },
            None => identity,
        });
        Ok(())
    }

    /// Returns the history that the log belongs to; `Unknown` if only earlier releases have used
    /// it.
    pub(crate) fn provenance(&self) -> Result<Provenance, StoreError> {
        let identity = self.identity()?.unwrap_or_default();
        let invalid = |source| self.record_error("identity", ShardId(NODE_SPACE), source);
        Ok(match (identity.history, identity.directory) {
            (Some(history), _) => Provenance::Known(History::from_wire(history).map_err(invalid)?),
            (None, 0) => Provenance::Unknown,
            (None, directory) => Provenance::Pending(DirectoryId(directory)),
        })
    }

    /// Records the history that the log belongs to. Blocks for one fsync if that changes it.
    pub(crate) fn set_provenance(&self, provenance: &Provenance) -> Result<(), StoreError> {
        if self.provenance()? == *provenance {
            return Ok(());
        }
        self.write_identity(wire::Identity {
            history: provenance.history().map(History::to_wire),
            directory: match provenance {
                Provenance::Pending(directory) => directory.0,
                Provenance::Unknown | Provenance::Known(_) => 0,
            },
            ..self.identity()?.unwrap_or_default()
        })
    }

    fn write_identity(&self, identity: wire::Identity) -> Result<(), StoreError> {
        let mut batch = LogBatch::default();
        batch.put_identity(identity);
        self.write_at_start(batch)
    }
}

impl LogBatch {
    /// Uses the oldest format that can hold the identity, so that a rollback stays possible.
    fn put_identity(&mut self, mut identity: wire::Identity) {
        identity.format = match (&identity.history, identity.replica) {
            (Some(_), _) => FORMAT_WITH_HISTORY,
            (None, 0) => FORMAT,
            (None, _) => FORMAT_OF_LATER_LOG,
        };
        let key = log_key(ShardId(NODE_SPACE), IDENTITY, 0);
        self.0.put(key, identity.encode_to_vec());
    }
}
