//! Forwards a batch to a shard's leader, local or remote, and serves batches that peers forward.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::{Request, Response as GrpcResponse, Status, Streaming};

use crate::model::batch::{Batch, batches_in_flight_max};
use crate::model::command::Responses;
use crate::model::encoding::{decode_responses, encode_batch, encode_responses};
use crate::model::ids::{NodeId, ShardId};
use crate::proto::holdfast::propose::v1::proposals_client::ProposalsClient;
use crate::proto::holdfast::propose::v1::proposals_server::{Proposals, ProposalsServer};
use crate::proto::holdfast::propose::v1::propose_reply::Outcome;
use crate::proto::holdfast::propose::v1::{ProposeReply, ProposeRequest};
use crate::raft::shard::Shard;
use crate::raft::shards::Shards;
use crate::storage::entry::EncodedBatch;
use crate::storage::error::WriteError;
use crate::transport::cancellation::cancel_on_drop;
use crate::transport::dialer::{Dialer, PeerChannel};
use crate::transport::identity::caller;
use crate::transport::per_peer::PerPeer;

/// How long one attempt may take; then the same batch is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Larger than any batch: 1 MiB of commands plus one command of the largest packet size.
const MESSAGE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Finds a shard's leader and sends it a batch.
#[derive(Debug)]
pub struct Forwarder {
    node: NodeId,
    shards: Arc<Shards>,
    peers: PerPeer<Arc<ProposalLink>>,
}

impl Forwarder {
    /// Creates a forwarder for the node that runs these shards.
    #[must_use]
    pub fn new(shards: Arc<Shards>) -> Self {
        let link = |peer, channel| Arc::new(ProposalLink::new(peer, channel));
        Self {
            node: shards.node(),
            peers: PerPeer::new(shards.dialer(), link),
            shards,
        }
    }

    /// Writes a batch on the shard's leader and returns its responses. If the batch belongs to a
    /// numbered stream and the leader is remote, this may not return on success: the local replica
    /// provides the responses.
    ///
    /// # Errors
    /// After any error except `Stopped`, send the same batch again.
    pub async fn send(&self, shard: ShardId, batch: &Batch) -> Result<Responses, WriteError> {
        let Some(local) = self.shards.shard(shard) else {
            return Err(WriteError::Stopped);
        };
        let Some(leader) = local.leader() else {
            return Err(WriteError::NotLeader { leader: None });
        };
        self.send_to(leader, local, batch).await
    }

    /// Writes a batch only if this node leads the shard, and returns its responses.
    ///
    /// # Errors
    /// See [`Shard::write`].
    pub async fn send_as_leader(
        &self,
        shard: ShardId,
        batch: &Batch,
    ) -> Result<Responses, WriteError> {
        let local = self.shards.shard(shard).ok_or(WriteError::Stopped)?;
        self.send_to(self.node, local, batch).await
    }

    async fn send_to(
        &self,
        leader: NodeId,
        local: &Shard,
        batch: &Batch,
    ) -> Result<Responses, WriteError> {
        let attempt = async {
            if leader == self.node {
                return local.write(batch.clone()).await;
            }
            self.peers
                .get(leader)
                .send(local.id(), encode_batch(batch))
                .await
        };
        // A stopped leader never responds; its successor is known long before the timeout.
        let mut watch = local.leader_watch();
        let moved = watch.wait_for(|known| known.is_some_and(|known| known != leader));
        tokio::select! {
            result = timeout(ATTEMPT_TIMEOUT, attempt) => {
                result.unwrap_or(Err(WriteError::Unknown))
            }
            _ = moved => Err(WriteError::Unknown),
        }
    }

    /// Returns how many batches the shard's cluster version allows a stream to have in flight.
    pub(crate) fn batches_in_flight_max(&self, shard: ShardId) -> usize {
        let version = self
            .shards
            .shard(shard)
            .map(|it| it.overview().cluster_version);
        batches_in_flight_max(version.unwrap_or(0))
    }

    /// Returns [`Shard::io_latency`] of this node's replica.
    pub(crate) fn io_latency(&self, shard: ShardId) -> Duration {
        let local = self.shards.shard(shard);
        local.map_or(Duration::MAX, Shard::io_latency)
    }

    /// Returns the dialer, which opens connections to the peers.
    #[must_use]
    pub fn dialer(&self) -> &Dialer {
        self.shards.dialer()
    }

