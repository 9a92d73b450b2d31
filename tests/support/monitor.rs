//! Monitors a cluster during a fault: which nodes acknowledge, and what `holdfast status` reports.
//!
//! Each node has a probe, a client that publishes at QoS 1 and subscribes to the messages of all
//! probes. A persistent session in every shard also subscribes, so one PUBACK requires a commit in
//! every shard and a response from every node that is not declared down. [`availability`] and
//! [`status`] check the observations; both are pure.

pub mod availability;
mod probe;
pub mod status;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::availability::{Requirement, Topology};
use self::timeline::Timeline;
pub use self::timeline::{Event, Observation};
use crate::cluster::READY_WITHIN;
use crate::{
    Client, Cluster, ConnectOptions, History, NodeId, Receiver, client_id_in_shard, let_pass,
    oracle, wait_until,
};

/// The default `node_down_after`, one lease and one election.
pub const FAILOVER: Duration = Duration::from_secs(5 + 1 + 1);
/// How long a node may take to notice a broken link or another history.
const DETECTION: Duration = Duration::from_secs(2);
/// Added to every limit, for a busy machine.
const ALLOWANCE: Duration = Duration::from_secs(3);
/// How long a cluster is watched once it must serve: longer than the allowance, so that an outage
/// that never ends is one.
const STEADY: Duration = Duration::from_secs(5);

/// A set of nodes.
pub type Nodes = BTreeSet<NodeId>;

/// Where a node is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    mqtt: SocketAddr,
    admin: SocketAddr,
}

/// The probes of one cluster; they stop when it is dropped.
#[derive(Debug)]
pub struct Monitor {
    /// The topic, and the prefix of all client ids.
    name: String,
    timeline: Timeline,
    ports: BTreeMap<NodeId, watch::Sender<Ports>>,
    /// The persistent subscribers, and since when all of them exist.
    subscribers: Vec<ConnectOptions>,
    subscribed_at: Duration,
    tasks: JoinSet<()>,
}

impl Monitor {
    /// Starts a probe for every node, running or not. Without persistent subscribers a PUBACK needs
    /// no commit, so this is only for a cluster that does not serve yet.
    #[must_use]
    pub fn unsubscribed(cluster: &Cluster, name: &str) -> Self {
        let timeline = Timeline::new(cluster.history());
        let (mut ports, mut tasks) = (BTreeMap::new(), JoinSet::new());
        for node in cluster.ids() {
            let (sender, watched) = watch::channel(ports_of(cluster, node));
            ports.insert(node, sender);
            let probe = probe::Probe {
                node,
                topic: name.to_owned(),
                ports: watched,
                timeline: timeline.clone(),
            };
            tasks.spawn(probe.clone().poll_status(cluster.binary().to_owned()));
            tasks.spawn(probe.publish());
        }
        Self {
            name: name.to_owned(),
            timeline,
            ports,
            subscribers: Vec::new(),
            subscribed_at: Duration::ZERO,
            tasks,
        }
    }

    /// Starts watching a cluster whose running nodes are its members; returns when all acknowledge.
    pub async fn start(cluster: &Cluster, name: &str) -> Self {
        let mut monitor = Self::unsubscribed(cluster, name);
        let members = cluster.running();
        let addresses: Vec<_> = members.iter().map(|node| cluster.mqtt(*node)).collect();
        for shard in 0..cluster.shards() {
            let id = client_id_in_shard(&format!("{name}-stored"), shard, cluster.shards());
            let options = ConnectOptions::persistent(id, ProtocolVersion::V5);
            let mut client = Client::connect_any(&addresses, &options, cluster.history()).await;
            client.subscribe(name, Qos::AtLeastOnce).await;
            client.disconnect().await;
            monitor.subscribers.push(options);
        }
        monitor.subscribed_at = monitor.now();
        for node in &members {
            monitor.record(*node, Event::Joined);
        }
        monitor.wait_acknowledged(&members).await;
        monitor
    }

