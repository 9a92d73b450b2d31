//! Membership changes. The remaining nodes must serve throughout.

use std::time::Duration;

use testkit::cluster::READY_WITHIN;
use testkit::monitor::Event;
use testkit::recording::Fault;
use testkit::{NodeId, wait_until};

use crate::faults::Nemesis;
use crate::plans::shuffle;

/// Acknowledgements of each member in a row, about a second in all.
const SETTLED_AFTER_ROUNDS: u32 = 5;

impl Nemesis<'_> {
    /// A spare node joins, and `leaving` becomes a spare one.
    pub(crate) async fn replace(&mut self, leaving: NodeId) {
        self.ready().await;
        let added = self.add(1).await;
        self.remove(added[0], &[leaving]).await;
    }

    pub(crate) async fn grow_and_shrink(&mut self) {
        let since = self.settle().await;
        let founders = self.members();
        self.add(2).await;
        let mut members = self.members();
        shuffle(&mut members, self.cluster.random());
        let (leaving, staying) = members.split_at(2);
        self.remove(staying[0], leaving).await;
        let mut staying = staying.to_vec();
        staying.retain(|node| founders.contains(node));
        self.judge_steady(since, &staying).await;
    }

    pub(crate) async fn shrink_and_grow(&mut self, staying: NodeId) {
        let since = self.settle().await;
        let mut leaving = self.members();
        leaving.retain(|node| *node != staying);
        self.remove(staying, &leaving).await;
        self.judge_steady(since, &[staying]).await;

        // A single node adds only nodes that its `cluster.peers` lists.
        self.terminate(staying).await;
        self.cluster.list_peers(staying, &self.cluster.ids());
        self.cluster.restart(staying);
        self.record(Fault::Restarted(staying));
        let since = self.settle().await;
        self.add(2).await;
        self.judge_steady(since, &[staying]).await;
    }

    /// Waits until every member serves; returns the monitor's time.
    pub(crate) async fn settle(&mut self) -> Duration {
        self.ready().await;
        // A node that was just woken may acknowledge once more before it learns that it was
        // declared down, and disconnects its clients.
        wait_until(
            "no member disconnects its clients",
            READY_WITHIN,
            async || {
                let since = self.monitor.now();
                for _ in 0..SETTLED_AFTER_ROUNDS {
                    self.monitor.wait_acknowledged(&self.members()).await;
                }
                self.monitor.disconnected_since(since).is_empty()
            },
        )
        .await;
        self.monitor.now()
    }

    /// Adds spare nodes with empty disks, and returns them once they serve.
    async fn add(&mut self, count: usize) -> Vec<NodeId> {
        let mut added = self.cluster.ids();
        added.retain(|node| !self.inventory.members.contains(node));
        shuffle(&mut added, self.cluster.random());
        added.truncate(count);
        let peers: Vec<String> = added.iter().map(|id| self.cluster.peer(*id)).collect();
        let mut arguments = vec!["members", "add"];
        arguments.extend(peers.iter().map(String::as_str));
        self.ask(self.inventory.members[0], &arguments).await;
        self.inventory.members.extend(&added);
        for node in &added {
            self.restart(*node);
        }
        self.ready().await;
        for node in &added {
            self.monitor.record(*node, Event::Joined);
        }
        added
    }

    /// Removes members with one command, stops them and empties their disks.
    async fn remove(&mut self, asked: NodeId, leaving: &[NodeId]) {
        for node in leaving {
            self.monitor.record(*node, Event::Left);
            // It sends its clients away as a stopping node does.
            self.record(Fault::Terminated(*node));
        }
        let ids: Vec<String> = leaving.iter().map(ToString::to_string).collect();
        let mut arguments = vec!["members", "remove"];
        arguments.extend(ids.iter().map(String::as_str));
        self.ask(asked, &arguments).await;
        for node in leaving {
            self.terminate(*node).await;
            self.cluster.empty_disk(*node);
        }
        let members = &mut self.inventory.members;
        members.retain(|node| !leaving.contains(node));
    }
}