    /// Returns [`Shard::installs_watch`] of this node's replica.
    #[must_use]
    pub fn installs_watch(&self, shard: ShardId) -> Option<watch::Receiver<u64>> {
        Some(self.shards.shard(shard)?.installs_watch())
    }

    /// Waits until the shard's known leader changes, for at most `limit`.
    pub async fn leader_changed(&self, shard: ShardId, limit: Duration) {
        let Some(local) = self.shards.shard(shard) else {
            return;
        };
        let mut leader = local.leader_watch();
        leader.mark_unchanged();
        // The caller retries in either case.
        drop(timeout(limit, leader.changed()).await);
    }
}

/// The stream of batches to one peer; opened when first used, and again after each failure.
#[derive(Debug)]
struct ProposalLink {
    peer: NodeId,
    client: ProposalsClient<PeerChannel>,
    open: Mutex<Option<OpenStream>>,
}

/// Batches that may be queued for the connection.
const QUEUED_REQUESTS_MAX: usize = 16;
/// Number of pending requests at which those without a waiting caller are discarded.
const PRUNE_THRESHOLD: usize = 64;

/// An open stream of batches to a peer, with the replies that are still due.
#[derive(Clone, Debug)]
struct OpenStream {
    requests: mpsc::Sender<ProposeRequest>,
    outcomes: Arc<Mutex<Outcomes>>,
}

/// The callers waiting for a reply, by request number.
#[derive(Debug, Default)]
struct Outcomes {
    waiting: BTreeMap<u64, oneshot::Sender<Outcome>>,
    last_number: u64,
    /// The stream broke: no more replies will come.
    closed: bool,
}

impl Outcomes {
    /// Registers a new request and returns its number; `None` if the stream is closed.
    fn expect(&mut self) -> Option<(u64, oneshot::Receiver<Outcome>)> {
        if self.closed {
            return None;
        }
        if self.waiting.len() >= PRUNE_THRESHOLD {
            self.waiting.retain(|_, sender| !sender.is_closed());
        }
        let (sender, outcome) = oneshot::channel();
        self.last_number += 1;
        self.waiting.insert(self.last_number, sender);
        Some((self.last_number, outcome))
    }
}

impl ProposalLink {
    fn new(peer: NodeId, channel: PeerChannel) -> Self {
        let client = ProposalsClient::new(channel)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        Self {
            peer,
            client,
            open: Mutex::default(),
        }
    }

    async fn send(&self, shard: ShardId, batch: Bytes) -> Result<Responses, WriteError> {
        let stream = self.stream();
        let Some((number, outcome)) = locked(&stream.outcomes).expect() else {
            return Err(WriteError::Unknown);
        };
        let request = ProposeRequest {
            shard: u32::from(shard.0),
            batch,
            number,
        };
        let sent = stream.requests.send(request).await;
        sent.map_err(|_closed| WriteError::Unknown)?;
        // If the stream fails, the peer may or may not have received the request.
        drop(stream);
        match outcome.await {
            Err(_) | Ok(Outcome::Unknown(_)) => Err(WriteError::Unknown),
            Ok(Outcome::Leader(leader)) => Err(WriteError::NotLeader {
                leader: u16::try_from(leader).ok().filter(|id| *id != 0).map(NodeId),
            }),
            Ok(Outcome::Answers(answers)) => decode_responses(answers).map_err(|error| {
                tracing::error!(
                    peer = %self.peer,
                    %error,
                    "cannot decode proposal responses from peer"
                );
                WriteError::Unknown
            }),
        }
    }

    /// Returns the open stream, or opens a new one.
    fn stream(&self) -> OpenStream {
        let mut open = locked(&self.open);
        if let Some(stream) = open.as_ref()
            && !locked(&stream.outcomes).closed
        {
            return stream.clone();
        }
        let (sender, waiting) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let stream = OpenStream {
            requests: sender,
            outcomes: Arc::default(),
        };
        // Batches that are sent again must not go out on the old stream as well.
        let (requests, cancel_guard) = cancel_on_drop(Box::pin(request_stream(waiting)));
        let request = Request::new(requests);
        let (client, outcomes) = (self.client.clone(), Arc::clone(&stream.outcomes));
        let peer = self.peer;
        tokio::spawn(async move {
            if let Err(status) = take_replies(client, request, &outcomes).await {
                tracing::debug!(%peer, %status, "proposal stream failed");
            }
            drop(cancel_guard);
            // Waiting callers resend on a new stream.
            let mut outcomes = locked(&outcomes);
            outcomes.closed = true;
            outcomes.waiting.clear();
        });
        *open = Some(stream.clone());
        stream
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn request_stream(
    waiting: mpsc::Receiver<ProposeRequest>,
) -> impl Stream<Item = ProposeRequest> + Send + 'static {
    stream::unfold(waiting, |mut waiting| async move {
        Some((waiting.recv().await?, waiting))
    })
}

/// Delivers replies to the waiting callers until the stream ends.
async fn take_replies(
    mut client: ProposalsClient<PeerChannel>,
    request: Request<impl Stream<Item = ProposeRequest> + Send + 'static>,
    outcomes: &Mutex<Outcomes>,
) -> Result<(), Status> {
    let mut replies = client.propose_stream(request).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        let waiting = locked(outcomes).waiting.remove(&reply.number);
        if let (Some(waiting), Some(outcome)) = (waiting, reply.outcome) {
            // A caller that stopped waiting already has its responses, or will resend.
            drop(waiting.send(outcome));
        }
    }
    Ok(())
}

