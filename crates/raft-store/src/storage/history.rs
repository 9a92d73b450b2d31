//! Cluster histories, which distinguish two clusters of the same name, and two diverged copies of
//! one cluster.
//!
//! A cluster gets a random id at bootstrap, and a new one when it is restored or recovered. A
//! cluster of an earlier release gets one when its upgrade is finalized. Data directories with the
//! same id can still diverge if a majority was reverted to an older state; [`Lineage`] detects
//! that.

mod lineage;
mod marks;
pub(crate) mod report;
pub(crate) mod stored;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use codec::Utf8;
use prost::Message;

pub use lineage::{EntryId, Lineage};
pub use marks::Marks;
pub use report::{Activity, HistoryReport};

use crate::machine::Machine;
use crate::model::command::{Command, SettingChange};
use crate::model::encoding::BATCH_FORMAT;
use crate::model::ids::NodeId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::storage::entry::EntryError;

/// The setting of shard 0 that holds the history.
const SETTING: &str = "history";

/// The random id of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

impl ClusterId {
    fn to_wire(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn from_wire(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }
}

/// A random number that identifies a data directory until its cluster has an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryId(pub u64);

impl DirectoryId {
    /// Matches every directory: recorded for a member that never reported its own.
    pub const ANY: Self = Self(0);

    pub(crate) fn random() -> Self {
        Self(rand::random::<u64>().max(1))
    }

    pub(crate) fn matches(self, actual: Self) -> bool {
        self == Self::ANY || self == actual
    }
}

/// How a cluster got its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It started from empty directories.
    Bootstrap,
    /// It predates cluster IDs, and its upgrade was finalized.
    Upgrade,
    /// It was created by `holdfast backup restore`.
    Restore,
    /// It was created by `holdfast recover`.
    Recovery,
}

/// The identity of a cluster since its bootstrap, restore or recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The id that every peer call carries.
    pub id: ClusterId,
    /// How the cluster got its id.
    pub origin: Origin,
    /// Creation time, in seconds since the Unix epoch.
    pub created_unix_s: u64,
    /// The id of the cluster that was restored or recovered, if that had one.
    pub parent: Option<ClusterId>,
    /// For an upgrade: the directory of each member at that time. A member that missed the entry
    /// with the id is recognized by it.
    pub directories: BTreeMap<NodeId, DirectoryId>,
    /// The cluster version that the history started with; 0 if a release before version 7 created it.
    pub first_version: u32,
}

impl History {
    /// Creates a history with a new random id, starting now.
    #[must_use]
    pub fn new(origin: Origin) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            id: ClusterId(rand::random()),
            origin,
            created_unix_s: now.map_or(0, |now| now.as_secs()),
            parent: None,
            directories: BTreeMap::new(),
            first_version: BATCH_FORMAT,
        }
    }

    /// Returns the history that shard 0 has committed, if any.
    #[must_use]
    pub fn committed(machine: &Machine) -> Option<Self> {
        let setting = machine.settings().get(&Utf8::try_from(SETTING).ok()?)?;
        Self::from_wire(wire::History::decode(setting.value.clone()).ok()?).ok()
    }

    /// Returns the command that commits this history in shard 0. The command is rejected if another
    /// history is committed after the state of `machine`.
    #[must_use]
    pub fn commit(&self, machine: &Machine) -> Command {
        let changes = Utf8::try_from(SETTING).map(|name| SettingChange {
            replaces: machine
                .settings()
                .get(&name)
                .map_or(0, |known| known.version),
            name,
            value: Some(self.to_wire().encode_to_vec().into()),
        });
        Command::SetSettings(changes.into_iter().collect())
    }

    /// Returns whether a node's directory, which has no cluster ID yet, is part of this history.
    pub(crate) fn includes(&self, node: NodeId, directory: DirectoryId) -> bool {
        let recorded = self.directories.get(&node);
        recorded.is_some_and(|recorded| recorded.matches(directory))
    }

    pub(crate) fn to_wire(&self) -> wire::History {
        let origin = match self.origin {
            Origin::Bootstrap => wire::Origin::Bootstrap,
            Origin::Upgrade => wire::Origin::Upgrade,
            Origin::Restore => wire::Origin::Restore,
            Origin::Recovery => wire::Origin::Recovery,
        };
        let directories = self.directories.iter();
        let directories = directories.map(|(node, directory)| wire::MemberDirectory {
            node: node.0.into(),
            directory: directory.0,
        });
        wire::History {
            id: self.id.to_wire(),
            origin: origin.into(),
            created_unix_s: self.created_unix_s,
            parent: self.parent.map(ClusterId::to_wire).unwrap_or_default(),
            directories: directories.collect(),
            first_version: self.first_version,
        }
    }

    pub(crate) fn from_wire(history: wire::History) -> Result<Self, EntryError> {
        let directories = history.directories.iter().filter_map(|member| {
            let node = NodeId(u16::try_from(member.node).ok()?);
            Some((node, DirectoryId(member.directory)))
        });
        Ok(Self {
            id: ClusterId::from_wire(&history.id).ok_or(EntryError::Missing("history.id"))?,
            origin: match history.origin() {
                wire::Origin::Bootstrap => Origin::Bootstrap,
                wire::Origin::Upgrade => Origin::Upgrade,
                wire::Origin::Restore => Origin::Restore,
                wire::Origin::Recovery => Origin::Recovery,
            },
            created_unix_s: history.created_unix_s,
            parent: ClusterId::from_wire(&history.parent),
            directories: directories.collect(),
            first_version: history.first_version,
        })
    }
}

