//! A cluster of real broker processes on loopback that can be started, killed, suspended and
//! restarted.
//!
//! Node ids start at 1. All nodes exit when the [`Cluster`] is dropped. If the test panics, the
//! client history, the seed and the tails of the nodes' logs are printed.

mod binary;
mod disks;
mod links;
mod measure;
mod network;
mod node;
mod processes;
mod resolver;
mod restore;
mod thresholds;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};

pub use self::binary::binary_under_test;
pub use self::disks::Disk;
use self::links::Links;
pub use self::network::{Duplicate, Firewall};
use self::node::{Node, configuration_path};
use self::resolver::Resolver;
pub use self::thresholds::{ReachedThresholds, Thresholds};
use crate::history::History;
use crate::http;
use crate::process::{Process, tail};
use crate::proxy::{Mode, Way};
use crate::scale::Random;
use crate::shim::Shim;
use crate::wait::wait_until;

/// A node's id.
pub type NodeId = u16;

/// Clusters that may run at once in this test process: more would measure the machine, not us.
const CLUSTERS_MAX: u32 = 2;
static CLUSTERS: Semaphore = Semaphore::const_new(CLUSTERS_MAX as usize);

/// More shards than nodes, so that every node leads some shards and follows in others.
pub const SEVERAL_SHARDS: u16 = 4;

/// Timeout for all nodes of a new or healed cluster to become ready, on a busy machine.
pub const READY_WITHIN: Duration = Duration::from_secs(60);
/// Until a process has ended after SIGTERM.
const ENDED_WITHIN: Duration = Duration::from_secs(60);
/// For the admin port of a running node: a slow response must not read as "not ready" or as 0.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Lines of history, and of each node's log, that a failing test prints.
const HISTORY_LINES_MAX: usize = 2_000;
const LOG_LINES_MAX: usize = 100;

/// How a cluster is set up.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The binary `holdfast`.
    pub binary: PathBuf,
    /// The number of nodes; ids start at 1.
    pub nodes: u16,
    /// The number of initial members; the remaining nodes are added later.
    pub founders: u16,
    /// The number of shards.
    pub shards: u16,
    /// The broker's limit on messages in flight to one client.
    pub inflight_max: u16,
    /// Additional lines of the `[limits]` section; further sections may follow.
    pub limits: &'static str,
    /// The number of log entries after which a shard's log is compacted.
    pub snapshot_after: u64,
    /// Additional lines of the `[storage]` section.
    pub storage: &'static str,
    /// Lines of the `[auth]` section; further sections may follow.
    pub auth: String,
    /// Additional lines of the `[cluster]` section; further sections may follow.
    pub cluster: String,
    /// Additional `[[listener]]` sections.
    pub listeners: String,
    /// Additional lines of the `[admin]` section.
    pub admin: String,
    /// `log.level`.
    pub log: &'static str,
    /// Additional environment variables of each node.
    pub environment: &'static [(&'static str, &'static str)],
    /// The internal thresholds of the nodes.
    pub thresholds: Thresholds,
    /// No other cluster may run concurrently; for tests that measure memory, CPU time or pauses.
    pub alone: bool,
    /// Many tests share the cluster, and it is exempt from the concurrency limit: the caller limits
    /// the number of such clusters.
    pub shared: bool,
    /// Nodes start with the fsync shim.
    pub shim: bool,
    /// The shim copies all synced data, which a simulated power failure needs.
    pub mirror: bool,
    /// Nodes are started, and are not expected to become ready.
    pub unready: bool,
    /// Nodes reach each other through proxies, so that links can be cut. Each has its own IP
    /// address.
    pub proxied: bool,
    /// Nodes know each other by host name, so that IP addresses can change. Implies `proxied`.
    pub named: bool,
    /// An archive with the initial data directories; see [`Cluster::pack_directories`].
    pub directories: Option<PathBuf>,
}

impl ClusterOptions {
    /// The default cluster with [`SEVERAL_SHARDS`], for tests of what happens between shards.
    #[must_use]
    pub fn sharded() -> Self {
        Self {
            shards: SEVERAL_SHARDS,
            ..Self::default()
        }
    }
}

