//! Type declarations for openraft.

use std::fmt;
use std::sync::Arc;

use openraft::type_config::alias;

use crate::model::command::Responses;
use crate::storage::entry::Proposal;

openraft::declare_raft_types!(
    /// The types of every shard's Raft group.
    pub TypeConfig:
        D = Proposal,
        R = Arc<[Responses]>,
        NodeId = u64,
        Node = PeerAddress,
);

/// The `host:port` of a member's Raft service. The host may be a DNS name, which is resolved for
/// each connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerAddress(pub String);

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Term, leader and index of an entry.
pub type LogId = alias::LogIdOf<TypeConfig>;
/// A leader: term and node.
pub type LeaderId = alias::LeaderIdOf<TypeConfig>;
/// A vote, granted or requested.
pub type Vote = alias::VoteOf<TypeConfig>;
/// An entry of a shard's Raft log.
pub type Entry = alias::EntryOf<TypeConfig>;
/// The payload of a log entry.
pub type Payload = alias::PayloadOf<TypeConfig>;
/// Voters and members, as an entry sets them.
pub type Membership = openraft::Membership<u64, PeerAddress>;
/// The membership with the entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
