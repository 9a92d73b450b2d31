//! Makes one node miss changes, and has clients arrive there before it has caught up.

use std::time::Duration;

use testkit::checker::access::Edit;
use testkit::cluster::READY_WITHIN;
use testkit::proxy::Mode;
use testkit::recording::{Fault, Recording};
use testkit::{Cluster, NodeId, Random, let_pass, wait_until};

use super::clients::Clients;
use super::operator::Operator;
use super::{one_in, up_to_ms};

/// The number of changes between two faults.
const CHANGES_WITHOUT_FAULT: usize = 3;
/// The longest time that clients run between two of those changes.
const CHANGE_INTERVAL_MAX_MS: u64 = 300;
/// The number of further changes in a long fault. Each waits for a lease to expire, so an
/// unreachable node is declared down.
const CHANGES_OF_LONG_FAULT: usize = 4;
/// How long a node that is still running faces the aimed clients before it recovers.
const STALE_FOR: Duration = Duration::from_millis(200);
/// The delay of a lagging node ranges from well below the lease to above it.
const LAG_MIN: Duration = Duration::from_millis(200);
const LAG_SPREAD_MS: u64 = 1_200;
/// An early log entry, which a new replica needs.
const PURGED_INDEX: f64 = 10.0;

/// A way in which a node misses changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// It is killed and restarted.
    Kill,
    /// It is killed, and restarted without its data, so it must install snapshots.
    Empty,
    /// It is suspended.
    Stop,
    /// All traffic between it and the other nodes stalls.
    Partition,
    /// All traffic from the other nodes reaches it late.
    Lag,
}

pub(super) struct Nemesis {
    /// Declared first, so that the clients stop before the nodes.
    pub(super) clients: Clients,
    pub(super) cluster: Cluster,
    pub(super) operator: Operator,
    pub(super) recording: Recording,
    pub(super) random: Random,
}

impl Nemesis {
    /// Makes a few changes through any node.
    pub(super) async fn change_without_fault(&mut self) {
        let nodes = self.cluster.ids();
        for _ in 0..CHANGES_WITHOUT_FAULT {
            let edit = self.operator.edits.any();
            self.operator.change(edit, &nodes).await;
            let_pass(up_to_ms(&mut self.random, CHANGE_INTERVAL_MAX_MS)).await;
        }
    }

    /// Injects one fault, makes changes during it, and waits until the node has recovered.
    pub(super) async fn run(&mut self, plan: Plan) {
        let nodes = self.cluster.ids();
        let victim = *self.random.choose(&nodes);
        let others = self.cluster.others(victim);
        self.change_without_fault().await;
        self.operator.add_missing_users(&nodes).await;
        if plan == Plan::Empty {
            self.wait_until_logs_are_purged(&others).await;
        }
        self.cluster.wait_ready().await;
        self.clients.settle_on(victim).await;
        self.recording.note(format!("{plan:?} of node {victim}"));
        self.inject(plan, victim, &others).await;
        let undo = self.revoke(&others).await;
        self.clients.aim_at(victim).await;

        // The stale node already has the result of `undo`, and must not confirm it without writing.
        // It is not sent every time, because it makes the stale rights valid again.
        let is_undone = plan == Plan::Partition || one_in(&mut self.random, 4);
        let undoing = async {
            if is_undone {
                self.operator.change_through(victim, undo, &others).await;
            }
        };
        let recovery = recover(&mut self.cluster, &self.recording, plan, victim);
        tokio::join!(undoing, recovery);

        self.clients.wait_for_aimed().await;
        self.cluster.wait_node_ready(victim).await;
        self.recording.fault(Fault::Ready(victim));
        if plan == Plan::Empty {
            self.wait_until_snapshots_are_installed(victim).await;
        }
    }

    async fn inject(&mut self, plan: Plan, victim: NodeId, others: &[NodeId]) {
        match plan {
            Plan::Kill => self.kill_during_change(victim, others).await,
            Plan::Empty => {
                self.kill_during_change(victim, others).await;
                self.cluster.empty_disk(victim);
            }
            Plan::Stop => {
                self.recording.fault(Fault::Stopped(victim));
                self.cluster.suspend(victim).await;
            }
            Plan::Partition => {
                for other in others {
                    self.recording.fault(Fault::Cut(*other, victim));
                    self.cluster.stall(*other, victim);
                    self.cluster.stall(victim, *other);
                }
            }
            Plan::Lag => {
                let lag = LAG_MIN + up_to_ms(&mut self.random, LAG_SPREAD_MS);
                for other in others {
                    self.recording.fault(Fault::Cut(*other, victim));
                    self.cluster.set_mode(*other, victim, Mode::Delay(lag));
                }
            }
        }
    }

    /// Kills a node while it processes a change, whose outcome is then often unknown.
    async fn kill_during_change(&mut self, victim: NodeId, others: &[NodeId]) {
        let edit = self.operator.edits.any();
        let delay = up_to_ms(&mut self.random, 10);
        let change = self.operator.change_through(victim, edit, others);
        let kill = async {
            let_pass(delay).await;
            self.recording.fault(Fault::Killed(victim));
            self.cluster.kill(victim);
        };
        tokio::join!(change, kill);
    }

    /// Revokes a password and changes rights. Returns a change that restores those rights.
    async fn revoke(&mut self, healthy: &[NodeId]) -> Edit {
        let revocation = self.operator.edits.revocation();
        self.operator.change(revocation, healthy).await;
        let (edit, undo) = self.operator.edits.new_rights();
        self.operator.change(edit, healthy).await;
        if one_in(&mut self.random, 4) {
            for _ in 0..CHANGES_OF_LONG_FAULT {
                let edit = self.operator.edits.any();
                self.operator.change(edit, healthy).await;
            }
        }
        undo
    }

    /// Waits until these nodes can send a new replica only a snapshot.
    async fn wait_until_logs_are_purged(&self, nodes: &[NodeId]) {
        for node in nodes {
            for shard in 0..self.cluster.shards() {
                let what = format!("node {node} has purged the log of shard {shard}");
                wait_until(&what, READY_WITHIN, async || {
                    self.cluster.has_purged(*node, shard, PURGED_INDEX).await
                })
                .await;
            }
        }
    }

    async fn wait_until_snapshots_are_installed(&self, node: NodeId) {
        let what = format!("node {node} has installed a snapshot of each shard");
        wait_until(&what, READY_WITHIN, async || {
            let name = "holdfast_raft_snapshots_total";
            let installed = self.cluster.metric(node, name, ("event", "installed"));
            installed.await >= f64::from(self.cluster.shards())
        })
        .await;
    }
}

async fn recover(cluster: &mut Cluster, recording: &Recording, plan: Plan, victim: NodeId) {
    match plan {
        Plan::Kill | Plan::Empty => {
            cluster.restart(victim);
            recording.fault(Fault::Restarted(victim));
        }
        Plan::Stop => {
            let_pass(STALE_FOR).await;
            cluster.wake(victim);
            recording.fault(Fault::Woken(victim));
        }
        Plan::Partition | Plan::Lag => {
            let_pass(STALE_FOR).await;
            cluster.heal();
            recording.fault(Fault::Healed);
        }
    }
}
