//! The connections of this node to its peers, shared by all shards.
//!
//! There are three per peer: one for log entries, one for snapshots, and one for heartbeats, votes
//! and leadership transfers. Bulk traffic therefore never delays an election, and a snapshot never
//! delays entries. Each connects on first use and reconnects after a failure, to the peer's current
//! address.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use openraft::errors::{RPCError, Unreachable};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tonic::{Code, Request, Status};

use crate::model::ids::{ReplicaId, ShardId};
use crate::proto::holdfast::raft::v1::raft_client::RaftClient;
use crate::storage::entry::EntryError;
use crate::storage::type_config::{PeerAddress, TypeConfig};
use crate::transport::dialer::{Dialer, PeerChannel};

/// Unread bytes that a sender may have in flight, per stream and per connection.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Maximum message size: a megabyte of entries plus one entry, which may hold the largest MQTT
/// packet. An entry that the leader logged but could not send would stop its shard permanently.
pub(crate) const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// Metadata key of each Raft call: the replica ID of the intended receiver.
pub(crate) const TO_KEY: &str = "holdfast-to";

/// A failure after which openraft retries.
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
    /// The peer responded that it is not participating in Raft; reset by a success.
    is_inactive: AtomicBool,
    /// The applied index that the peer reported for each shard, and when.
    applied: Mutex<BTreeMap<ShardId, (u64, Instant)>>,
    /// The replication lane of each shard.
    lanes: Mutex<BTreeMap<ShardId, Arc<StreamControl>>>,
}

/// Controls the replication stream of one shard to one peer.
pub(crate) struct StreamControl {
    /// Ends the stream to a follower that lags so far behind that it needs a snapshot.
    pub(crate) interrupt: Notify,
    /// A single permit: the next stream waits until the transport has released the previous one.
    /// Otherwise each new stream would queue more data for a peer that reads nothing.
    pub(crate) free: Arc<Semaphore>,
}

impl Default for StreamControl {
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

    /// Returns the applied index that a peer reported in its last heartbeat response. `None` if it
    /// is unknown or older than `age_max`, or the peer is about to stop.
    pub(crate) fn applied(&self, node: u64, shard: ShardId, age_max: Duration) -> Option<u64> {
        let (index, at) = self.known(node)?.applied(shard)?;
        (at.elapsed() <= age_max).then_some(index)
    }

    /// Interrupts a shard's replication streams to a peer, so that openraft reconsiders what to
    /// send.
    pub(crate) fn interrupt(&self, node: u64, shard: ShardId) {
        if let Some(peer) = self.known(node) {
            peer.lane(shard).interrupt.notify_waiters();
        }
    }

    /// Returns the clients for a peer. `logged` is its address in the membership, used if the peer
    /// is not configured.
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
            is_inactive: AtomicBool::new(false),
            applied: Mutex::default(),
            lanes: Mutex::default(),
        }
    }
}

impl Peer {
    fn applied(&self, shard: ShardId) -> Option<(u64, Instant)> {
        self.applied.lock().get(&shard).copied()
    }

    /// Records the peer's applied index; `None` if it declines leadership.
    pub(crate) fn record_applied(&self, shard: ShardId, index: Option<u64>) {
        let mut applied = self.applied.lock();
        match index {
            Some(index) => applied.insert(shard, (index, Instant::now())),
            None => applied.remove(&shard),
        };
    }

    /// Returns the replication lane of a shard.
    pub(crate) fn lane(&self, shard: ShardId) -> Arc<StreamControl> {
        let mut lanes = self.lanes.lock();
        Arc::clone(lanes.entry(shard).or_default())
    }

    /// Records that the peer responded and participates in Raft.
    pub(crate) fn record_response(&self) {
        self.refused.store(false, Ordering::Relaxed);
        self.is_inactive.store(false, Ordering::Relaxed);
    }

    /// Fails if the peer is not participating: it would discard a large message, which would be
    /// resent immediately. Heartbeats continue, and detect when it joins.
    pub(crate) fn check_participating(&self) -> Result<(), RpcError> {
        match self.is_inactive.load(Ordering::Relaxed) {
            false => Ok(()),
            true => Err(self.unreachable("not participating in Raft")),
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

    /// Converts a failed call to an error that makes openraft back off before it retries.
    pub(crate) fn failed(&self, status: &Status) -> RpcError {
        let refused = matches!(
            status.code(),
            Code::FailedPrecondition | Code::PermissionDenied
        );
        // A node that is waiting for its peers, or is idle, serves only `Identify`.
        if refused || status.code() == Code::Unimplemented {
            self.is_inactive.store(true, Ordering::Relaxed);
        }
        if refused && !self.refused.swap(true, Ordering::Relaxed) {
            tracing::error!(
                peer = %ReplicaId(self.node).node(),
                reason = status.message(),
                "peer rejected this node"
            );
        }
        self.unreachable(status)
    }

    pub(crate) fn malformed(&self, error: &EntryError) -> RpcError {
        self.unreachable(format_args!("invalid response: {error}"))
    }
}
