//! Encoding of cluster members and their replica IDs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::field::{node_from_proto, shard_from_proto};
use super::{EncodingError, proto};
use crate::model::command::{Command, OutboxProgress, Recover, SetMembers};
use crate::model::ids::{NodeId, ReplicaId};
use crate::model::member_table::{Member, MemberTable};
use crate::model::state::StateRecord;

pub(super) fn admit_to_proto(
    instead_of: ReplicaId,
    replica: ReplicaId,
    unix_s: u64,
) -> proto::Admit {
    proto::Admit {
        instead_of: instead_of.0,
        replica: replica.0,
        unix_s,
    }
}

pub(super) fn admit_from_proto(admit: proto::Admit) -> Result<Command, EncodingError> {
    Ok(Command::Admit {
        instead_of: replica_id("Admit.instead_of", admit.instead_of)?,
        replica: replica_id("Admit.replica", admit.replica)?,
        unix_s: admit.unix_s,
    })
}

pub(super) fn replica_from_proto(row: proto::ReplicaRecord) -> Result<StateRecord, EncodingError> {
    Ok(StateRecord::Replica {
        replica: replica_id("ReplicaRecord.replica", row.replica)?,
        unix_s: row.unix_s,
    })
}

/// Validates a replica ID: its lowest 16 bits are a node ID and must not be 0.
fn replica_id(field: &'static str, value: u64) -> Result<ReplicaId, EncodingError> {
    let replica = ReplicaId(value);
    if replica.node().0 == 0 {
        return Err(EncodingError::NumberInvalid { field, value });
    }
    Ok(replica)
}

pub(super) fn set_members_to_proto(set: &SetMembers) -> proto::SetMembers {
    proto::SetMembers {
        after: set.after,
        members: rows_to_proto(&set.members),
        unix_s: set.unix_s,
    }
}

pub(super) fn set_members_from_proto(set: proto::SetMembers) -> Result<Command, EncodingError> {
    Ok(Command::SetMembers(SetMembers {
        after: set.after,
        members: rows_from_proto(set.members)?,
        unix_s: set.unix_s,
    }))
}

pub(super) fn members_to_proto(table: &MemberTable) -> proto::MembersRecord {
    proto::MembersRecord {
        change: table.change,
        members: rows_to_proto(&table.members),
    }
}

pub(super) fn members_from_proto(row: proto::MembersRecord) -> Result<StateRecord, EncodingError> {
    Ok(StateRecord::Members(Arc::new(MemberTable {
        change: row.change,
        members: rows_from_proto(row.members)?,
    })))
}

fn rows_to_proto(members: &BTreeMap<NodeId, Member>) -> Vec<proto::Member> {
    let rows = members.iter().map(|(node, member)| proto::Member {
        node: u32::from(node.0),
        address: member.address.clone(),
        counts: member.counts,
        leaves: member.leaves,
    });
    rows.collect()
}

fn rows_from_proto(rows: Vec<proto::Member>) -> Result<BTreeMap<NodeId, Member>, EncodingError> {
    let rows = rows.into_iter().map(|row| {
        let node = node_from_proto("Member.node", row.node)?;
        let member = Member {
            address: row.address,
            counts: row.counts,
            leaves: row.leaves,
        };
        Ok((node, member))
    });
    rows.collect()
}

pub(super) fn recover_to_proto(recover: &Recover) -> proto::Recover {
    let lanes = recover.lanes.iter().map(|(shard, lane)| proto::Lane {
        shard: u32::from(shard.0),
        taken: lane.taken,
        refused: lane.refused.clone(),
        settled: lane.settled,
    });
    proto::Recover {
        lanes: lanes.collect(),
        members: rows_to_proto(&recover.members),
        unix_s: recover.unix_s,
    }
}

pub(super) fn recover_from_proto(recover: proto::Recover) -> Result<Command, EncodingError> {
    let lanes = recover.lanes.into_iter().map(|row| {
        let lane = OutboxProgress {
            taken: row.taken,
            refused: row.refused,
            settled: row.settled,
        };
        Ok((shard_from_proto("Recover.lanes", row.shard)?, lane))
    });
    Ok(Command::Recover(Recover {
        lanes: lanes.collect::<Result<_, _>>()?,
        members: rows_from_proto(recover.members)?,
        unix_s: recover.unix_s,
    }))
}
