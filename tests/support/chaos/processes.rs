//! Nodes as local processes started for the run, which support more faults than containers.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use super::faults::Kind;
use crate::cluster::{Cluster, ClusterOptions, NodeId};
use crate::wait::wait_until;

/// Those that serve at the beginning; one more waits to be added.
const MEMBERS: u16 = 3;
/// A change of the members may wait for a node that lags.
const ANSWERED_WITHIN: Duration = Duration::from_secs(120);

/// A cluster of our own.
#[derive(Debug)]
pub(super) struct Processes {
    cluster: Cluster,
    binary: PathBuf,
    /// The node that is no member, and does not run.
    spare: NodeId,
}

impl Processes {
    pub(super) async fn start(binary: &Path) -> Self {
        let options = ClusterOptions {
            nodes: MEMBERS + 1,
            founders: MEMBERS,
            proxied: true,
            binary: binary.to_owned(),
            ..ClusterOptions::sharded()
        };
        Self {
            cluster: Cluster::start("reliability", options).await,
            binary: binary.to_owned(),
            spare: MEMBERS + 1,
        }
    }

    fn node(&self, place: usize) -> NodeId {
        let members = self.cluster.ids().into_iter();
        let mut members = members.filter(|id| *id != self.spare);
        members.nth(place).expect("there are so many members")
    }

    pub(super) fn len(&self) -> usize {
        usize::from(MEMBERS)
    }

    pub(super) fn name(&self, place: usize) -> String {
        format!("node {}", self.node(place))
    }

    /// The spare node's as well: it may be a member later.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        let ids = self.cluster.ids().into_iter();
        ids.map(|id| self.cluster.mqtt(id)).collect()
    }

    pub(super) async fn wait_healthy(&mut self) {
        for id in self.cluster.running() {
            self.cluster.wait_node_ready(id).await;
        }
    }

    pub(super) async fn strike(&mut self, kind: Kind, place: usize) {
        let node = self.node(place);
        match kind {
            Kind::Kill => drop(self.cluster.kill(node)),
            Kind::KillAll => self.cluster.kill_all(),
            Kind::Stop => self.cluster.terminate_and_wait(node).await,
            Kind::Pause => self.cluster.suspend(node).await,
            Kind::Disconnect => {
                for other in self.cluster.others(node) {
                    self.cluster.stall(node, other);
                    self.cluster.stall(other, node);
                }
            }
            Kind::Empty => {
                self.cluster.kill(node);
                self.cluster.empty_disk(node);
            }
            Kind::Replace => self.replace(node).await,
        }
    }

    pub(super) fn mend(&mut self, kind: Kind, place: usize) {
        match kind {
            Kind::Kill | Kind::Stop | Kind::Empty => self.cluster.restart(self.node(place)),
            Kind::KillAll => {
                for place in 0..self.len() {
                    self.cluster.restart(self.node(place));
                }
            }
            Kind::Pause => self.cluster.wake(self.node(place)),
            Kind::Disconnect => self.cluster.heal(),
            Kind::Replace => {}
        }
    }

    /// The spare node joins with an empty disk; then `leaving` goes, and is the spare one.
    async fn replace(&mut self, leaving: NodeId) {
        let new = self.spare;
        let peer = self.cluster.peer(new);
        self.ask(leaving, &["members", "add", &peer]).await;
        self.cluster.restart(new);
        self.cluster.wait_node_ready(new).await;
        self.ask(new, &["members", "remove", &leaving.to_string()])
            .await;
        self.cluster.terminate_and_wait(leaving).await;
        self.cluster.empty_disk(leaving);
        self.spare = leaving;
    }

    /// As often as it takes: a node may lack its lease for a moment.
    async fn ask(&self, node: NodeId, arguments: &[&str]) {
        let url = format!("http://{}", self.cluster.admin(node));
        wait_until(&format!("{arguments:?}"), ANSWERED_WITHIN, async || {
            let mut command = Command::new(&self.binary);
            command.args(arguments).args(["--url", &url]);
            let output = command.output().await.expect("it starts");
            let said = String::from_utf8_lossy(&output.stderr);
            output.status.success() || said.contains("there is no node")
        })
        .await;
    }
}
