//! The parts of one node that its tasks share, and the parts of a broker that are one line each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_store::{
    Answers, Batch, Command, Forwarder, MemberTable, NodeId, ProposerId, Response, ShardId, Shards,
    WriteError, encode_command,
};

use tokio::sync::watch;

use crate::access::AccessPolicy;
use crate::access::login_cache::Logins;
use crate::cluster::disk::Disk;
use crate::cluster::dispatch::Dispatch;
use crate::cluster::drain::Drain;
use crate::cluster::epochs::Epochs;
use crate::cluster::health::Health;
use crate::cluster::histories::Histories;
use crate::cluster::last_heard::LastHeard;
use crate::cluster::lease::Lease;
use crate::cluster::overload::Overload;
use crate::cluster::partitions::Partitions;
use crate::cluster::peer_reports::PeerReports;
use crate::cluster::reachability::Reachability;
use crate::cluster::upgrade::Upgrade;
use crate::cluster::visibility::Visibility;
use crate::config::{AclRule, AuthConfig, Config, LimitsConfig, QueueOverflow};
use crate::delivery::incarnation::{Destination, LocalIncarnation};
use crate::delivery::pressure::Pressure;
use crate::error::StartError;
use crate::transport::TlsStore;

/// What the tasks of one node share.
#[derive(Debug)]
pub(crate) struct Broker {
    /// The configuration that the node runs with.
    pub(crate) config: Config,
    /// When it started, by the clock of this machine.
    pub(crate) started: Duration,
    /// Its name in the cluster.
    pub(crate) node: NodeId,
    /// This node's replicas of the shards.
    pub(crate) shards: Arc<Shards>,
    /// The way to the shards' leaders.
    pub(crate) forwarder: Arc<Forwarder>,
    /// From what is applied to who is concerned.
    pub(crate) dispatch: Arc<Dispatch>,
    /// Its right to serve.
    pub(crate) lease: Lease,
    /// What health checks see.
    pub(crate) health: Arc<Health>,
    /// How long each peer has not been heard at all.
    pub(crate) heard: LastHeard,
    /// How long each peer has not answered this node.
    pub(crate) answered: LastHeard,
    /// What the peers report about themselves.
    pub(crate) reports: PeerReports,
    /// Which node reaches which.
    pub(crate) reachability: Reachability,
    /// For how long links have been broken.
    pub(crate) partitions: Partitions,
    /// Peers of another history, and whether this node must stay out.
    pub(crate) histories: Histories,
    /// Whom to ask what they have seen.
    pub(crate) visibility: Arc<Visibility>,
    /// Slow subscribers, and the memory that all connections share.
    pub(crate) pressure: Arc<Pressure>,
    /// `[limits]`, which can change while the node runs.
    pub(crate) limits: watch::Sender<Arc<LimitsConfig>>,
    /// When new connections are refused.
    pub(crate) overload: Overload,
    /// Some outbox of this node's replicas holds more than its bound.
    pub(crate) outbox_full: watch::Sender<bool>,
    /// Logins under way, and those that failed.
    pub(crate) logins: Logins,
    /// Certificates of the listeners and of the cluster port.
    pub(crate) tls: Arc<TlsStore>,
    /// How the node leaves: its drain.
    pub(crate) drain: Drain,
    /// The newest connections, to tell which CONNECT is late.
    pub(crate) epochs: Epochs,
    /// Room on its disk.
    pub(crate) disk: Disk,
    /// The newer format that is not used yet.
    pub(crate) upgrade: Upgrade,
    /// Why this process must end at once, and not be started again as it is.
    pub(crate) must_end: OnceLock<String>,
}

impl Broker {
    /// The interval between this node's heartbeats.
    pub(crate) fn beat(&self) -> Duration {
        self.config.cluster.beat()
    }

    /// `[limits]` as it is now.
    pub(crate) fn limits(&self) -> Arc<LimitsConfig> {
        Arc::clone(&self.limits.borrow())
    }

    /// Whether the publisher of a message is to learn that a queue had no room for it. Sessions
    /// keep the policy that they connected under, so one that has not been back since another was
    /// in force still refuses; what publishers are told is decided here.
    pub(crate) fn tells_of_full_queues(&self) -> bool {
        self.limits.borrow().queue_overflow == QueueOverflow::Reject
    }

    /// New limits: for CONNECTs, retained messages and buffers from now on; a session and a
    /// connection keep those that they began with.
    pub(crate) fn set_limits(&self, limits: &LimitsConfig) {
        if *self.limits() == *limits {
            return;
        }
        self.limits.send_replace(Arc::new(limits.clone()));
        self.overload.set_limits(limits);
        let buffers_max = usize::try_from(limits.buffers_max_bytes).unwrap_or(usize::MAX);
        self.pressure.budget.set_max(buffers_max);
    }

    /// The nodes of the cluster, this one included.
    pub(crate) fn members(&self) -> Arc<MemberTable> {
        self.dispatch.members()
    }