impl Default for ClusterOptions {
    /// Three nodes of [`binary_under_test`], one shard, 100 messages in flight.
    fn default() -> Self {
        Self {
            binary: binary_under_test(),
            nodes: 3,
            founders: u16::MAX,
            shards: 1,
            inflight_max: 100,
            limits: "",
            snapshot_after: 100_000,
            storage: "",
            auth: "anonymous = \"loopback\"".to_owned(),
            cluster: String::new(),
            listeners: String::new(),
            admin: String::new(),
            log: "info",
            environment: &[],
            thresholds: Thresholds::Production,
            alone: false,
            shared: false,
            shim: false,
            mirror: true,
            unready: false,
            proxied: false,
            named: false,
            directories: None,
        }
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    name: &'static str,
    options: ClusterOptions,
    nodes: BTreeMap<NodeId, Node>,
    links: Option<Links>,
    history: History,
    random: Random,
    directory: TempDir,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Cluster {
    /// Starts all nodes and waits until each is ready. `name` is that of the test.
    ///
    /// # Panics
    /// When a node can't be started or does not become ready.
    pub async fn start(name: &'static str, options: ClusterOptions) -> Self {
        let founders = Vec::from_iter(1..=options.nodes.min(options.founders));
        let mut cluster = Self::launch(name, options, &founders).await;
        cluster.wait_ready().await;
        cluster
    }

    /// Configures all nodes, and starts those in `started` without waiting for them.
    ///
    /// # Panics
    /// When a node can't be started.
    pub async fn launch(name: &'static str, options: ClusterOptions, started: &[NodeId]) -> Self {
        let permit = if options.shared {
            None
        } else {
            let permits = if options.alone { CLUSTERS_MAX } else { 1 };
            let permit = CLUSTERS.acquire_many(permits).await;
            Some(permit.expect("the semaphore is never closed"))
        };
        let directory = tempfile::Builder::new().prefix("holdfast-test-").tempdir();
        let directory = directory.expect("the temporary directory is writable");
        if let Some(directories) = &options.directories {
            tar(&["-xzf"], directories, directory.path(), &[]);
        }
        let random = Random::from_environment();
        let ids = 1..=options.nodes;
        let nodes: BTreeMap<NodeId, Node> = ids
            .map(|id| (id, Node::new(id, &options, directory.path(), random.seed())))
            .collect();
        let links = (options.proxied || options.named).then(|| {
            let nodes = nodes.iter().map(|(id, node)| (*id, node.cluster.address()));
            let resolver = Resolver::new(directory.path());
            Links::new(&nodes.collect::<Vec<_>>(), resolver, options.named)
        });
        let history = History::new();
        let mut cluster = Self {
            name,
            options,
            nodes,
            links,
            history,
            random,
            directory,
            _permit: permit,
        };
        cluster.write_configurations();
        let founders: Vec<_> = (1..=cluster.options.nodes.min(cluster.options.founders)).collect();
        for id in &founders {
            cluster.list_peers(*id, &founders);
        }
        for id in started {
            cluster.spawn(*id);
        }
        cluster
    }

    /// The ids of all nodes, running or not.
    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// All nodes except `id`, starting with the one after it.
    #[must_use]
    pub fn others(&self, id: NodeId) -> Vec<NodeId> {
        let ids = self.ids();
        let (before, after): (Vec<_>, Vec<_>) = ids
            .into_iter()
            .filter(|other| *other != id)
            .partition(|other| *other < id);
        after.into_iter().chain(before).collect()
    }

    /// A node's admin port.
    #[must_use]
    pub fn admin(&self, id: NodeId) -> SocketAddr {
        self.node(id).admin.address()
    }

    /// A node's MQTT address.
    #[must_use]
    pub fn mqtt(&self, id: NodeId) -> SocketAddr {
        self.node(id).mqtt.address()
    }

    /// The MQTT addresses of all nodes except `id`.
    #[must_use]
    pub fn mqtt_of_others(&self, id: NodeId) -> Vec<SocketAddr> {
        self.others(id)
            .into_iter()
            .map(|other| self.mqtt(other))
            .collect()
    }

    /// The MQTT addresses of all nodes, starting with node `first`.
    #[must_use]
    pub fn mqtt_from(&self, first: NodeId) -> Vec<SocketAddr> {
        std::iter::once(first)
            .chain(self.others(first))
            .map(|id| self.mqtt(id))
            .collect()
    }

    /// The history that all clients of this test share.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// This test's random number generator.
    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Shards of this cluster.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.options.shards
    }

    /// The binary that the cluster was started with.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.options.binary
    }

