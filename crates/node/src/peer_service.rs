//! The `Peers` gRPC service: incoming live plane streams, heartbeats, and visibility queries.

mod live_receiver;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use codec::ClientId;
use futures::Stream;
use liveness::{Change, IncarnationId, Seen};
use raft_store::{Incarnation, NodeId, ShardId};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use self::live_receiver::LiveReceiver;
use crate::base::proto::live_ack::Kind as AckKind;
use crate::base::proto::live_frame::Kind as FrameKind;
use crate::base::proto::peers_server::{Peers, PeersServer};
use crate::base::proto::{
    AnnouncedReply, AnnouncedRequest, AnnouncementPosition, AwaitSeenReply, AwaitSeenRequest,
    HeartbeatReply, HeartbeatRequest, LiveAck, LiveFrame, LiveHello, RefusesReply, RefusesRequest,
    StatisticsReply, StatisticsRequest,
};
use crate::cluster::peer_requests::{announcements, another_cluster, filter, is_over, member};
use crate::cluster::{Cluster, former_wills, statistics};
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::received::ReceivedItems;
use crate::liveness::{Monitor, failure_detection, heartbeat};

/// The status message for a call from or to an incarnation that has ended.
pub(super) const OVER: &str = "this incarnation was declared down";

/// Maximum number of acknowledgements queued for the transport.
const ACKS_MAX: usize = 16;
/// How long `AwaitSeen` waits before it responds with `seen = false`.
const SEEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves requests from this node's peers.
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    monitor: Arc<Monitor>,
    cluster: Arc<Cluster>,
    received: Arc<ReceivedItems>,
}

impl PeerService {
    /// Returns the tonic service to mount on the cluster port.
    pub(crate) fn server(monitor: Arc<Monitor>, cluster: Arc<Cluster>) -> PeersServer<Self> {
        let service = Self {
            monitor,
            cluster,
            received: Arc::new(ReceivedItems::default()),
        };
        PeersServer::new(service)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    fn incarnation(&self) -> Result<Arc<LocalIncarnation>, Status> {
        self.cluster
            .dispatch
            .incarnation()
            .ok_or_else(|| Status::unavailable("no incarnation yet"))
    }
}

#[tonic::async_trait]
impl Peers for PeerService {
    type LiveStream = Pin<Box<dyn Stream<Item = Result<LiveAck, Status>> + Send>>;

