//! What a node reports about its data directory, so that another node can compare it with its own.

use std::collections::BTreeSet;

use super::{DirectoryId, EntryId, History, Lineage, Marks, Provenance};
use crate::model::ids::NodeId;
use crate::proto::holdfast::membership::v1 as wire;
use crate::proto::holdfast::membership::v1::history_report::Provenance as WireProvenance;

/// Whether a node is running Raft on its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Activity {
    /// It is not running Raft yet.
    #[default]
    Starting,
    /// It runs Raft, without a quorum.
    Running,
    /// It runs Raft, and its cluster has a quorum.
    Serving,
    /// It does not participate, because it has seen another history serve clients.
    Deferring,
}

/// A summary of the contents of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryReport {
    /// The history that it belongs to.
    pub provenance: Provenance,
    /// The nodes that vote in shard 0.
    pub voters: BTreeSet<NodeId>,
    /// Whether its node is running Raft.
    pub activity: Activity,
    /// Size of its databases; 0 if not reported.
    pub bytes: u64,
    /// Log entries of all shards, compacted ones included; 0 if not reported.
    pub entries: u64,
    pub(crate) shards: Vec<ShardReport>,
}

/// The committed entries of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardReport {
    pub(crate) lineage: Lineage,
    /// The last entry that both nodes know to be committed, with a hash of its content. Unrelated
    /// clusters use the same terms and leaders, so ids alone do not distinguish them.
    pub(crate) sample: Option<(EntryId, u64)>,
}

impl HistoryReport {
    /// Creates a report without the contents of the shards.
    #[must_use]
    pub fn new(provenance: Provenance, voters: BTreeSet<NodeId>, activity: Activity) -> Self {
        Self {
            provenance,
            voters,
            activity,
            ..Self::default()
        }
    }

    pub(crate) fn to_wire(&self) -> wire::HistoryReport {
        let shards = self.shards.iter().map(|shard| wire::ShardReport {
            leaders: shard
                .lineage
                .leaders()
                .iter()
                .map(|id| (*id).into())
                .collect(),
            marks: shard.lineage.marks().to_wire(),
            committed: shard.lineage.last().map(Into::into),
            sample: shard.sample.map(|(id, _)| id.into()),
            sample_hash: shard.sample.map_or(0, |(_, hash)| hash),
        });
        let activity = match self.activity {
            Activity::Starting => wire::Activity::Starting,
            Activity::Running => wire::Activity::Running,
            Activity::Serving => wire::Activity::Serving,
            Activity::Deferring => wire::Activity::Deferring,
        };
        wire::HistoryReport {
            provenance: match &self.provenance {
                Provenance::Unknown => None,
                Provenance::Pending(directory) => Some(WireProvenance::Pending(directory.0)),
                Provenance::Known(history) => Some(WireProvenance::Known(history.to_wire())),
            },
            voters: self.voters.iter().map(|node| node.0.into()).collect(),
            activity: activity.into(),
            bytes: self.bytes,
            entries: self.entries,
            shards: shards.collect(),
        }
    }

    pub(crate) fn from_wire(report: wire::HistoryReport) -> Self {
        let activity = match report.activity() {
            wire::Activity::Starting => Activity::Starting,
            wire::Activity::Running => Activity::Running,
            wire::Activity::Serving => Activity::Serving,
            wire::Activity::Deferring => Activity::Deferring,
        };
        let provenance = match report.provenance {
            None => Provenance::Unknown,
            Some(WireProvenance::Pending(directory)) => Provenance::Pending(DirectoryId(directory)),
            Some(WireProvenance::Known(history)) => {
                History::from_wire(history).map_or(Provenance::Unknown, Provenance::Known)
            }
        };
        let voters = report.voters.into_iter();
        let voters = voters.filter_map(|node| u16::try_from(node).ok().map(NodeId));
        let shards = report.shards.into_iter().map(|shard| {
            let leaders = shard.leaders.into_iter().map(Into::into).collect();
            let lineage = shard
                .committed
                .map(|last| Lineage::new(leaders, Marks::from_wire(&shard.marks), last.into()));
            ShardReport {
                lineage: lineage.unwrap_or_default(),
                sample: shard.sample.map(|id| (id.into(), shard.sample_hash)),
            }
        });
        Self {
            bytes: report.bytes,
            entries: report.entries,
            shards: shards.collect(),
            ..Self::new(provenance, voters.collect(), activity)
        }
    }
}