    /// The time on the clock of the observations.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.timeline.now()
    }

    /// Records what only the test knows: faults, members, and foreign directories.
    pub fn record(&self, node: NodeId, event: Event) {
        self.timeline.record(node, event);
    }

    /// Moves the probes of the nodes whose MQTT and admin ports have changed.
    pub fn follow(&self, cluster: &Cluster) {
        for (node, sender) in &self.ports {
            let ports = ports_of(cluster, *node);
            sender.send_if_modified(|known| std::mem::replace(known, ports) != ports);
        }
    }

    /// The nodes that have acknowledged a message since this time.
    #[must_use]
    pub fn acknowledging_since(&self, since: Duration) -> Nodes {
        let observations = self.timeline.since(since).into_iter();
        let acknowledged = observations.filter(|one| matches!(one.event, Event::Acknowledged(_)));
        acknowledged.map(|one| one.node).collect()
    }

    /// The nodes that have reported "healthy" since this time.
    #[must_use]
    pub fn healthy_since(&self, since: Duration) -> Nodes {
        let observations = self.timeline.since(since).into_iter();
        let healthy = observations.filter(|one| matches!(one.event, Event::Healthy { .. }));
        healthy.map(|one| one.node).collect()
    }

    /// The longest time between two acknowledgements of one of these nodes since this time.
    #[must_use]
    pub fn longest_pause(&self, since: Duration, nodes: &Nodes) -> Duration {
        let mut previous = BTreeMap::new();
        let observations = self.timeline.since(since).into_iter();
        let pauses = observations
            .filter(|one| nodes.contains(&one.node) && matches!(one.event, Event::Acknowledged(_)))
            .map(|one| one.at - previous.insert(one.node, one.at).unwrap_or(since));
        pauses.max().unwrap_or_default()
    }

    /// The nodes whose probe has lost its connection since this time.
    #[must_use]
    pub fn disconnected_since(&self, since: Duration) -> Nodes {
        let observations = self.timeline.since(since).into_iter();
        let disconnected = observations.filter(|one| one.event == Event::Disconnected);
        disconnected.map(|one| one.node).collect()
    }

    /// Waits for a new acknowledgement from each of these nodes.
    ///
    /// # Panics
    /// When one does not come.
    pub async fn wait_acknowledged(&self, nodes: &[NodeId]) {
        let since = self.now();
        let what = format!("nodes {nodes:?} acknowledge");
        wait_until(&what, READY_WITHIN, async || {
            let acknowledging = self.acknowledging_since(since);
            nodes.iter().all(|node| acknowledging.contains(node))
        })
        .await;
    }

    /// Waits until a fault that started at `since` has lasted long enough for both checkers.
    pub async fn let_last(&self, since: Duration) {
        let_pass((since + FAILOVER + STEADY).saturating_sub(self.now())).await;
    }

    /// Lets a fault that started at `since` outlast [`FAILOVER`], and checks the whole period.
    /// Returns the majority that served. The clients of `exempt` nodes may be disconnected.
    ///
    /// # Errors
    /// No healthy majority served.
    pub async fn judge_fault(
        &self,
        since: Duration,
        topology: &Topology,
        exempt: &Nodes,
    ) -> Result<Nodes, availability::Violation> {
        self.let_last(since).await;
        self.judge(since, FAILOVER, topology.majorities(), exempt)
    }

    /// Watches at least until [`FAILOVER`] after `since`; all of these nodes must have served
    /// without a pause or a disconnection, because nothing that happened concerned them.
    ///
    /// # Errors
    /// One of them did not.
    pub async fn judge_steady(
        &self,
        since: Duration,
        nodes: &[NodeId],
    ) -> Result<(), availability::Violation> {
        let_pass((since + FAILOVER).saturating_sub(self.now())).await;
        let nodes: Nodes = nodes.iter().copied().collect();
        let others = &self.ports.keys().copied().collect::<Nodes>() - &nodes;
        let judged = self.judge(since, Duration::ZERO, vec![nodes], &others);
        judged.map(drop)
    }

    fn judge(
        &self,
        from: Duration,
        failover: Duration,
        majorities: Vec<Nodes>,
        exempt: &Nodes,
    ) -> Result<Nodes, availability::Violation> {
        let requirement = Requirement {
            from,
            until: self.now(),
            failover,
            allowance: ALLOWANCE,
            majorities,
            exempt: exempt.clone(),
        };
        availability::check(&self.timeline.since(from), &requirement)
    }

    /// All incorrect "healthy" reports so far.
    #[must_use]
    pub fn judge_status(&self) -> Vec<status::Violation> {
        let limits = status::Limits {
            detection: DETECTION + ALLOWANCE,
            allowance: ALLOWANCE,
            until: self.now(),
        };
        status::check(&self.timeline.since(Duration::ZERO), limits)
    }

    /// Waits until `holdfast status` on this node reports "healthy".
    ///
    /// # Panics
    /// When it does not.
    pub async fn wait_healthy(&self, node: NodeId) {
        let since = self.now();
        let what = format!("node {node} reports \"healthy\"");
        wait_until(&what, READY_WITHIN, async || {
            let observations = self.timeline.since(since);
            let mut own = observations.iter().filter(|one| one.node == node);
            own.any(|one| matches!(one.event, Event::Healthy { asked_at } if asked_at >= since))
        })
        .await;
    }

    /// Stops the probes, and reads the persistent sessions through `node`.
    ///
    /// # Panics
    /// When `holdfast status` has reported "healthy" wrongly, or an acknowledged message is lost.
    pub async fn finish(mut self, cluster: &Cluster, node: NodeId) {
        let wrong = self.judge_status();
        let wrong: Vec<String> = wrong.iter().map(ToString::to_string).collect();
        assert!(wrong.is_empty(), "status:\n{}", wrong.join("\n"));
        if let Some(ended) = self.tasks.try_join_next() {
            ended.expect("no probe fails");
        }
        self.tasks.shutdown().await;
        let acknowledged = self.acknowledged();
        for options in self.subscribers {
            let addresses = vec![cluster.mqtt(node)];
            let receiver = Receiver::start(options, addresses, &[], &History::new()).await;
            for (node, numbers) in &acknowledged {
                let prefix = node.to_string();
                let Some(last) = numbers.last() else { continue };
                let last = format!("{prefix}/{last}");
                receiver.wait_for(&last, READY_WITHIN).await;
                let mut seen = receiver.sequence(&prefix);
                // A message that was not acknowledged may arrive at any time.
                seen.retain(|number| numbers.binary_search(number).is_ok());
                let verdict = oracle::at_least_once(&seen, numbers);
                assert_eq!(verdict, Ok(()), "{} through node {node}", self.name);
            }
        }
    }

    /// The messages that each probe published after the persistent sessions had subscribed.
    fn acknowledged(&self) -> BTreeMap<NodeId, Vec<u64>> {
        let mut acknowledged: BTreeMap<NodeId, Vec<u64>> = BTreeMap::new();
        for observation in self.timeline.since(self.subscribed_at) {
            if let Event::Acknowledged(number) = observation.event {
                acknowledged
                    .entry(observation.node)
                    .or_default()
                    .push(number);
            }
        }
        // The first one may have been in flight.
        for numbers in acknowledged.values_mut() {
            numbers.remove(0);
        }
        acknowledged
    }
}

fn ports_of(cluster: &Cluster, node: NodeId) -> Ports {
    Ports {
        mqtt: cluster.mqtt(node),
        admin: cluster.admin(node),
    }
}
