//! Replicated shards: a pure machine per shard, and around it Raft on RocksDB.
//!
//! - **Shards.** All replicated state is cut into shards, one Raft group each. A session lives in
//!   shard `hash(client_id) % shards`; shard 0 also holds the incarnations of nodes.
//! - **What is durable when.** A command takes effect when its entry is committed, that is when a
//!   quorum of replicas has fsynced it in their logs. All shards of a node share one log writer and
//!   so one fsync. State tables are derived from the log, are written without waiting for the disk
//!   together with the index they stand for, and are caught up from the log after a crash.
//! - **Exactly once.** Commands come in numbered batches ([`Proposer`]); a repeated batch takes no
//!   effect and gets the same answers.
//! - **Effects.** Every replica computes them; the caller's `on_applied` carries out those that
//!   concern its node.
//!
//! Disk layout: `data_dir/log` (Raft logs, votes; WAL, fsynced) and `data_dir/state` (state tables;
//! no WAL); `db` describes the keys byte by byte. `data_dir/clocks`: shard time across a restart.
//! `data_dir/peer-addresses.json`: where the peers were last reached.
//!
//! Invariants:
//! - **The modules without the feature `raft` are pure**: no clock, no I/O, no hash iteration
//!   (checked by `tests/tidy`). `cargo test -p raft-store --no-default-features` builds and tests
//!   them alone, without RocksDB, openraft and tonic.
//! - Openraft is instantiated here only, behind handles that are not generic.

#![cfg_attr(
    not(feature = "raft"),
    allow(dead_code, reason = "the other half of the crate uses it")
)]

pub mod machine;
#[cfg(feature = "raft")]
mod maintenance;
pub mod model;
pub mod propose;
#[cfg(feature = "raft")]
pub mod raft;
#[cfg(feature = "raft")]
pub mod replica;
#[cfg(feature = "raft")]
pub mod storage;
#[cfg(test)]
#[cfg(feature = "raft")]
mod tests;
#[cfg(feature = "raft")]
pub mod transport;

/// Generated from `proto/`: what nodes say to each other.
#[cfg(feature = "raft")]
pub mod proto {
    #![allow(
        missing_docs,
        unreachable_pub,
        unused_qualifications,
        unused_lifetimes,
        clippy::all,
        clippy::missing_errors_doc,
        clippy::or_fun_call,
        clippy::use_self,
        clippy::str_to_string,
        clippy::allow_attributes_without_reason,
        clippy::too_many_lines,
        reason = "generated"
    )]
    include!(concat!(env!("OUT_DIR"), "/proto.rs"));
}

pub use machine::{
    Applied, BodyLookup, DueSession, DueWill, FormerWill, LaterReplica, Machine, OutboxMarks,
    RetainedPage, SessionTally, SessionView, StateError, StoredSession, SubscriberView,
};
pub use model::batch::{Batch, ProposerId};
pub use model::command::{
    Acknowledgement, Answers, CloseReason, Command, Connect, Effect, Ending, Lane, OutboxItem,
    OutboxTarget, Recover, Refusal, Response, RetainedCopy, RetainedLimits, RetainedRest,
    RouteTarget, SetMembers, SettingChange, WaitingItem,
};
pub use model::encoding::{BATCH_FORMAT, decode_message, encode_command, encode_message};
pub use model::ids::{ConnectionId, Epoch, Holder, Incarnation, NodeId, ReplicaId, ShardId};
pub use model::member_table::{Member, MemberTable};
pub use model::membership::{Members, Progress};
pub use model::settings::{Setting, Settings};
pub use model::state::{StateKey, StateRecord};
pub use propose::proposer_core::ProposerCore;

#[cfg(feature = "raft")]
pub use maintenance::backup::{
    BackupError, Contents, Manifest, read_backup_manifest, verify_backup,
};
#[cfg(feature = "raft")]
pub use maintenance::restore::{Recovered, recover, restore};
#[cfg(feature = "raft")]
pub use maintenance::verify::{VerifiedShard, verify};
#[cfg(feature = "raft")]
pub use propose::forward::{Forwarder, ProposalService};
#[cfg(feature = "raft")]
pub use propose::proposer::{Proposer, Waiter};
#[cfg(feature = "raft")]
pub use raft::leadership::{ShardStatus, TransferError, preferred_leader};
#[cfg(feature = "raft")]
pub use raft::service::{RaftService, server_builder};
#[cfg(feature = "raft")]
pub use raft::shard::Shard;
#[cfg(feature = "raft")]
pub use raft::shards::{Shards, StorageHealth, Store, StoreConfig};
#[cfg(feature = "raft")]
pub use raft::timeouts::{TimeoutError, Timeouts};
#[cfg(feature = "raft")]
pub use replica::{OnApplied, TableHash};
#[cfg(feature = "raft")]
pub use storage::error::{StoreError, WriteError};
#[cfg(feature = "raft")]
pub use transport::dialer::{Dialer, PeerChannel, Stamp};
#[cfg(feature = "raft")]
pub use transport::identify::{IdentifyService, Inquiry, Introduction, NoAnswer};
#[cfg(feature = "raft")]
pub use transport::identity::caller;
#[cfg(feature = "raft")]
pub use transport::per_peer::PerPeer;
#[cfg(feature = "raft")]
pub use transport::security::{PeerSecret, PeerSecurity, PeerTls, incoming, refuse_peer};