/// What is known about the history that a data directory belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Provenance {
    /// The node runs a release without cluster IDs.
    #[default]
    Unknown,
    /// Its cluster had no id when the directory was last updated.
    Pending(DirectoryId),
    /// It belongs to this history.
    Known(History),
}

impl Provenance {
    /// Returns the history, if it has an id.
    #[must_use]
    pub fn history(&self) -> Option<&History> {
        match self {
            Self::Known(history) => Some(history),
            Self::Unknown | Self::Pending(_) => None,
        }
    }

    /// Returns whether the directories of `node` and `other_node` can belong to the same history.
    #[must_use]
    pub fn is_compatible(&self, node: NodeId, other_node: NodeId, other: &Self) -> bool {
        match (self, other) {
            (Self::Known(own), Self::Known(other)) => own.id == other.id,
            (Self::Known(own), Self::Pending(directory)) => own.includes(other_node, *directory),
            (Self::Pending(directory), Self::Known(other)) => other.includes(node, *directory),
            (Self::Known(_), Self::Unknown) | (Self::Unknown, Self::Known(_)) => false,
            (Self::Unknown | Self::Pending(_), Self::Unknown | Self::Pending(_)) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::Timestamp;

    use super::*;
    use crate::{Batch, ProposerId, ShardId, encode_command};

    fn upgraded() -> History {
        History {
            directories: BTreeMap::from([
                (NodeId(2), DirectoryId(7)),
                (NodeId(3), DirectoryId::ANY),
            ]),
            ..History::new(Origin::Upgrade)
        }
    }

    #[test]
    fn a_directory_without_an_id_joins_only_the_upgrade_that_recorded_it() {
        let joins = |history: History, node, other: Provenance| {
            let (own, node) = (Provenance::Known(history), NodeId(node));
            let joins = own.is_compatible(NodeId(1), node, &other);
            assert_eq!(joins, other.is_compatible(node, NodeId(1), &own));
            joins
        };
        let pending = |directory| Provenance::Pending(DirectoryId(directory));
        assert!(joins(upgraded(), 2, pending(7)));
        assert!(!joins(upgraded(), 2, pending(8)));
        assert!(joins(upgraded(), 3, pending(8)));
        assert!(!joins(upgraded(), 4, pending(7)));
        assert!(!joins(upgraded(), 3, Provenance::Unknown));
        assert!(!joins(upgraded(), 2, Provenance::Known(upgraded())));
        assert!(!joins(History::new(Origin::Bootstrap), 2, pending(7)));
    }

    #[test]
    fn of_two_concurrent_finalizations_the_first_gives_the_id() {
        let mut machine = Machine::new(ShardId::ZERO);
        let (first, second) = (upgraded(), upgraded());
        let commands = [first.commit(&machine), second.commit(&machine)];
        let batch = Batch {
            proposer: ProposerId::Idempotent,
            sequence: 0,
            leader_time: Timestamp::ZERO,
            commands: commands.iter().map(encode_command).collect(),
        };
        machine.apply(1, &batch);
        assert_eq!(History::committed(&machine), Some(first));
    }
}
