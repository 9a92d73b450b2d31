//! The history in this node's data directory, and its comparison with what peers send.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};

use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::replica::Replica;
use crate::storage::db::{LogDb, StateDb};
use crate::storage::error::StoreError;
use crate::storage::history::report::ShardReport;
use crate::storage::history::stored::{StoredLog, StoredMembers, read_shard};
use crate::storage::history::{EntryId, HistoryReport, Lineage, Provenance};
use crate::storage::type_config::{Entry, LeaderId};
use crate::transport::identify::Introduction;
use crate::transport::identity::Identity;

/// Maximum number of refused leaders that are tracked, over all shards.
const REFUSED_MAX: usize = 1024;
/// How long after its last refused message a leader's node counts as diverged. Leaders send
/// heartbeats far more often.
const REFUSED_TTL: Duration = Duration::from_secs(5);

/// How the data directory of a peer relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// It holds no data.
    Empty,
    /// Nothing indicates another history.
    Same,
    /// It belongs to another cluster of the same name.
    OtherCluster,
    /// The cluster IDs match, but the committed entries of a shard differ, or are too far apart to
    /// be compared.
    Diverged,
}

/// A message was refused because its sender's committed entries differ from this node's.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the sender has a different history of shard {0}")]
pub(crate) struct Diverged(ShardId);

/// The history in this node's data directory.
pub struct LocalHistory {
    identity: Arc<Identity>,
    /// Weak, so that a lingering peer connection does not keep the database open.
    log: Weak<LogDb>,
    databases: [PathBuf; 2],
    /// Per shard, the entries known to be committed at startup. A replica reaches that point only
    /// after a leader has triggered the replay of its log.
    at_start: Vec<StoredLog>,
    /// The members at startup.
    members: StoredMembers,
    replicas: OnceLock<Vec<Weak<Replica>>>,
    /// Leaders that contradicted this node's committed entries, and when they were last refused.
    refused: Mutex<VecDeque<(ShardId, LeaderId, Instant)>>,
}

impl LocalHistory {
    /// Reads the part of each log that the state tables lack. Blocks.
    pub(crate) fn read(
        identity: Arc<Identity>,
        log: &Arc<LogDb>,
        state: &StateDb,
        shards: u16,
    ) -> Result<Self, StoreError> {
        let shards = (0..shards).map(|shard| read_shard(log, state, ShardId(shard)));
        let (at_start, members): (Vec<_>, Vec<_>) = shards.collect::<Result<_, _>>()?;
        Ok(Self {
            identity,
            log: Arc::downgrade(log),
            databases: [log.path().to_owned(), state.path().to_owned()],
            at_start,
            members: members.into_iter().next().unwrap_or_default(),
            replicas: OnceLock::new(),
            refused: Mutex::default(),
        })
    }