    /// Whether there is such a node in the cluster.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.members().members.contains_key(&node)
    }

    /// Where a member's cluster port is.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        let members = self.members();
        Some(members.members.get(&node)?.address.clone())
    }

    /// Members besides this node.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        let members = self.members();
        members
            .members
            .keys()
            .copied()
            .filter(|peer| *peer != self.node)
            .collect()
    }

    /// Nodes that make a majority.
    pub(crate) fn majority(&self) -> usize {
        self.members().counted().count() / 2 + 1
    }

    /// The current incarnation, if this node may serve right now.
    pub(crate) fn serving(&self) -> Option<Arc<LocalIncarnation>> {
        if !self.lease.is_held() {
            return None;
        }
        self.dispatch
            .incarnation()
            .filter(|local| !local.ended.is_cancelled())
    }

    /// Some outbox holds more than its bound: publishers wait.
    pub(crate) fn is_outbox_full(&self) -> bool {
        *self.outbox_full.borrow()
    }

    /// Waits until no outbox is full, and the queue that the connection waits for is not.
    pub(crate) async fn capacity(&self, local: &LocalIncarnation, waits_for: Option<Destination>) {
        let mut outbox_full = self.outbox_full.subscribe();
        // The sender lives as long as the broker.
        drop(outbox_full.wait_for(|full| !full).await);
        if let Some(destination) = waits_for {
            local.ready(destination).await;
        }
    }

    /// The shard that a client's session lives in.
    pub(crate) fn shard_of(&self, client_id: &codec::ClientId) -> ShardId {
        ShardId::of_client(client_id.as_str(), self.shards.count())
    }

    /// There is a session of this client, as this node's replica of its shard has it.
    pub(crate) fn knows(&self, client_id: &codec::ClientId) -> bool {
        let own = self.shards.shard(self.shard_of(client_id));
        own.is_some_and(|shard| shard.with_machine(|machine| machine.knows(client_id)))
    }

    /// Writes commands that are harmless when repeated. One attempt.
    pub(crate) async fn propose_idempotent(
        &self,
        shard: ShardId,
        commands: &[Command],
    ) -> Result<Answers, WriteError> {
        self.write(shard, ProposerId::Idempotent, commands).await
    }

    /// Writes one unnumbered batch. One attempt.
    pub(crate) async fn write(
        &self,
        shard: ShardId,
        proposer: ProposerId,
        commands: &[Command],
    ) -> Result<Answers, WriteError> {
        let batch = Batch {
            proposer,
            sequence: 0,
            leader_time: codec::Timestamp::ZERO,
            commands: commands.iter().map(encode_command).collect(),
        };
        self.forwarder.send(shard, &batch).await
    }

    /// This node leads the shard, as far as it knows.
    pub(crate) fn leads(&self, shard: ShardId) -> bool {
        self.shards
            .shard(shard)
            .is_some_and(|shard| shard.is_leader())
    }

    /// Members of which no incarnation has served for longer than a lease, as this node knows it:
    /// it has given none of them a heartbeat's answer in that time.
    pub(crate) fn long_over(&self) -> BTreeSet<NodeId> {
        let live = self.live_nodes();
        let lease = self.lease.duration();
        let over =
            |node: &NodeId| !live.contains_key(node) && self.dispatch.over_for(*node) > lease;
        self.members()
            .members
            .keys()
            .copied()
            .filter(over)
            .collect()
    }

    /// The newest incarnation of each node that is not declared over, as this node's replica of
    /// shard 0 knows it.
    pub(crate) fn live_nodes(&self) -> BTreeMap<NodeId, raft_store::Incarnation> {
        let Some(shard) = self.shards.shard(ShardId::ZERO) else {
            return BTreeMap::new();
        };
        shard.with_machine(|machine| {
            let live = machine.incarnations().filter(|(_, _, down)| !down);
            live.map(|(node, incarnation, _)| (node, incarnation))
                .collect()
        })
    }

    /// The authentication and authorization policy in force.
    pub(crate) fn access(&self) -> Arc<AccessPolicy> {
        Arc::clone(&self.dispatch.access.borrow())
    }

    /// Reads the files once more and puts them and these rules in force, also for the clients that
    /// are connected: who would not be let in any more is disconnected, and what is not allowed any
    /// more is neither taken nor delivered.
    ///
    /// # Errors
    /// Something is wrong in a file: everything stays as it is.
    pub(crate) fn reload_access(
        &self,
        auth: &AuthConfig,
        rules: &[AclRule],
    ) -> Result<(), StartError> {
        let loaded = AccessPolicy::load(auth, rules)?;
        self.dispatch.access.send_modify(|access| {
            *access = Arc::new(loaded.with_settings(&access.users.settings));
        });
        self.access().tell("access reloaded");
        Ok(())
    }
}

/// The incarnation in the answers to a lone `NodeUp`.
pub(crate) fn incarnation_of(answers: &Answers) -> Option<raft_store::Incarnation> {
    match answers.first() {
        Some(Response::NodeUp { incarnation }) => Some(*incarnation),
        _ => None,
    }
}