    async fn live(
        &self,
        request: Request<Streaming<LiveFrame>>,
    ) -> Result<Response<Self::LiveStream>, Status> {
        let mut frames = request.into_inner();
        let Some(FrameKind::Hello(hello)) = frames.message().await?.and_then(|frame| frame.kind)
        else {
            return Err(Status::invalid_argument("the first frame must be a hello"));
        };
        let LiveHello {
            from,
            from_incarnation,
            to_incarnation,
            cluster,
        } = hello;
        let from_incarnation = Incarnation(from_incarnation);
        let peer = member(&self.cluster, &cluster, from)?;
        if is_over(&self.cluster, peer, from_incarnation) {
            return Err(Status::failed_precondition(OVER));
        }
        let local = self.incarnation()?;
        if local.id.incarnation.0 != to_incarnation {
            return Err(Status::unavailable("incarnation mismatch"));
        }
        // The local replica of shard 0 may not know this incarnation yet. Address everything sent
        // to the peer to it from now on.
        local.peer_up(peer, from_incarnation);
        local.heard_from(peer, from_incarnation);
        let last = self
            .received
            .begin(peer, from_incarnation, local.id.incarnation);
        let Some(last) = last else {
            return Err(Status::failed_precondition(
                "a newer incarnation of the peer is known",
            ));
        };
        let (acks, receiver) = mpsc::channel(ACKS_MAX);
        let welcome = LiveAck {
            kind: Some(AckKind::Welcome(last)),
            ..LiveAck::default()
        };
        acks.send(Ok(welcome))
            .await
            .map_err(|_gone| Status::cancelled("stream closed"))?;
        let stream = LiveReceiver {
            cluster: Arc::clone(&self.cluster),
            received: Arc::clone(&self.received),
            local: Arc::clone(&local),
            peer,
            from: from_incarnation,
            receipts: Arc::default(),
        };
        local.tasks.spawn(async move {
            if let Err(status) = stream.run(frames, &acks).await {
                tracing::debug!(%peer, %status, "incoming live stream ended");
                // Ignore a failure: the peer may already be gone.
                drop(acks.try_send(Err(status)));
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        heartbeat::reply(&self.monitor, request.into_inner()).map(Response::new)
    }

    async fn await_seen(
        &self,
        request: Request<AwaitSeenRequest>,
    ) -> Result<Response<AwaitSeenReply>, Status> {
        let needed = needed(request.get_ref())?;
        let seen = async {
            if request.get_ref().delivered {
                former_wills::delivered_here(&self.cluster, &needed).await;
            } else {
                self.cluster.dispatch.routes.has_seen(&needed).await;
            }
        };
        let seen = timeout(SEEN_TIMEOUT, seen).await.is_ok();
        let long_over = self
            .cluster
            .expired_nodes()
            .into_iter()
            .map(|node| u32::from(node.0))
            .collect();
        Ok(Response::new(AwaitSeenReply {
            seen,
            long_over,
            lease_ms: self.cluster.liveness.lease.duration_ms(),
            idle: !self.incarnation().is_ok_and(|local| local.is_ready()),
        }))
    }

    async fn refuses(
        &self,
        request: Request<RefusesRequest>,
    ) -> Result<Response<RefusesReply>, Status> {
        let refuses =
            failure_detection::probe_as_witness(&self.cluster, &request.into_inner()).await?;
        Ok(Response::new(RefusesReply { refuses }))
    }

    async fn statistics(
        &self,
        request: Request<StatisticsRequest>,
    ) -> Result<Response<StatisticsReply>, Status> {
        if request.get_ref().cluster != self.cluster.config.cluster.name {
            return Err(another_cluster("a node", &request.get_ref().cluster));
        }
        Ok(Response::new(statistics::of_this_node(&self.cluster)))
    }

    async fn announced(
        &self,
        request: Request<AnnouncedRequest>,
    ) -> Result<Response<AnnouncedReply>, Status> {
        let node = u16::try_from(request.into_inner().node)
            .map_err(|_range| Status::invalid_argument("invalid node ID"))?;
        let known = self.cluster.dispatch.routes.announcements_of(NodeId(node));
        let Some(((incarnation, number), filters)) = known else {
            return Ok(Response::new(AnnouncedReply::default()));
        };
        let position = AnnouncementPosition {
            node: u32::from(node),
            incarnation: incarnation.0,
            number,
        };
        Ok(Response::new(AnnouncedReply {
            position: Some(position),
            filters: filters
                .keys()
                .map(|filter| filter.as_str().to_owned())
                .collect(),
            members: filters.into_values().collect(),
        }))
    }
}

fn needed(request: &AwaitSeenRequest) -> Result<Seen, Status> {
    let mut needed = Seen::default();
    for position in &request.shards {
        let shard = u16::try_from(position.shard)
            .map_err(|_range| Status::invalid_argument("invalid shard id"))?;
        needed.add(Change::Shard(ShardId(shard), position.index));
    }
    for position in &request.announcements {
        let node = u16::try_from(position.node)
            .map_err(|_range| Status::invalid_argument("invalid node ID"))?;
        let id = IncarnationId {
            node: NodeId(node),
            incarnation: Incarnation(position.incarnation),
        };
        needed.add(Change::Announcement(id, position.number));
    }
    Ok(needed)
}

fn client_id(text: &str) -> Result<ClientId, Status> {
    ClientId::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}