/// Maximum concurrent writes for one peer; each of its proposers has at most eight. They start in
/// the order of their arrival; if one overtook another, the shard would refuse it, and it would be resent.
const IN_FLIGHT_MAX: usize = 4096;

/// Serves peers that forward their batches to this node.
#[derive(Clone, Debug)]
pub struct ProposalService {
    shards: Arc<Shards>,
}

impl ProposalService {
    /// Returns the tonic service to mount on the cluster port.
    #[must_use]
    pub fn server(shards: Arc<Shards>) -> ProposalsServer<Self> {
        ProposalsServer::new(Self { shards })
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Writes a forwarded batch. Returns `None` if it was written and the sender gets the responses
    /// from its local replica.
    async fn write(&self, shard: u32, batch: Bytes) -> Result<Option<Outcome>, Status> {
        let shard = u16::try_from(shard)
            .ok()
            .and_then(|id| self.shards.shard(ShardId(id)));
        let Some(shard) = shard else {
            return Err(Status::not_found("shard not found"));
        };
        let batch = EncodedBatch::decode(batch)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let numbered = batch.is_numbered();
        // The sender waits no longer than this; a batch still queued here is then discarded.
        let written = timeout(ATTEMPT_TIMEOUT, shard.write_encoded(batch)).await;
        Ok(match written.unwrap_or(Err(WriteError::Unknown)) {
            Ok(_) if numbered => None,
            Ok(answers) => Some(Outcome::Answers(encode_responses(&answers))),
            Err(WriteError::NotLeader { leader }) => {
                Some(Outcome::Leader(leader.map_or(0, |node| u32::from(node.0))))
            }
            Err(WriteError::Unknown | WriteError::Stopped) => Some(Outcome::Unknown(true)),
        })
    }

    async fn reply(
        self,
        request: Result<ProposeRequest, Status>,
    ) -> Option<Result<ProposeReply, Status>> {
        let ProposeRequest {
            shard,
            batch,
            number,
        } = match request {
            Ok(request) => request,
            Err(status) => return Some(Err(status)),
        };
        let outcome = self.write(shard, batch).await.transpose()?;
        Some(outcome.map(|outcome| ProposeReply {
            outcome: Some(outcome),
            number,
        }))
    }
}

#[tonic::async_trait]
impl Proposals for ProposalService {
    type ProposeStreamStream = BoxStream<'static, Result<ProposeReply, Status>>;

    async fn propose_stream(
        &self,
        request: Request<Streaming<ProposeRequest>>,
    ) -> Result<GrpcResponse<Self::ProposeStreamStream>, Status> {
        self.shards.dialer().admit(&request)?;
        if caller(request.metadata()).is_some_and(|from| !self.shards.is_current(from)) {
            return Err(Status::unavailable("the caller's log was replaced"));
        }
        let this = self.clone();
        let replies = request
            .into_inner()
            .map(move |request| this.clone().reply(request))
            .buffer_unordered(IN_FLIGHT_MAX)
            .filter_map(std::future::ready);
        Ok(GrpcResponse::new(replies.boxed()))
    }
}

impl Shard {
    /// Returns shard time by this node's clock, on any replica: an estimate of the time that the
    /// leader would assign to an entry now.
    #[must_use]
    pub fn leader_time(&self) -> codec::Timestamp {
        self.replica().clock.time()
    }

    /// Records that this node has served clients for a further `time`, which then counts even if the
    /// leader fails before it logs the time.
    pub fn count_served(&self, time: Duration) {
        self.replica().count_served(time);
    }
}
