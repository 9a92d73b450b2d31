//! The connections of this node to its peers, shared by all shards.
//!
//! Three per peer: one for log entries, one for snapshots, one for heartbeats, votes and
//! hand-overs, so that bulk never delays an election, and a snapshot no entries. Each connects when
//! first used and again when broken, to where the peer is by then.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::errors::{RPCError, Unreachable};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tonic::{Code, Request, Status};

use crate::model::ids::{ReplicaId, ShardId};
use crate::proto::holdfast::raft::v1::raft_client::RaftClient;
use crate::storage::entry::EntryError;
use crate::storage::type_config::{PeerAddress, TypeConfig};
use crate::transport::dialer::{Dialer, PeerChannel};

/// Unread bytes that a sender may have under way, per stream and per connection.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// One message: a megabyte of entries and one entry, which may hold the largest packet of MQTT. An
/// entry that the leader logged but could not send would stop its shard for good.
pub(crate) const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// Metadata of each Raft call: the log that it is meant for.
pub(crate) const TO_KEY: &str = "holdfast-to";

/// A failure that openraft answers with a retry.
pub(crate) type RpcError = RPCError<TypeConfig>;

/// The connections of this node to all its peers.
pub(crate) struct Connections {
    dialer: Dialer,
    peers: Mutex<BTreeMap<u64, Arc<Peer>>>,
}

pub(crate) struct Peer {
    node: u64,
    pub(crate) clients: Clients,
    /// A refusal was logged; reset by a success.
    refused: AtomicBool,
    /// It answered that it takes no part in Raft; reset by a success.
    is_out: AtomicBool,
    /// How far it said to have applied each shard.
    applied: Mutex<BTreeMap<ShardId, u64>>,
    /// The way of each shard's entries to it.
    lanes: Mutex<BTreeMap<ShardId, Arc<Lane>>>,
}

/// The way of one shard's entries to one peer.
pub(crate) struct Lane {
    /// Ends the stream to a follower that lags so far behind that it needs a snapshot.
    pub(crate) interrupt: Notify,
    /// One place: the next stream waits until the transport is done with the one before. A peer
    /// that takes nothing would otherwise be sent as much again with each new stream.
    pub(crate) free: Arc<Semaphore>,
}

impl Default for Lane {
    fn default() -> Self {
        Self {
            interrupt: Notify::new(),
            free: Arc::new(Semaphore::new(1)),
        }
    }
}

pub(crate) struct Clients {
    pub(crate) bulk: RaftClient<PeerChannel>,
    pub(crate) snapshots: RaftClient<PeerChannel>,
    pub(crate) control: RaftClient<PeerChannel>,
}

impl Connections {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            peers: Mutex::default(),
        }
    }

    fn known(&self, node: u64) -> Option<Arc<Peer>> {
        let peers = self.peers.lock();
        peers.get(&node).cloned()
    }

    /// How far a peer has applied a shard, by its last answer to a heartbeat from here. `None` also
    /// of one that is about to stop.
    pub(crate) fn applied(&self, node: u64, shard: ShardId) -> Option<u64> {
        self.known(node)?.applied(shard)
    }

    /// Breaks the streams of a shard's entries to a peer: openraft then decides anew what to send.
    pub(crate) fn interrupt(&self, node: u64, shard: ShardId) {
        if let Some(peer) = self.known(node) {
            peer.lane(shard).interrupt.notify_waiters();
        }
    }

    /// `logged`: its address as the membership has it, for a member that is not configured.
    pub(crate) fn peer(&self, node: u64, logged: &PeerAddress) -> Arc<Peer> {
        self.dialer.add(ReplicaId(node).node(), &logged.0);
        let mut peers = self.peers.lock();
        Arc::clone(
            peers
                .entry(node)
                .or_insert_with(|| Arc::new(self.new_peer(node))),
        )
    }

    fn new_peer(&self, node: u64) -> Peer {
        let client = || {
            RaftClient::new(self.dialer.channel(ReplicaId(node).node()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX)
        };
        Peer {
            node,
            clients: Clients {
                bulk: client(),
                snapshots: client(),
                control: client(),
            },
            refused: AtomicBool::new(false),
            is_out: AtomicBool::new(false),
            applied: Mutex::default(),
            lanes: Mutex::default(),
        }
    }
}

impl Peer {
    fn applied(&self, shard: ShardId) -> Option<u64> {
        self.applied.lock().get(&shard).copied()
    }

    /// `None`: it is not to lead.
    pub(crate) fn note_applied(&self, shard: ShardId, index: Option<u64>) {
        let mut applied = self.applied.lock();
        match index {
            Some(index) => applied.insert(shard, index),
            None => applied.remove(&shard),
        };
    }

    /// The way of this shard's entries to it.
    pub(crate) fn lane(&self, shard: ShardId) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        Arc::clone(lanes.entry(shard).or_default())
    }

    /// Notes that the peer answered and takes part in Raft.
    pub(crate) fn answered(&self) {
        self.refused.store(false, Ordering::Relaxed);
        self.is_out.store(false, Ordering::Relaxed);
    }

    /// Nothing large is sent to a node that takes no part: it would be thrown away, and sent again
    /// at once. Heartbeats go on, and notice when it does.
    pub(crate) fn takes_part(&self) -> Result<(), RpcError> {
        match self.is_out.load(Ordering::Relaxed) {
            false => Ok(()),
            true => Err(self.unreachable("it takes no part")),
        }
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(TO_KEY, self.node.into());
        request
    }

    pub(crate) fn unreachable(&self, reason: impl fmt::Display) -> RpcError {
        RPCError::Unreachable(Unreachable::from_string(format!(
            "node {}: {reason}",
            ReplicaId(self.node).node()
        )))
    }

    /// Every failure makes openraft wait a moment before the next try.
    pub(crate) fn failed(&self, status: &Status) -> RpcError {
        let refused = matches!(
            status.code(),
            Code::FailedPrecondition | Code::PermissionDenied
        );
        // A node that waits for its peers, or stays out, answers only who it is.
        if refused || status.code() == Code::Unimplemented {
            self.is_out.store(true, Ordering::Relaxed);
        }
        if refused && !self.refused.swap(true, Ordering::Relaxed) {
            tracing::error!(peer = %ReplicaId(self.node).node(), reason = status.message(), "the peer refuses this node");
        }
        self.unreachable(status)
    }

    pub(crate) fn malformed(&self, error: &EntryError) -> RpcError {
        self.unreachable(format_args!("its answer makes no sense: {error}"))
    }
}
