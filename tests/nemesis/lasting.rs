//! Single faults that outlast the failover time, evaluated by the availability checker.

use std::time::Duration;

use testkit::cluster::Firewall;
use testkit::monitor::availability::{Topology, Violation};
use testkit::monitor::{Event, Nodes};
use testkit::recording::Fault;
use testkit::{NodeId, report};

use crate::faults::Nemesis;
use crate::plans::Lasting;

impl Nemesis<'_> {
    /// Injects the fault at `node`, judges, and repairs it. `peer` is the other end of one link.
    pub(crate) async fn judge(&mut self, fault: Lasting, node: NodeId, peer: NodeId) {
        let since = self.settle().await;
        let others = self.others(node).into_iter();
        match fault {
            Lasting::Dead => {
                self.kill(node);
                self.judge_without(since, node).await;
                self.restart(node);
            }
            Lasting::Suspended => {
                self.stop(node).await;
                self.judge_without(since, node).await;
                self.wake(node);
            }
            Lasting::InboundCut => self.block(since, others.map(|from| (from, node))).await,
            Lasting::OutboundCut => self.block(since, others.map(|to| (node, to))).await,
            Lasting::OneWayLink => self.block(since, [(node, peer)]).await,
            Lasting::NewIp => {
                self.end(node).await;
                self.cluster.change_ip(node);
                self.restart(node);
                self.judge_without(since, node).await;
                self.ready().await;
                self.cluster.update_dns(node);
            }
            Lasting::Move => {
                self.end(node).await;
                self.cluster.change_port(node);
                let address = self.cluster.peer(node);
                self.ask(peer, &["members", "add", &address]).await;
                self.restart(node);
                self.judge_without(since, node).await;
            }
            Lasting::StaleDisk => self.revert(node).await,
            Lasting::ForeignDisk => self.mount_foreign(since).await,
            Lasting::Duplicate => self.wake_duplicate(since, node).await,
        }
    }

    async fn block(&mut self, since: Duration, links: impl IntoIterator<Item = (NodeId, NodeId)>) {
        let firewalls = [Firewall::Drop, Firewall::Reject];
        let firewall = *self.cluster.random().choose(&firewalls);
        let mut topology = Topology::new(&self.members());
        for (from, to) in links {
            self.record(Fault::Cut(from, to));
            self.cluster.block(from, to, firewall);
            topology.blocked.insert((from, to));
        }
        let nobody = Nodes::new();
        let verdict = self.monitor.judge_fault(since, &topology, &nobody).await;
        self.count(verdict.map(drop));
        self.restore_speed();
    }

    /// The node may stay out or catch up, depending on whether the leaders remember what it had.
    async fn revert(&mut self, node: NodeId) {
        self.end(node).await;
        let stale = self.cluster.copy_disk(node);
        self.restart(node);
        let since = self.settle().await;
        self.end(node).await;
        self.cluster.mount(node, stale);
        self.restart(node);
        self.monitor.let_last(self.monitor.now()).await;
        self.judge_without(since, node).await;
        self.end(node).await;
        self.cluster.empty_disk(node);
        self.restart(node);
        self.ready().await;
    }

    async fn mount_foreign(&mut self, since: Duration) {
        let mut candidates = self.members();
        candidates.retain(|node| self.inventory.foreign.contains_key(node));
        // Three of five nodes are members, and three have a foreign directory.
        let node = *self.cluster.random().choose(&candidates);
        self.end(node).await;
        let own = self.cluster.unmount(node);
        let foreign = self.inventory.foreign.remove(&node).expect("it has one");
        self.cluster.mount(node, foreign);
        self.monitor.record(node, Event::History(1));
        let mounted = self.monitor.now();
        self.restart(node);
        self.monitor.let_last(mounted).await;
        self.judge_without(since, node).await;
        if self.monitor.acknowledging_since(mounted).contains(&node) {
            self.violation(format!("node {node} serves with a foreign directory"));
        }
        self.end(node).await;
        let foreign = self.cluster.unmount(node);
        self.inventory.foreign.insert(node, foreign);
        self.cluster.mount(node, own);
        self.monitor.record(node, Event::History(0));
        self.restart(node);
    }

    async fn wake_duplicate(&mut self, since: Duration, node: NodeId) {
        self.stop(node).await;
        let mut duplicate = self.cluster.replace_suspended(node);
        self.monitor.follow(self.cluster);
        self.restart(node);
        self.judge_without(since, node).await;
        let since = self.settle().await;
        // The random clients still connect to the old process.
        self.cluster.wake_duplicate(&mut duplicate);
        self.record(Fault::Woken(node));
        self.judge_steady(since, &self.members()).await;
        self.end(node).await;
        self.cluster.retire(duplicate);
        self.monitor.follow(self.cluster);
        self.restart(node);
    }

    /// Stops a node, gracefully or not.
    async fn end(&mut self, node: NodeId) {
        match self.cluster.random().below(2) {
            0 => self.kill(node),
            _ => self.terminate(node).await,
        }
    }

    pub(crate) fn others(&self, node: NodeId) -> Vec<NodeId> {
        let mut others = self.members();
        others.retain(|other| *other != node);
        others
    }

    /// The other two members must serve, whatever `node` does.
    pub(crate) async fn judge_without(&mut self, since: Duration, node: NodeId) {
        let mut topology = Topology::new(&self.members());
        topology.failed.insert(node);
        let exempt = Nodes::from([node]);
        let verdict = self.monitor.judge_fault(since, &topology, &exempt).await;
        self.count(verdict.map(drop));
    }

    pub(crate) async fn judge_steady(&mut self, since: Duration, nodes: &[NodeId]) {
        let verdict = self.monitor.judge_steady(since, nodes).await;
        self.count(verdict);
    }

    fn count(&mut self, verdict: Result<(), Violation>) {
        self.tally.judged += 1;
        if let Err(violation) = verdict {
            self.violation(violation.to_string());
        }
    }

    /// Prints it immediately, because the cluster may not recover for the end of the round.
    fn violation(&mut self, text: String) {
        report(&text);
        self.note(text.clone());
        self.tally.violations.push(text);
    }
}
