//! The single faults: how each is injected and repaired, and what it leaves of the cluster.

use testkit::cluster::Firewall;
use testkit::monitor::availability::Topology;
use testkit::{Cluster, NodeId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Kill,
    Pause,
    /// No node can connect to the victim.
    InboundCut,
    /// The victim can connect to no node.
    OutboundCut,
    /// The victim cannot connect to one other node.
    LinkFrom,
    /// One other node cannot connect to the victim.
    LinkTo,
    DiskLoss,
    HungFsync,
}

impl Kind {
    pub(super) const ALL: [Self; 8] = [
        Self::Kill,
        Self::Pause,
        Self::InboundCut,
        Self::OutboundCut,
        Self::LinkFrom,
        Self::LinkTo,
        Self::DiskLoss,
        Self::HungFsync,
    ];

    /// Whether it can only happen to a running process.
    pub(super) fn needs_process(self) -> bool {
        matches!(self, Self::Kill | Self::Pause | Self::DiskLoss)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) victim: NodeId,
    /// The other end of a single link.
    pub(super) peer: NodeId,
}

impl Fault {
    /// What is left of these voters.
    pub(super) fn topology(self, voters: &[NodeId]) -> Topology {
        let mut topology = Topology::new(voters);
        topology.blocked.extend(self.links(voters));
        if self.kind.needs_process() || self.kind == Kind::HungFsync {
            topology.failed.insert(self.victim);
        }
        topology
    }

    pub(super) async fn inject(self, cluster: &mut Cluster, firewall: Firewall) {
        for (from, to) in self.links(&cluster.ids()) {
            cluster.block(from, to, firewall);
        }
        match self.kind {
            Kind::Kill => drop(cluster.kill(self.victim)),
            Kind::Pause => cluster.suspend(self.victim).await,
            Kind::DiskLoss => {
                cluster.kill(self.victim);
                // A node that has only just started may not have created it yet.
                if cluster.data_dir(self.victim).exists() {
                    cluster.empty_disk(self.victim);
                }
            }
            Kind::HungFsync => {
                let text = format!("the fsyncs of node {} hang", self.victim);
                cluster.history().note(text);
                cluster.shim(self.victim).hold();
            }
            Kind::InboundCut | Kind::OutboundCut | Kind::LinkFrom | Kind::LinkTo => {}
        }
    }

    pub(super) fn repair(self, cluster: &mut Cluster) {
        match self.kind {
            Kind::Kill | Kind::DiskLoss => cluster.restart(self.victim),
            Kind::Pause => cluster.wake(self.victim),
            Kind::HungFsync => {
                cluster.history().note("fsyncs return again");
                cluster.shim(self.victim).release();
            }
            Kind::InboundCut | Kind::OutboundCut | Kind::LinkFrom | Kind::LinkTo => cluster.heal(),
        }
    }

    /// The blocked connections among `nodes`, from the opening to the accepting node.
    fn links(self, nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let Self { kind, victim, peer } = self;
        let others = nodes.iter().copied().filter(|node| *node != victim);
        match kind {
            Kind::InboundCut => others.map(|other| (other, victim)).collect(),
            Kind::OutboundCut => others.map(|other| (victim, other)).collect(),
            Kind::LinkFrom => vec![(victim, peer)],
            Kind::LinkTo => vec![(peer, victim)],
            Kind::Kill | Kind::Pause | Kind::DiskLoss | Kind::HungFsync => Vec::new(),
        }
    }
}
