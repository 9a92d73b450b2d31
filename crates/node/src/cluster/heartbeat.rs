//! Heartbeats between all nodes. They carry lease grants, the changes that a node must have seen to
//! hold its lease, and the reachability matrix. A node sends them even while it has no incarnation.

mod reply;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_store::{Incarnation, NodeId, PeerChannel, ShardId};
use tokio::time::{sleep, timeout};
use tonic::Status;

pub(crate) use self::reply::reply;
use crate::base::clock;
use crate::base::proto::peers_client::PeersClient;
use crate::base::proto::{
    AnnouncedReply, AnnouncedRequest, Grant, HeartbeatReply, HeartbeatRequest,
};
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::drain::Stage;
use crate::cluster::gossip;
use crate::cluster::lease::PeerClock;
use crate::cluster::peers::announcements;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::seen::Seen;
use crate::metrics::count;

/// Interval at which the lease is reevaluated between responses, because the changes that it was
/// waiting for may have been applied.
const RENEW_INTERVAL: Duration = Duration::from_millis(50);
/// The delay of an extra heartbeat after a link has come up; it bounds their rate.
const EXTRA_DELAY: Duration = Duration::from_millis(20);
/// Fills a jumbo frame. A path that drops large packets stalls proposals and entries, so it must
/// fail heartbeats too.
static PADDING: [u8; 9000] = [0; 9000];

/// Sends heartbeats to one peer until the task is aborted.
pub(crate) async fn run(broker: Arc<Broker>, peer: NodeId) {
    let mut client = PeersClient::new(broker.shards.dialer().channel(peer));
    let mut tick = ticks::every(broker.beat());
    let mut up = None;
    let mut padded_at = None;
    loop {
        // Created first, so that a link that comes up during the heartbeat is not missed.
        let link_up = broker.reachability.link_up.notified();
        let local = broker.dispatch.incarnation();
        let is_padded = padded_at
            .is_none_or(|at| clock::now().saturating_sub(at) >= 2 * broker.lease.duration());
        let request = request(&broker, local.as_deref(), is_padded);
        let responded = beat(&broker, local.as_deref(), peer, &mut client, request).await;
        if broker.reachability.is_failing(peer) {
            padded_at = None;
        } else if is_padded {
            padded_at = Some(clock::now());
        }
        if local.is_some() && up.replace(responded) != Some(responded) {
            count::peer_up(peer.0, responded);
            let address = broker.address_of(peer);
            if responded {
                tracing::info!(%peer, address, "peer is responding to heartbeats");
            } else {
                tracing::warn!(%peer, address, "peer is unreachable: no response to heartbeats");
            }
        }
        tokio::select! {
            _ = tick.tick() => {}
            () = link_up => sleep(EXTRA_DELAY).await,
        }
    }
}

fn request(broker: &Broker, local: Option<&LocalIncarnation>, is_padded: bool) -> HeartbeatRequest {
    HeartbeatRequest {
        from: u32::from(broker.node.0),
        from_incarnation: local.map_or(0, |local| local.id.incarnation.0),
        cluster: broker.config.cluster.name.clone(),
        draining: broker.drain.stage() != Stage::Serving,
        gossip: Some(gossip::outgoing(broker)),
        padding: Bytes::from_static(if is_padded { &PADDING } else { &[] }),
    }
}

/// Sends the request, and returns the reply if it comes from the expected node and history.
async fn exchange(
    broker: &Broker,
    request: HeartbeatRequest,
    peer: NodeId,
    client: &mut PeersClient<PeerChannel>,
) -> Result<HeartbeatReply, Status> {
    let reply = timeout(broker.lease.duration(), client.heartbeat(request)).await;
    let mut reply = reply
        .map_err(|_elapsed| Status::deadline_exceeded("timeout"))??
        .into_inner();
    let gossip = gossip::check(broker, peer, reply.gossip.take())?;
    broker.reachability.responded(peer, gossip.process);
    gossip::receive(broker, peer, gossip);
    Ok(reply)
}

