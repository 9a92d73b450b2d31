//! The reply to a peer's heartbeat.

use liveness::{Grant, Heartbeat, Readiness};
use raft_store::{Incarnation, NodeId, ShardId};
use tonic::Status;

use crate::base::proto::{HeartbeatReply, HeartbeatRequest};
use crate::cluster::Cluster;
use crate::cluster::peer_requests::member;
use crate::liveness::encoding::grant_to_proto;
use crate::liveness::{Monitor, gossip};

/// Records what a heartbeat reports, and grants a lease if both nodes have caught up.
///
/// # Errors
/// The caller is not a member with this history.
pub(crate) fn reply(
    monitor: &Monitor,
    mut request: HeartbeatRequest,
) -> Result<HeartbeatReply, Status> {
    let incarnation = Incarnation(request.from_incarnation);
    let is_known =
        u16::try_from(request.from).is_ok_and(|node| monitor.cluster.is_member(NodeId(node)));
    if incarnation.0 == 0 && !is_known {
        // It was removed, or this node has yet to learn that it was added.
        return Err(Status::unavailable("not a member"));
    }
    let peer = member(&monitor.cluster, &request.cluster, request.from)?;
    let received = gossip::check(&monitor.cluster, peer, request.gossip.take())?;
    gossip::receive(&monitor.cluster, peer, received);
    Ok(HeartbeatReply {
        gossip: Some(gossip::outgoing(monitor)),
        ..grant_to_proto(grant(monitor, peer, &request))
    })
}

fn grant(monitor: &Monitor, peer: NodeId, request: &HeartbeatRequest) -> Grant {
    let own = match monitor.cluster.dispatch.incarnation() {
        None => Readiness::NoIncarnation,
        Some(local) if local.is_ready() => Readiness::Ready(local.id.incarnation),
        Some(_) => Readiness::CatchingUp,
    };
    let incarnation =
        (request.from_incarnation != 0).then_some(Incarnation(request.from_incarnation));
    let heartbeat = Heartbeat {
        from: peer,
        incarnation,
        known: newest_incarnation(&monitor.cluster, peer),
    };
    let grant = monitor
        .cluster
        .liveness
        .on_heartbeat(heartbeat, own, || monitor.cluster.dispatch.routes.listed());
    if incarnation.is_some() && !matches!(grant, Grant::DeclaredDown) {
        monitor
            .cluster
            .reports
            .record_draining(peer, request.draining);
    }
    grant
}

/// Returns the newest incarnation of a peer, and whether that incarnation is declared down.
fn newest_incarnation(cluster: &Cluster, peer: NodeId) -> Option<(Incarnation, bool)> {
    let overview = cluster.shards.shard(ShardId::ZERO)?.overview();
    let &(_, newest, is_down) = overview
        .incarnations
        .iter()
        .find(|(node, ..)| *node == peer)?;
    Some((newest, is_down))
}
