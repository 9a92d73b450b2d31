//! The reply to a peer's heartbeat.

use raft_store::{Incarnation, NodeId};
use tonic::Status;

use crate::base::clock;
use crate::base::proto::{AnnouncementPosition, Grant, HeartbeatReply, HeartbeatRequest};
use crate::cluster::broker::Broker;
use crate::cluster::gossip;
use crate::cluster::peers::{is_over, member};

/// Records what a heartbeat reports, and grants a lease if both nodes have caught up.
///
/// # Errors
/// The caller is not a member with this history.
pub(crate) fn reply(
    broker: &Broker,
    mut request: HeartbeatRequest,
) -> Result<HeartbeatReply, Status> {
    let incarnation = Incarnation(request.from_incarnation);
    let is_known = u16::try_from(request.from).is_ok_and(|node| broker.is_member(NodeId(node)));
    if incarnation.0 == 0 && !is_known {
        // It was removed, or this node has yet to learn that it was added.
        return Err(Status::unavailable("not a member"));
    }
    let peer = member(broker, &request.cluster, request.from)?;
    let received = gossip::check(broker, peer, request.gossip.take())?;
    gossip::receive(broker, peer, received);
    Ok(HeartbeatReply {
        gossip: Some(gossip::outgoing(broker)),
        ..grant(broker, peer, &request)
    })
}

fn grant(broker: &Broker, peer: NodeId, request: &HeartbeatRequest) -> HeartbeatReply {
    let bare = |grant: Grant| HeartbeatReply {
        grant: grant.into(),
        ..HeartbeatReply::default()
    };
    let incarnation = Incarnation(request.from_incarnation);
    // A process without an incarnation must not keep the previous process's incarnation alive.
    if incarnation.0 != 0 {
        if is_over(broker, peer, incarnation) {
            return bare(Grant::Over);
        }
        broker.heard.heard(peer);
        broker.reports.record_draining(peer, request.draining);
    }
    let Some(local) = broker.dispatch.incarnation() else {
        return bare(Grant::NoIncarnation);
    };
    if !local.is_ready() {
        return bare(Grant::NotReady);
    }
    // Grant no lease to an incarnation that is not known here yet: `expired_nodes` relies on that.
    if broker.live_nodes().get(&peer) != Some(&incarnation) {
        return HeartbeatReply {
            incarnation: local.id.incarnation.0,
            ..bare(Grant::NotReady)
        };
    }
    let seen = broker.dispatch.routes.listed();
    let announced = seen
        .announced
        .into_iter()
        .map(|(node, (incarnation, number))| AnnouncementPosition {
            node: u32::from(node.0),
            incarnation: incarnation.0,
            number,
        });
    HeartbeatReply {
        incarnation: local.id.incarnation.0,
        subscription_index: seen.subscription_index.into_values().collect(),
        announced: announced.collect(),
        lease_ms: broker.lease.duration_ms(),
        clock_ms: clock::timestamp().as_millis(),
        ..bare(Grant::Granted)
    }
}