    /// A node's data directory.
    #[must_use]
    pub fn data_dir(&self, id: NodeId) -> &Path {
        &self.node(id).data_dir
    }

    /// Packs the data directories of all nodes, which must be stopped, into a `.tar.gz`.
    ///
    /// # Panics
    /// When a node runs, or `tar` fails.
    pub fn pack_directories(&self, archive: &Path) {
        assert!(self.running().is_empty(), "a node still writes");
        let names = self.nodes.values().map(|node| {
            let name = node.data_dir.file_name().expect("it has a name");
            name.to_str().expect("it is made of ASCII").to_owned()
        });
        let flags = ["--owner=0", "--group=0", "-czf"];
        let names: Vec<_> = names.collect();
        tar(&flags, archive, self.directory.path(), &names);
    }

    /// A node's shim.
    ///
    /// # Panics
    /// When the cluster was started without shims.
    #[must_use]
    pub fn shim(&self, id: NodeId) -> &Shim {
        self.node(id)
            .shim
            .as_ref()
            .expect("this cluster was started with the shim")
    }

    /// kill -9; returns when the process is gone.
    pub fn kill(&mut self, id: NodeId) -> Instant {
        self.history.note(format!("kill -9 node {id}"));
        let node = self.node_mut(id);
        node.suspended = false;
        let at = node.process.take().map(|mut process| process.kill());
        self.is_gone(id);
        at.unwrap_or_else(Instant::now)
    }

    /// Removes the data directory of a stopped node.
    ///
    /// # Panics
    /// When there is none.
    pub fn empty_disk(&self, id: NodeId) {
        self.history
            .note(format!("the disk of node {id} is emptied"));
        std::fs::remove_dir_all(self.data_dir(id)).expect("the directory is there");
    }

    /// Kills all nodes with SIGKILL, so that none observes another's exit.
    pub fn kill_all(&mut self) {
        self.history.note("kill -9 of all nodes");
        for node in self.nodes.values_mut() {
            if let Some(process) = &mut node.process {
                process.kill_without_waiting();
            }
        }
        for id in self.ids() {
            let node = self.node_mut(id);
            node.suspended = false;
            node.process = None;
            self.is_gone(id);
        }
    }

    /// Starts a node that was killed. Does not wait for it to be ready.
    ///
    /// # Panics
    /// When it is running.
    pub fn restart(&mut self, id: NodeId) {
        self.history.note(format!("restart node {id}"));
        self.spawn(id);
    }

    /// Sets the binary for a node's next start.
    ///
    /// # Panics
    /// When the node runs.
    pub fn use_binary(&mut self, id: NodeId, binary: &Path) {
        assert!(!self.is_started(id), "node {id} runs already");
        self.history
            .note(format!("node {id} becomes {}", binary.display()));
        binary.clone_into(&mut self.node_mut(id).options.binary);
    }

    /// Starts all nodes that are not running and waits until each is ready.
    pub async fn restart_all(&mut self) {
        for id in self.ids() {
            if self.node(id).process.is_none() {
                self.restart(id);
            }
        }
        self.wait_ready().await;
    }

    /// A node's configuration file.
    #[must_use]
    pub fn configuration(&self, id: NodeId) -> PathBuf {
        configuration_path(self.directory.path(), id)
    }

    /// Changes the configuration of a node that is not running.
    ///
    /// # Panics
    /// When its file is not there.
    pub fn configure(&self, id: NodeId, change: impl FnOnce(String) -> String) {
        assert!(!self.is_started(id), "node {id} has read its file already");
        let path = configuration_path(self.directory.path(), id);
        let text = std::fs::read_to_string(&path).expect("it was written");
        std::fs::write(&path, change(text)).expect("it is writable");
    }

    /// A node's entry in `cluster.peers`.
    #[must_use]
    pub fn peer(&self, id: NodeId) -> String {
        format!("{id}@{}", self.advertised(id))
    }