/// Sends one heartbeat. Returns whether the peer granted a lease or reported that the incarnation
/// has ended.
async fn beat(
    broker: &Broker,
    local: Option<&LocalIncarnation>,
    peer: NodeId,
    client: &mut PeersClient<PeerChannel>,
    request: HeartbeatRequest,
) -> bool {
    let (sent, announces_drain) = (clock::now(), request.draining);
    let reply = match exchange(broker, request, peer, client).await {
        Ok(reply) => reply,
        Err(status) => {
            tracing::debug!(%peer, %status, "heartbeat failed");
            broker.reachability.failed(peer);
            return false;
        }
    };
    broker
        .responsiveness
        .record(peer, clock::now().saturating_sub(sent));
    let grant = reply.grant();
    if matches!(grant, Grant::Granted | Grant::NotReady) {
        broker.heard.heard(peer);
        broker.answered.heard(peer);
        broker.reports.record_starting(peer, reply.incarnation == 0);
        if announces_drain {
            broker.reports.record_drain_confirmed(peer, sent);
        }
    }
    match (grant, local) {
        (Grant::Granted, Some(local)) => {
            count::peer_rtt(peer.0, clock::now().saturating_sub(sent));
            for node in extend_lease(broker, peer, sent, reply) {
                fetch_announcements(broker, local, node, client).await;
            }
            true
        }
        (Grant::Over, Some(local)) => {
            tracing::warn!(%peer, "peer reports that this node was declared down");
            local.ended.cancel();
            true
        }
        (Grant::NotReady | Grant::NoIncarnation, _) | (_, None) => false,
    }
}

/// Counts a reply toward the lease. Returns the nodes whose announcements this node lacks.
fn extend_lease(
    broker: &Broker,
    peer: NodeId,
    sent: Duration,
    reply: HeartbeatReply,
) -> Vec<NodeId> {
    let clock = PeerClock {
        incarnation: Incarnation(reply.incarnation),
        sent,
        time: Duration::from_millis(reply.clock_ms),
    };
    broker.lease.compare(peer, clock);
    broker
        .lease
        .record_granted(peer, Duration::from_millis(reply.lease_ms));
    let (needed, seen) = (seen_from_proto(reply), broker.dispatch.routes.seen());
    let missing = missing_announcements(&needed, &seen);
    broker.lease.record_response(peer, sent, needed, &seen);
    renew(broker);
    missing
}

/// Reevaluates the lease at short intervals until the node stops.
pub(crate) async fn keep_lease(broker: Arc<Broker>) {
    let mut tick = ticks::every(RENEW_INTERVAL);
    loop {
        tick.tick().await;
        renew(&broker);
    }
}

fn renew(broker: &Broker) {
    let ready = broker
        .dispatch
        .incarnation()
        .is_some_and(|local| local.is_ready() && !local.ended.is_cancelled());
    let seen = broker.dispatch.routes.seen();
    // Read the members after `seen`, so that the majority reflects every change in `seen`.
    broker.lease.count_with(&broker.members(), broker.node);
    broker.lease.renew(&seen, ready);
}

/// Returns the nodes for which the peer has newer announcements than this node.
fn missing_announcements(needed: &Seen, seen: &Seen) -> Vec<NodeId> {
    let lacks = |node: &NodeId, position: &(Incarnation, u64)| {
        seen.announced
            .get(node)
            .is_none_or(|known| known < position)
    };
    let missing = needed
        .announced
        .iter()
        .filter(|(node, position)| lacks(node, position));
    missing.map(|(node, _)| *node).collect()
}

/// Fetches from a peer the announcements of a third node that this node has missed.
async fn fetch_announcements(
    broker: &Broker,
    local: &LocalIncarnation,
    node: NodeId,
    client: &mut PeersClient<PeerChannel>,
) {
    if node == broker.node {
        return;
    }
    let request = AnnouncedRequest {
        node: u32::from(node.0),
    };
    let Ok(Ok(reply)) = timeout(broker.lease.duration(), client.announced(request)).await else {
        return;
    };
    let AnnouncedReply {
        position: Some(position),
        filters,
        members,
    } = reply.into_inner()
    else {
        return;
    };
    match announcements(&filters, &members) {
        Ok(filters) => {
            let position = (Incarnation(position.incarnation), position.number);
            local.peer_up(node, position.0);
            broker
                .dispatch
                .routes
                .announced_all(node, position, filters);
        }
        Err(error) => tracing::error!(%node, %error, "received invalid announcements from a peer"),
    }
}

fn seen_from_proto(reply: HeartbeatReply) -> Seen {
    let subscription_index: BTreeMap<ShardId, u64> =
        (0..).map(ShardId).zip(reply.subscription_index).collect();
    let announced = reply.announced.into_iter().filter_map(|position| {
        let node = u16::try_from(position.node).ok()?;
        Some((
            NodeId(node),
            (Incarnation(position.incarnation), position.number),
        ))
    });
    Seen {
        subscription_index,
        announced: announced.collect(),
    }
}
