//! Creates this node's [`Liveness`] on the real clock and the real connections.

use std::net::IpAddr;
use std::time::Duration;

use liveness::{Connections, Liveness, Timeouts};
use raft_store::transport::identify::PROCESS;
use raft_store::{Dialer, NodeId};

use crate::base::clock;
use crate::config::Config;

#[derive(Debug)]
struct DialedConnections(Dialer);

impl Connections for DialedConnections {
    fn failing_for(&self, peer: NodeId) -> Option<Duration> {
        self.0.failing_for(peer)
    }

    fn resolved(&self, peer: NodeId) -> Option<IpAddr> {
        self.0.resolved(peer)
    }

    fn hint(&self, peer: NodeId, ip: IpAddr) {
        self.0.hint(peer, ip);
    }
}

pub(crate) fn new_liveness(config: &Config, dialer: &Dialer) -> Liveness {
    let cluster = &config.cluster;
    let timeouts = Timeouts {
        beat: cluster.beat(),
        lease: cluster.lease,
        link: cluster.link_timeout(),
        quorum_lost_after: cluster.quorum_lost_after,
        node_down_after: cluster.node_down_after,
        election: cluster.election_timeout.1,
    };
    let connections = Box::new(DialedConnections(dialer.clone()));
    Liveness::new(
        NodeId(config.node.id),
        *PROCESS,
        timeouts,
        clock::now,
        connections,
    )
}