    /// Extends the history from now on with the entries that these replicas apply.
    pub(crate) fn follow<'a>(&self, replicas: impl Iterator<Item = &'a Arc<Replica>>) {
        self.replicas
            .get_or_init(|| replicas.map(Arc::downgrade).collect());
    }

    /// Returns the members at startup.
    pub(crate) fn members(&self) -> &StoredMembers {
        &self.members
    }

    /// Returns the cluster version that the log had at startup or, if that is higher, with which its
    /// history began. A replica reports a lower one until it has replayed the log.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        let first = self.provenance().history().map_or(0, |it| it.first_version);
        self.members.version.max(first)
    }

    /// Returns the history that the directory belongs to.
    #[must_use]
    pub fn provenance(&self) -> Provenance {
        self.identity.provenance()
    }

    fn replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.replicas.get()?.get(usize::from(shard.0))?.upgrade()
    }

    /// Reads the lineage of the entries that this node knows to be committed.
    pub(crate) fn with_lineage<R>(&self, shard: ShardId, read: impl FnOnce(&Lineage) -> R) -> R {
        let empty = Lineage::default();
        let at_start = self
            .at_start
            .get(usize::from(shard.0))
            .map_or(&empty, |stored| &stored.lineage);
        let Some(replica) = self.replica(shard) else {
            return read(at_start);
        };
        let applied = replica.lineage();
        let end = |lineage: &Lineage| lineage.last().map(|last| last.index);
        read(if end(&applied) >= end(at_start) {
            &applied
        } else {
            at_start
        })
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..).map(ShardId).take(self.at_start.len())
    }

    /// Returns the last committed entry of each shard that has one.
    #[must_use]
    pub fn committed(&self) -> Vec<(ShardId, EntryId)> {
        let last = |shard| Some((shard, self.with_lineage(shard, Lineage::last)?));
        self.shards().filter_map(last).collect()
    }

    /// Returns the index of each shard's last committed entry, or 0 if it has none.
    pub(crate) fn committed_indexes(&self) -> Vec<u64> {
        let last = |shard| self.with_lineage(shard, Lineage::last);
        self.shards()
            .map(|shard| last(shard).map_or(0, |last| last.index))
            .collect()
    }

    /// Returns, per shard, the index of the last entry that was in the log at startup or is
    /// committed.
    #[must_use]
    pub fn last_indexes(&self) -> Vec<u64> {
        let ends = self.at_start.iter().zip(self.committed_indexes());
        ends.map(|(stored, committed)| stored.last_index.max(committed))
            .collect()
    }

    /// Returns whether an entry that a peer has committed contradicts what this node has committed.
    #[must_use]
    pub fn contradicts(&self, shard: ShardId, id: EntryId) -> bool {
        self.with_lineage(shard, |lineage| lineage.contradicts(id))
    }

    /// Completes a report about this directory for a peer that has committed up to these indexes.
    /// Reads one entry per shard from disk.
    #[must_use]
    pub fn report(&self, report: HistoryReport, committed: &[u64]) -> HistoryReport {
        let shards = self.shards().map(|shard| {
            let lineage = self.with_lineage(shard, Lineage::clone);
            let both = lineage.last().zip(committed.get(usize::from(shard.0)));
            let sample = both.and_then(|(own, other)| self.sample(shard, own.index.min(*other)));
            ShardReport { lineage, sample }
        });
        let shards = shards.collect();
        let mut report = HistoryReport { shards, ..report };
        report.provenance = self.provenance();
        report.entries = self.last_indexes().into_iter().fold(0, u64::saturating_add);
        report.bytes = self
            .databases
            .iter()
            .map(|path| directory_bytes(path))
            .sum();
        report
    }

    /// Returns the id and hash of a committed entry, if it is in the log and contains commands.
    fn sample(&self, shard: ShardId, index: u64) -> Option<(EntryId, u64)> {
        let entry = self.log.upgrade()?.entry(shard, index).ok()??;
        let id = EntryId::from(entry.log_id);
        // An uncommitted entry stays on disk until the write that replaces it is done.
        let is_committed = self.with_lineage(shard, |own| own.admits(id));
        match entry.payload {
            EntryPayload::Normal(proposal) if is_committed => Some((id, proposal.hash())),
            EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => None,
        }
    }

    /// Compares the directory of a peer with this one, whose voters are `voters`. Reads one entry
    /// per shard from disk.
    #[must_use]
    pub fn relation(&self, voters: &BTreeSet<NodeId>, peer: &Introduction) -> Relation {
        let (own, other) = (self.provenance(), &peer.history);
        if !peer.has_data() {
            return Relation::Empty;
        }
        if !own.is_compatible(self.identity.node(), peer.node, &other.provenance) {
            return Relation::OtherCluster;
        }
        // Nothing else distinguishes standalone nodes of earlier releases.
        let is_alone = |voters: &BTreeSet<NodeId>, node| voters.iter().eq([&node]);
        if is_alone(voters, self.identity.node())
            && is_alone(&other.voters, peer.node)
            && own.history().is_none()
        {
            return Relation::OtherCluster;
        }
        let differs = |(shard, other): (ShardId, &ShardReport)| {
            let has_other_content = other.sample.is_some_and(|(id, hash)| {
                self.sample(shard, id.index)
                    .is_some_and(|own| own != (id, hash))
            });
            let other = &other.lineage;
            has_other_content
                || self.with_lineage(shard, |own| {
                    own.diverges_from(other) || own.has_outlived(other) || other.has_outlived(own)
                })
        };
        if self.refuses(peer.node) || self.shards().zip(&other.shards).any(differs) {
            return Relation::Diverged;
        }
        Relation::Same
    }

    /// Returns whether this node has recently refused entries from `node`.
    #[must_use]
    pub fn refuses(&self, node: NodeId) -> bool {
        let refused = self.refused();
        let mut leaders = refused.iter().filter(|(.., at)| at.elapsed() < REFUSED_TTL);
        leaders.any(|(_, leader, _)| ReplicaId(leader.node_id).node() == node)
    }

    /// Checks a leader's message before openraft sees it. `committed` is what the leader has
    /// committed; `previous` and `entries` are part of its log. After one contradiction, every
    /// message of that leader is refused, because its probes would truncate this node's log.
    pub(crate) fn check_leader(
        &self,
        shard: ShardId,
        leader: LeaderId,
        committed: &Lineage,
        previous: Option<EntryId>,
        entries: &[Entry],
    ) -> Result<(), Diverged> {
        // A deposed leader may have entries that were never committed; openraft rejects it.
        let vote = self.replica(shard).and_then(|replica| replica.log().vote());
        let is_current = vote.is_none_or(|vote| leader >= vote.leader_id);
        let (contradicts, own) = self.with_lineage(shard, |own| {
            let ids = entries.iter().map(|entry| entry.log_id.into());
            let mut ids = previous.into_iter().chain(ids);
            let in_log = (is_current && ids.any(|id| own.contradicts(id)))
                || entries.iter().any(|entry| own.is_altered(entry));
            let in_state = own.diverges_from(committed) || committed.has_outlived(own);
            (in_log || in_state, own.last())
        });
        let mut refused = self.refused();
        let known = refused
            .iter_mut()
            .find(|known| (known.0, known.1) == (shard, leader));
        if let Some((.., at)) = known {
            *at = Instant::now();
            return Err(Diverged(shard));
        }
        if !contradicts {
            return Ok(());
        }
        tracing::error!(
            shard = shard.0,
            peer = %ReplicaId(leader.node_id).node(),
            term = leader.term,
            committed = own.map(tracing::field::display),
            "refusing a leader whose log contradicts entries that this node has committed"
        );
        if refused.len() >= REFUSED_MAX {
            refused.pop_front();
        }
        refused.push_back((shard, leader, Instant::now()));
        Err(Diverged(shard))
    }

    fn refused(&self) -> MutexGuard<'_, VecDeque<(ShardId, LeaderId, Instant)>> {
        self.refused.lock()
    }
}

/// Returns the size of a directory, for display only: a file deleted meanwhile counts as empty.
fn directory_bytes(path: &Path) -> u64 {
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    files
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len())
        .sum()
}
