//! Firewall rules, changed addresses, and replacements of nodes that are only suspended.
//!
//! All of it needs [`ClusterOptions::proxied`](super::ClusterOptions::proxied).

use std::fs;
use std::net::SocketAddr;

use rustix::process::Signal;

use super::links::Endpoint;
use super::node::Node;
use super::{Cluster, NodeId};
use crate::proxy::{Mode, Way};

/// What a firewall does to a connection that it does not allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    /// Discards its packets: the sender runs into its timeouts.
    Drop,
    /// Discards its large packets.
    DropLarge,
    /// Resets it.
    Reject,
}

/// The process of a node that was replaced while it was suspended. Killed when dropped.
#[derive(Debug)]
pub struct Duplicate {
    id: NodeId,
    node: Node,
    _endpoint: Endpoint,
}

impl Duplicate {
    /// Its admin port.
    #[must_use]
    pub fn admin(&self) -> SocketAddr {
        self.node.admin.address()
    }

    /// Its MQTT port.
    #[must_use]
    pub fn mqtt(&self) -> SocketAddr {
        self.node.mqtt.address()
    }
}

impl Cluster {
    /// Returns the bytes that `from` has sent on its own connections to `to`.
    ///
    /// # Panics
    /// When the cluster was not started with `proxied`.
    pub fn carried(&mut self, from: NodeId, to: NodeId) -> u64 {
        self.links().link(from, to).carried_there()
    }

    /// Blocks the connections that node `from` opens to node `to`, also established ones, until
    /// [`heal`](Self::heal). Those that `to` opens to `from` keep working in both directions.
    pub fn block(&mut self, from: NodeId, to: NodeId, firewall: Firewall) {
        match firewall {
            Firewall::Reject => self.cut(from, to),
            Firewall::DropLarge => {
                self.history
                    .note(format!("drop: large packets from {from} to {to}"));
                self.links()
                    .link(from, to)
                    .set(Way::There, Mode::StallLarge);
            }
            Firewall::Drop => {
                self.history
                    .note(format!("drop: connections from {from} to {to}"));
                for way in [Way::There, Way::Back] {
                    self.links().link(from, to).set(way, Mode::Stall);
                }
            }
        }
    }

    /// Gives a stopped node another cluster port, in all configuration files too. Running nodes
    /// know nothing of it before `holdfast members add`.
    ///
    /// # Panics
    /// When the node runs.
    pub fn change_port(&mut self, id: NodeId) {
        assert!(!self.is_started(id), "node {id} is running");
        drop(self.relocate_port(id));
    }

    /// Gives a stopped node another IP address, as a new pod gets. Its name resolves to the old
    /// address, where nothing responds, until [`update_dns`](Self::update_dns).
    ///
    /// # Panics
    /// When the node runs, or the cluster has no host names.
    pub fn change_ip(&mut self, id: NodeId) {
        assert!(!self.is_started(id), "node {id} is running");
        let old = self.relocate_ip(id);
        self.links_mut().abandon(id, old);
    }

    /// The cached DNS record of a node expires: its name resolves to its current address.
    pub fn update_dns(&mut self, id: NodeId) {
        self.history
            .note(format!("the DNS record of node {id} is updated"));
        self.links_mut().update_dns(id);
    }

    /// Replaces a suspended node with a new machine that has an empty disk, and returns the old
    /// one. The new one is not started. With host names it has the same name and another IP
    /// address; otherwise it has another cluster port, which requires `holdfast members add`.
    ///
    /// # Panics
    /// When the node is not suspended.
    pub fn replace_suspended(&mut self, id: NodeId) -> Duplicate {
        assert!(self.node(id).suspended, "node {id} is not suspended");
        self.history
            .note(format!("node {id} is replaced by an empty one"));
        let machine = tempfile::tempdir_in(self.directory.path());
        let machine = machine.expect("the directory is writable").keep();
        let mut new = Node::new(id, &self.options, &machine, self.random.seed());
        let old = self.node(id);
        new.options.arguments.clone_from(&old.options.arguments);
        new.options.log.clone_from(&old.options.log);
        // The old process keeps writing to the renamed file.
        let renamed = old.options.log.with_extension("replaced.log");
        fs::rename(&old.options.log, renamed).expect("the node has a log");
        fs::write(&new.options.log, "").expect("the directory is writable");
        let mut node = std::mem::replace(self.node_mut(id), new);
        node.suspended = false;
        self.rewrite_locations(id, &node);
        let endpoint = if self.options.named {
            let endpoint = self.relocate_ip(id);
            self.update_dns(id);
            endpoint
        } else {
            self.relocate_port(id)
        };
        Duplicate {
            id,
            node,
            _endpoint: endpoint,
        }
    }

    /// SIGCONT for a replaced process.
    pub fn wake_duplicate(&self, duplicate: &mut Duplicate) {
        self.history
            .note(format!("SIGCONT the replaced node {}", duplicate.id));
        if let Some(process) = &mut duplicate.node.process {
            process.signal(Signal::CONT);
        }
    }

    /// Kills a replaced process. Its stopped replacement takes over its MQTT and admin ports, so
    /// that clients with a fixed list of addresses find the node again.
    ///
    /// # Panics
    /// When the replacement runs.
    pub fn retire(&mut self, mut duplicate: Duplicate) {
        let (id, old) = (duplicate.id, &mut duplicate.node);
        assert!(!self.is_started(id), "node {id} is running");
        self.history.note(format!("kill -9 the replaced node {id}"));
        old.process = None;
        let node = self.node_mut(id);
        std::mem::swap(&mut node.mqtt, &mut old.mqtt);
        std::mem::swap(&mut node.admin, &mut old.admin);
        self.rewrite_locations(id, old);
    }

    /// Replaces the ports and the directory of `old` in the node's configuration file.
    fn rewrite_locations(&self, id: NodeId, old: &Node) {
        let locations = |node: &Node| {
            let ports = [&node.mqtt, &node.cluster, &node.admin];
            let addresses = ports.map(|port| port.address().to_string());
            let directory = node.data_dir.display().to_string();
            addresses.into_iter().chain([directory])
        };
        let changes = locations(old).zip(locations(self.node(id)));
        self.reconfigure(id, |text| {
            changes.fold(text, |text, (old, new)| text.replace(&old, &new))
        });
    }

    fn relocate_port(&mut self, id: NodeId) -> Endpoint {
        let (old, target) = (self.advertised(id), self.node(id).cluster.address());
        let endpoint = self.links_mut().change_port(id, target);
        let new = self.advertised(id);
        self.history
            .note(format!("node {id} moves from {old} to {new}"));
        for node in self.ids() {
            self.reconfigure(node, |text| text.replace(&old, &new));
        }
        endpoint
    }

    fn relocate_ip(&mut self, id: NodeId) -> Endpoint {
        let target = self.node(id).cluster.address();
        let endpoint = self.links_mut().change_ip(id, target);
        let ip = self.links().ip(id);
        self.history
            .note(format!("node {id} gets the IP address {ip}"));
        endpoint
    }
}