    /// Sets the nodes listed in `cluster.peers` of a stopped node.
    ///
    /// # Panics
    /// When its file is not there.
    pub fn list_peers(&self, id: NodeId, peers: &[NodeId]) {
        let peers: Vec<String> = peers
            .iter()
            .map(|id| format!("{:?}", self.peer(*id)))
            .collect();
        self.configure(id, |text| {
            let lines = text.lines().map(|line| match line.starts_with("peers = ") {
                true => format!("peers = [{}]", peers.join(", ")),
                false => line.to_owned(),
            });
            lines.collect::<Vec<_>>().join("\n")
        });
    }

    /// Suspends a node with SIGSTOP: the process stays alive, but neither reads nor responds.
    ///
    /// # Panics
    /// When it does not stop.
    pub async fn suspend(&mut self, id: NodeId) {
        let node = self.node_mut(id);
        node.suspended = true;
        if let Some(process) = &mut node.process {
            process.suspend().await;
        }
        self.history.note(format!("SIGSTOP node {id}"));
    }

    /// SIGCONT.
    pub fn wake(&mut self, id: NodeId) {
        self.history.note(format!("SIGCONT node {id}"));
        self.signal(id, Signal::CONT);
        self.node_mut(id).suspended = false;
    }

    /// Resets all connections that node `from` opened to node `to`, and every new one. Those that
    /// `to` opened to `from` stay.
    ///
    /// # Panics
    /// When the cluster was not started with `proxied`.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.history
            .note(format!("cut: {from} can't connect to {to}"));
        let link = self.links().link(from, to);
        link.refuse(true);
        link.cut();
    }

    /// Stalls all traffic from node `from` to node `to`, regardless of which opened the connection.
    /// The opposite direction is unaffected.
    ///
    /// # Panics
    /// When the cluster was not started with `proxied`.
    pub fn stall(&mut self, from: NodeId, to: NodeId) {
        self.history
            .note(format!("stall: nothing from {from} reaches {to}"));
        self.set_mode(from, to, Mode::Stall);
    }

    /// Sets the mode for traffic from node `from` to node `to`, regardless of which opened the
    /// connection.
    ///
    /// # Panics
    /// When the cluster was not started with `proxied`.
    pub fn set_mode(&mut self, from: NodeId, to: NodeId, mode: Mode) {
        let links = self.links();
        links.link(from, to).set(Way::There, mode);
        links.link(to, from).set(Way::Back, mode);
    }

    /// Restores all links.
    ///
    /// # Panics
    /// When the cluster was not started with `proxied`.
    pub fn heal(&mut self) {
        self.history.note("all links heal");
        for link in self.links().all() {
            link.heal();
        }
    }

    fn links(&self) -> &Links {
        self.links
            .as_ref()
            .expect("this cluster was started with proxies")
    }

    fn links_mut(&mut self) -> &mut Links {
        self.links
            .as_mut()
            .expect("this cluster was started with proxies")
    }

    /// Changes a node's configuration file, for its next start or [`hang_up`](Self::hang_up).
    ///
    /// # Panics
    /// When the file can't be changed.
    pub fn reconfigure(&self, id: NodeId, change: impl FnOnce(String) -> String) {
        let path = configuration_path(self.directory.path(), id);
        let text = std::fs::read_to_string(&path).expect("it was written");
        std::fs::write(path, change(text)).expect("it is writable");
    }

    /// SIGHUP.
    pub fn hang_up(&mut self, id: NodeId) {
        self.history.note(format!("SIGHUP node {id}"));
        self.signal(id, Signal::HUP);
    }

    /// SIGTERM.
    pub fn terminate(&mut self, id: NodeId) {
        self.history.note(format!("SIGTERM node {id}"));
        self.signal(id, Signal::TERM);
    }

    /// Replaces the `[auth]` section in every node's configuration, without reloading running
    /// nodes.
    pub fn set_auth(&mut self, auth: String) {
        self.options.auth = auth;
        self.write_configurations();
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    /// When it does not.
    pub async fn terminate_and_wait(&mut self, id: NodeId) {
        self.terminate(id);
        if let Some(mut process) = self.node_mut(id).process.take() {
            let ended = process.wait_exit(ENDED_WITHIN).await;
            assert!(
                ended.is_some(),
                "node {id} did not end:\n{}",
                process.log_tail(LOG_LINES_MAX)
            );
        }
        self.is_gone(id);
    }

    /// Waits until every running node responds to `/readyz` with 200.
    ///
    /// # Panics
    /// When one does not, or exits.
    pub async fn wait_ready(&mut self) {
        for id in self.running() {
            self.wait_node_ready(id).await;
        }
    }

    /// Waits until one node responds to `/readyz` with 200.
    ///
    /// # Panics
    /// When it does not, or exits.
    pub async fn wait_node_ready(&mut self, id: NodeId) {
        let admin = self.node(id).admin.address();
        let probe = if self.options.unready {
            "/startupz"
        } else {
            "/readyz"
        };
        let process = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
            .expect("it runs");
        let took = wait_until(&format!("node {id} is ready"), READY_WITHIN, async || {
            if let Some(status) = process.exit_status() {
                panic!(
                    "node {id} ended with {status}:\n{}",
                    process.log_tail(LOG_LINES_MAX)
                );
            }
            matches!(http::get(admin, probe).await, Some((200, _)))
        })
        .await;
        self.history
            .note(format!("node {id} is ready after {took:?}"));
    }

    /// Whether a node currently responds to `/readyz` with 200.
    pub async fn is_ready(&self, id: NodeId) -> bool {
        matches!(self.get(id, "/readyz").await, Some((200, _)))
    }

    /// `GET` against a node's admin port; `None` if the node is suspended or does not listen.
    pub async fn get(&self, id: NodeId, path: &str) -> Option<(u16, String)> {
        let node = self.node(id);
        if node.suspended {
            return http::get(node.admin.address(), path).await;
        }
        http::get_within(node.admin.address(), path, RESPONSE_TIMEOUT).await
    }

    /// A node's metrics; empty if it does not respond.
    pub async fn metrics(&self, id: NodeId) -> Vec<http::Sample> {
        self.get(id, "/metrics")
            .await
            .map(|(_, text)| http::parse_metrics(&text))
            .unwrap_or_default()
    }

    /// The leader of every shard, once each shard has exactly one among the running nodes.
    ///
    /// # Panics
    /// When a shard has none.
    pub async fn leaders(&self) -> BTreeMap<u16, NodeId> {
        let mut leaders = BTreeMap::new();
        wait_until("every shard has one leader", READY_WITHIN, async || {
            leaders = self.claimed_leaders().await;
            leaders.len() == usize::from(self.options.shards)
        })
        .await;
        self.history
            .note(format!("leaders (shard: node): {leaders:?}"));
        leaders
    }

    async fn claimed_leaders(&self) -> BTreeMap<u16, NodeId> {
        let mut claims: BTreeMap<u16, Vec<NodeId>> = BTreeMap::new();
        for id in self.running() {
            let samples = self.metrics(id).await;
            for sample in samples.iter().filter(|sample| is_leader(sample)) {
                if let Some(shard) = sample
                    .labels
                    .get("shard")
                    .and_then(|text| text.parse().ok())
                {
                    claims.entry(shard).or_default().push(id);
                }
            }
        }
        claims
            .into_iter()
            .filter_map(|(shard, nodes)| (nodes.len() == 1).then(|| (shard, nodes[0])))
            .collect()
    }

    /// Whether a node's process exists, even if suspended.
    #[must_use]
    pub fn is_started(&self, id: NodeId) -> bool {
        self.node(id).process.is_some()
    }

    /// The nodes that run and are not suspended.
    #[must_use]
    pub fn running(&self) -> Vec<NodeId> {
        let running = self
            .nodes
            .iter()
            .filter(|(_, node)| node.process.is_some() && !node.suspended);
        running.map(|(id, _)| *id).collect()
    }

    /// The tail of a node's log.
    #[must_use]
    pub fn node_log(&self, id: NodeId) -> String {
        tail(&self.node(id).options.log, LOG_LINES_MAX)
    }

    /// Waits until a node has logged `text`. A line can be written after the response that it explains.
    ///
    /// # Panics
    /// When the text does not appear.
    pub async fn wait_logged(&self, id: NodeId, text: &str) {
        wait_until(text, READY_WITHIN, async || {
            std::fs::read_to_string(self.log_file(id)).is_ok_and(|log| log.contains(text))
        })
        .await;
    }

    /// The path of a node's log, which covers all its starts.
    #[must_use]
    pub fn log_file(&self, id: NodeId) -> &Path {
        &self.node(id).options.log
    }

    fn signal(&mut self, id: NodeId, signal: Signal) {
        if let Some(process) = &mut self.node_mut(id).process {
            process.signal(signal);
        }
    }

    fn spawn(&mut self, id: NodeId) {
        let node = self.node(id);
        assert!(node.process.is_none(), "node {id} runs already");
        if let Some(shim) = &node.shim {
            shim.begin_incarnation();
        }
        let mut options = node.options.clone();
        if let Some(links) = &self.links {
            links.extend(id, &mut options.environment);
        }
        let process = Process::start(&options);
        let number = process.id();
        self.node_mut(id).process = Some(process);
        if let Some(links) = &self.links {
            links.processes.insert(number, id);
            links.listen(id, true);
        }
    }

    /// A node's process ended.
    fn is_gone(&self, id: NodeId) {
        if let Some(links) = &self.links {
            links.listen(id, false);
            links.processes.prune();
        }
    }

    fn node(&self, id: NodeId) -> &Node {
        self.nodes
            .get(&id)
            .unwrap_or_else(|| panic!("there is no node {id}"))
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes
            .get_mut(&id)
            .unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Where other nodes reach this one.
    fn advertised(&self, id: NodeId) -> String {
        match &self.links {
            Some(links) => links.address(id),
            None => self.node(id).cluster.address().to_string(),
        }
    }

    fn write_configurations(&self) {
        let peers: Vec<String> = self
            .nodes
            .keys()
            .map(|id| format!("{:?}", self.peer(*id)))
            .collect();
        let peers = peers.join(", ");
        for (id, node) in &self.nodes {
            let text = node.configuration(*id, (&self.advertised(*id), &peers), &self.options);
            std::fs::write(configuration_path(self.directory.path(), *id), text)
                .expect("it is writable");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            crate::skip::report(&self.failure());
        }
    }
}

impl Cluster {
    /// What is printed of a failed test; everything is kept in files as well.
    fn failure(&self) -> String {
        let (name, seed) = (self.name, self.random.seed());
        let history = self.history.render(HISTORY_LINES_MAX);
        let mut text = format!("\n==== {name} failed ====\n{history}");
        for (id, node) in &self.nodes {
            let log = tail(&node.options.log, LOG_LINES_MAX);
            text.push_str(&format!("---- end of the log of node {id} ----\n{log}\n"));
        }
        let directory = std::env::temp_dir().join(format!("holdfast-failed-{name}-{seed}"));
        let kept = match self.keep_files(&directory) {
            Ok(()) => directory.display().to_string(),
            Err(error) => format!("not kept: {error}"),
        };
        text.push_str(&format!("---- whole history and logs: {kept} ----\n"));
        let again = format!("HOLDFAST_TEST_SEED={seed} make test ONLY={name}");
        text.push_str(&format!("---- again: {again} ----"));
        text
    }

    /// Copies the client history and the logs of the nodes to a directory.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn keep_files(&self, directory: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(directory)?;
        std::fs::write(
            directory.join("history.txt"),
            self.history.render(usize::MAX),
        )?;
        for entry in std::fs::read_dir(self.directory.path())? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|end| end == "log") {
                std::fs::copy(entry.path(), directory.join(entry.file_name()))?;
            }
        }
        Ok(())
    }
}

/// Packs or unpacks an archive in `directory`.
fn tar(flags: &[&str], archive: &Path, directory: &Path, names: &[String]) {
    let mut command = std::process::Command::new("tar");
    command.args(flags).arg(archive).arg("-C").arg(directory);
    let status = command.args(names).status().expect("tar is installed");
    assert!(status.success(), "{command:?}: {status}");
}

fn is_leader(sample: &http::Sample) -> bool {
    let is_role = sample.name == "holdfast_raft_role";
    is_role
        && sample
            .labels
            .get("role")
            .is_some_and(|role| role == "leader")
        && sample.value > 0.5
}
