//! Converts between the types of the crate `liveness` and the messages of a heartbeat.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use bytes::Bytes;
use liveness::{DiskSpeed, Grant, LeaseTerms, NodeReport, ReachedPeer, Role, Seen};
use raft_store::{Incarnation, NodeId, ShardId};

use crate::base::proto::{self, AnnouncementPosition, HeartbeatReply};

pub(super) fn grant_to_proto(grant: Grant) -> HeartbeatReply {
    let bare = |grant: proto::Grant| HeartbeatReply {
        grant: grant.into(),
        ..HeartbeatReply::default()
    };
    let position =
        |(node, (incarnation, number)): (NodeId, (Incarnation, u64))| AnnouncementPosition {
            node: node.0.into(),
            incarnation: incarnation.0,
            number,
        };
    match grant {
        Grant::Granted(terms) => HeartbeatReply {
            incarnation: terms.incarnation.0,
            subscription_index: terms.needed.subscription_index.into_values().collect(),
            announced: terms.needed.announced.into_iter().map(position).collect(),
            lease_ms: millis(terms.duration),
            clock_ms: millis(terms.time),
            ..bare(proto::Grant::Granted)
        },
        Grant::NotReady(own) => HeartbeatReply {
            incarnation: own.map_or(0, |it| it.0),
            ..bare(proto::Grant::NotReady)
        },
        Grant::NoIncarnation => bare(proto::Grant::NoIncarnation),
        Grant::DeclaredDown => bare(proto::Grant::Over),
    }
}

pub(super) fn grant_from_proto(reply: HeartbeatReply) -> Grant {
    let incarnation = Incarnation(reply.incarnation);
    match reply.grant() {
        proto::Grant::Granted => Grant::Granted(LeaseTerms {
            incarnation,
            duration: Duration::from_millis(reply.lease_ms),
            time: Duration::from_millis(reply.clock_ms),
            needed: seen_from_proto(reply),
        }),
        proto::Grant::NotReady => Grant::NotReady((incarnation.0 != 0).then_some(incarnation)),
        proto::Grant::NoIncarnation => Grant::NoIncarnation,
        proto::Grant::Over => Grant::DeclaredDown,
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

pub(super) fn report_to_proto(report: NodeReport) -> proto::NodeReport {
    let reached = |peer: ReachedPeer| proto::ReachedPeer {
        node: peer.node.0.into(),
        process: peer.process,
        ip: match peer.ip {
            Some(IpAddr::V4(ip)) => Bytes::copy_from_slice(&ip.to_ipv6_mapped().octets()),
            Some(IpAddr::V6(ip)) => Bytes::copy_from_slice(&ip.octets()),
            None => Bytes::new(),
        },
    };
    let disk = match report.role.disk {
        DiskSpeed::Normal => proto::DiskSpeed::Normal,
        DiskSpeed::Slow => proto::DiskSpeed::Slow,
        DiskSpeed::Stalled => proto::DiskSpeed::Stalled,
    };
    proto::NodeReport {
        node: report.node.0.into(),
        process: report.process,
        sequence: report.sequence,
        age_ms: millis(report.age),
        votes: report.role.votes,
        serves: report.role.serves,
        drained: report.role.drained,
        disk: disk.into(),
        reaches: report.reaches.into_iter().map(reached).collect(),
    }
}

/// Returns `None` if the report has an invalid node ID.
pub(super) fn report_from_proto(report: &proto::NodeReport) -> Option<NodeReport> {
    let reached = |peer: &proto::ReachedPeer| {
        let octets = <[u8; 16]>::try_from(peer.ip.as_ref()).ok();
        Some(ReachedPeer {
            node: NodeId(peer.node.try_into().ok()?),
            process: peer.process,
            ip: octets.map(|it| Ipv6Addr::from(it).into()),
        })
    };
    let disk = match report.disk() {
        proto::DiskSpeed::Normal => DiskSpeed::Normal,
        proto::DiskSpeed::Slow => DiskSpeed::Slow,
        proto::DiskSpeed::Stalled => DiskSpeed::Stalled,
    };
    Some(NodeReport {
        node: NodeId(report.node.try_into().ok()?),
        process: report.process,
        sequence: report.sequence,
        age: Duration::from_millis(report.age_ms),
        role: Role {
            votes: report.votes,
            serves: report.serves,
            drained: report.drained,
            disk,
        },
        reaches: report.reaches.iter().filter_map(reached).collect(),
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
