//! Reads the history and members from a data directory before any entry is applied.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;

use super::Lineage;
use crate::model::batch::ProposerId;
use crate::model::command::Command;
use crate::model::encoding::{decode_command, decode_record, encode_key};
use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::model::member_table::Member;
use crate::model::state::{StateKey, StateRecord};
use crate::storage::db::{LogDb, StateDb};
use crate::storage::entry::Proposal;
use crate::storage::error::StoreError;
use crate::storage::type_config::Membership;

/// Bytes of entries per read.
const READ_BYTES: usize = 16 << 20;

/// The members of a shard, as of the end of its log.
#[derive(Debug, Default)]
pub(crate) struct StoredMembers {
    membership: Membership,
    /// The table of members, or the last proposal for one. Only shard 0 has one.
    table: BTreeMap<NodeId, Member>,
    /// The cluster version, or the last proposal for one; 0 if it was never raised.
    pub(crate) version: u32,
}

impl StoredMembers {
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let voters = self.membership.voter_ids();
        voters.map(|id| ReplicaId(id).node()).collect()
    }

    /// Returns the address of each member. Raft's membership only has the address with which it
    /// joined.
    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        let joined = self
            .membership
            .nodes()
            .map(|(id, address)| (ReplicaId(*id).node(), address.0.clone()));
        joined
            .chain(
                self.table
                    .iter()
                    .map(|(node, member)| (*node, member.address.clone())),
            )
            .collect()
    }

    fn follow(&mut self, proposal: &Proposal) {
        let batches = proposal
            .batches()
            .filter(|batch| batch.proposer == ProposerId::Idempotent);
        for command in batches.flat_map(|batch| &batch.commands) {
            match decode_command(command.clone()) {
                Ok(Command::SetMembers(set)) => self.table = set.members,
                Ok(Command::Recover(recover)) => self.table = recover.members,
                Ok(Command::RaiseVersion { version }) => self.version = self.version.max(version),
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// The entries of one shard that the directory holds.
#[derive(Debug, Default)]
pub(crate) struct StoredLog {
    /// The entries that are known to be committed.
    pub(crate) lineage: Lineage,
    /// The index of its last entry. Earlier releases do not record how much of that is committed.
    pub(crate) last_index: u64,
}

/// Reads the lineage and members of a shard, including entries not yet in the state tables. Blocks.
pub(crate) fn read_shard(
    log: &LogDb,
    state: &StateDb,
    shard: ShardId,
) -> Result<(StoredLog, StoredMembers), StoreError> {
    let (mut lineage, mut members) = (Lineage::default(), StoredMembers::default());
    // State tables that have outlived their log are discarded before the node participates.
    if log.vote(shard)?.is_none() {
        return Ok((StoredLog::default(), members));
    }
    let mut next = 0_u64;
    if let Some(saved) = state.applied(shard)? {
        let row = state.get(shard, saved.slot, &encode_key(&StateKey::Members))?;
        // A corrupt row is reported when the state is loaded.
        if let Some(Ok(StateRecord::Members(table))) =
            row.map(|row| decode_record(&StateKey::Members, row.into()))
        {
            members.table.clone_from(&table.members);
        }
        let key = StateKey::ClusterVersion;
        let row = state.get(shard, saved.slot, &encode_key(&key))?;
        if let Some(Ok(StateRecord::ClusterVersion(version))) =
            row.map(|row| decode_record(&key, row.into()))
        {
            members.version = version;
        }
        members.membership = saved.membership.membership().clone();
        (lineage, next) = (saved.lineage(), saved.applied.index.saturating_add(1));
    }
    let committed = log.committed(shard)?;
    loop {
        let entries = log.entries(shard, next, u64::MAX, READ_BYTES)?;
        if entries.is_empty() {
            let last_index = next.saturating_sub(1);
            return Ok((
                StoredLog {
                    lineage,
                    last_index,
                },
                members,
            ));
        }
        for entry in entries {
            next = entry.log_id.index.saturating_add(1);
            if Some(entry.log_id.index) <= committed {
                lineage.push(&entry);
            }
            match entry.payload {
                EntryPayload::Membership(membership) => members.membership = membership,
                EntryPayload::Normal(proposal) => members.follow(&proposal),
                EntryPayload::Blank => {}
            }
        }
    }
}
