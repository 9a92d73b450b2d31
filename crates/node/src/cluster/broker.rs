//! The state that the tasks of a node share, and simple queries on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use liveness::Liveness;
use raft_store::{
    Batch, Command, Forwarder, MemberTable, NodeId, ProposerId, Response, Responses, ShardId,
    Shards, WriteError, encode_command, is_group_queue,
};
use tokio::sync::watch;

use crate::access::AccessPolicy;
use crate::access::login_cache::Logins;
use crate::access::will_author::WillCheck;
use crate::cluster::bridges::Bridges;
use crate::cluster::disk::Disk;
use crate::cluster::dispatch::Dispatch;
use crate::cluster::drain::Drain;
use crate::cluster::epochs::Epochs;
use crate::cluster::groups::Groups;
use crate::cluster::health::Health;
use crate::cluster::histories::Histories;
use crate::cluster::message_ages::MessageAges;
use crate::cluster::migration::Migration;
use crate::cluster::overload::Overload;
use crate::cluster::peer_reports::PeerReports;
use crate::cluster::progress::Stalls;
use crate::cluster::provider_keys::ProviderKeys;
use crate::cluster::responsiveness::Responsiveness;
use crate::cluster::sinks::Sinks;
use crate::cluster::upgrade::Upgrade;
use crate::cluster::visibility::Visibility;
use crate::config::{AclRule, AuthConfig, Config, LimitsConfig, QueueOverflow};
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::pressure::Pressure;
use crate::error::StartError;
use crate::transport::TlsStore;

/// How long the applied index that a peer has reported counts.
const APPLIED_AGE_MAX: Duration = Duration::from_secs(1);

/// The state shared by all tasks of a node.
#[derive(Debug)]
pub(crate) struct Broker {
    /// The configuration that the node runs with.
    pub(crate) config: Config,
    /// Start time of the node, on the local clock.
    pub(crate) started: Duration,
    /// The id of this node.
    pub(crate) node: NodeId,
    /// This node's replicas of the shards.
    pub(crate) shards: Arc<Shards>,
    /// Sends proposals to the shard leaders.
    pub(crate) forwarder: Arc<Forwarder>,
    /// Routes the effects of applied entries to their local receivers.
    pub(crate) dispatch: Arc<Dispatch>,
    /// This node's lease, and what it knows about the health of its peers.
    pub(crate) liveness: Liveness,
    /// The state of the health checks.
    pub(crate) health: Arc<Health>,
    /// What the peers report about themselves.
    pub(crate) reports: PeerReports,
    /// Peers with a different history, and whether this node is excluded as a result.
    pub(crate) histories: Histories,
    /// Queries which changes the peers have seen.
    pub(crate) visibility: Arc<Visibility>,
    /// Slow subscribers, and the memory that all connections share.
    pub(crate) pressure: Arc<Pressure>,
    /// `[limits]`, which can change while the node runs.
    pub(crate) limits: watch::Sender<Arc<LimitsConfig>>,
    /// The memory pressure of this node, and the CONNECT packets that wait.
    pub(crate) overload: Overload,
    /// Set while an outbox of this node's replicas exceeds its size limit.
    pub(crate) outbox_full: watch::Sender<bool>,
    /// Logins in progress, and failed logins.
    pub(crate) logins: Logins,
    /// Certificates of the listeners and of the cluster port.
    pub(crate) tls: Arc<TlsStore>,
    /// The drain state of this node.
    pub(crate) drain: Drain,
    /// The newest connection epochs, used to detect a delayed CONNECT.
    pub(crate) epochs: Epochs,
    /// Whether this node is slow or unsteady.
    pub(crate) responsiveness: Responsiveness,
    /// The connections that make no progress.
    pub(crate) stalls: Stalls,
    /// Whether disk space is low.
    pub(crate) disk: Disk,
    /// When the stored messages arrived.
    pub(crate) ages: MessageAges,
    /// What this node has observed of the shared subscriptions.
    pub(crate) groups: Groups,
    /// The refreshes of the keys from `auth.jwt.jwks_url`.
    pub(crate) provider_keys: ProviderKeys,
    /// The status of the bridges on this node.
    pub(crate) bridges: Bridges,
    /// The status of the sinks on this node.
    pub(crate) sinks: Sinks,
    /// The state of an upgrade that is not finalized yet.
    pub(crate) upgrade: Upgrade,
    /// Whether the data is in the form that clients need.
    pub(crate) migration: Migration,
    /// If set, the reason why this process must exit immediately and not be restarted unchanged.
    pub(crate) fatal_error: OnceLock<String>,
}

impl Broker {
    /// Returns the interval between this node's heartbeats.
    pub(crate) fn beat(&self) -> Duration {
        self.config.cluster.beat()
    }

    /// Returns the current `[limits]`.
    pub(crate) fn limits(&self) -> Arc<LimitsConfig> {
        Arc::clone(&self.limits.borrow())
    }

    /// Returns the lowest applied index of a shard that a serving peer has reported within the last
    /// second.
    pub(crate) fn slowest_peer_applied(&self, shard: ShardId) -> Option<u64> {
        self.reports.lowest_applied(shard, APPLIED_AGE_MAX)
    }

    /// Returns whether a publisher is notified that a full queue rejected its message.
    pub(crate) fn reports_full_queues(&self) -> bool {
        self.limits.borrow().queue_overflow == QueueOverflow::Reject
    }

    /// Applies new limits to subsequent CONNECTs, retained messages, buffers and persistent queues.
    /// Existing connections keep the other limits that they started with.
    pub(crate) fn set_limits(&self, limits: &LimitsConfig) {
        if *self.limits() == *limits {
            return;
        }
        self.limits.send_replace(Arc::new(limits.clone()));
        self.overload.set_limits(limits);
        let buffers_max = usize::try_from(limits.buffers_max_bytes).unwrap_or(usize::MAX);
        self.pressure.budget.set_max(buffers_max);
    }

    /// Returns the members of the cluster, including this node.
    pub(crate) fn members(&self) -> Arc<MemberTable> {
        self.dispatch.members()
    }

    /// Returns whether `node` is a member of the cluster.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.members().members.contains_key(&node)
    }

    /// Returns the address of a member's cluster port.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        let members = self.members();
        Some(members.members.get(&node)?.address.clone())
    }

    /// Returns all members except this node.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        let members = self.members();
        members
            .members
            .keys()
            .copied()
            .filter(|peer| *peer != self.node)
            .collect()
    }

    /// Returns the number of nodes that form a majority.
    pub(crate) fn majority(&self) -> usize {
        self.members().counted().count() / 2 + 1
    }

    /// Returns the current incarnation if this node may serve clients.
    pub(crate) fn serving(&self) -> Option<Arc<LocalIncarnation>> {
        self.leased().filter(|_| self.migration.is_complete())
    }

    /// Returns the current incarnation if this node holds its lease, which is enough to migrate the data.
    pub(crate) fn leased(&self) -> Option<Arc<LocalIncarnation>> {
        if !self.liveness.lease.is_held() {
            return None;
        }
        self.dispatch
            .incarnation()
            .filter(|local| !local.ended.is_cancelled())
    }

    /// Returns whether an outbox exceeds its size limit, in which case publishers must wait.
    pub(crate) fn is_outbox_full(&self) -> bool {
        *self.outbox_full.borrow()
    }

    /// Waits until no outbox is full. Cancel-safe.
    pub(crate) async fn outbox_ready(&self) {
        let mut outbox_full = self.outbox_full.subscribe();
        // The sender lives as long as the broker.
        drop(outbox_full.wait_for(|full| !full).await);
    }

    /// Returns the shard that holds a client's session.
    pub(crate) fn shard_of(&self, client_id: &codec::ClientId) -> ShardId {
        if is_group_queue(client_id) {
            return ShardId::ZERO;
        }
        ShardId::of_client(client_id.as_str(), self.shards.count())
    }

    /// Returns whether the local replica has a session for this client.
    pub(crate) fn knows(&self, client_id: &codec::ClientId) -> bool {
        let own = self.shards.shard(self.shard_of(client_id));
        own.is_some_and(|shard| shard.with_machine(|machine| machine.knows(client_id)))
    }

    /// Proposes commands that are safe to repeat. Does not retry.
    pub(crate) async fn propose_idempotent(
        &self,
        shard: ShardId,
        commands: &[Command],
    ) -> Result<Responses, WriteError> {
        self.write(shard, ProposerId::Idempotent, commands).await
    }

    /// Proposes one unnumbered batch. Does not retry.
    pub(crate) async fn write(
        &self,
        shard: ShardId,
        proposer: ProposerId,
        commands: &[Command],
    ) -> Result<Responses, WriteError> {
        let batch = unnumbered(proposer, commands);
        self.forwarder.send(shard, &batch).await
    }

    /// Returns whether this node believes that it leads the shard.
    pub(crate) fn leads(&self, shard: ShardId) -> bool {
        self.shards
            .shard(shard)
            .is_some_and(|shard| shard.is_leader())
    }

    /// Returns the members that this node has known to be down for longer than a lease. It has
    /// granted none of them a lease in that time.
    pub(crate) fn expired_nodes(&self) -> BTreeSet<NodeId> {
        let live = self.live_nodes();
        let lease = self.liveness.lease.duration();
        let is_long_down =
            |node: &NodeId| !live.contains_key(node) && self.dispatch.down_for(*node) > lease;
        self.members()
            .members
            .keys()
            .copied()
            .filter(is_long_down)
            .collect()
    }

    /// Returns the newest incarnation of each node that is not declared down, according to the
    /// local replica of shard 0.
    pub(crate) fn live_nodes(&self) -> BTreeMap<NodeId, raft_store::Incarnation> {
        let Some(shard) = self.shards.shard(ShardId::ZERO) else {
            return BTreeMap::new();
        };
        let overview = shard.overview();
        let live = overview.incarnations.iter().filter(|(_, _, down)| !down);
        live.map(|(node, incarnation, _)| (*node, *incarnation))
            .collect()
    }

    /// Returns the authentication and authorization policy that this node has applied. It includes
    /// every completed change only if the node was serving before this call.
    pub(crate) fn access(&self) -> Arc<AccessPolicy> {
        Arc::clone(&self.dispatch.access.borrow())
    }

    /// Makes every connection check its credentials again.
    pub(crate) fn recheck_access(&self) {
        self.dispatch
            .access
            .send_modify(|access| *access = Arc::new(AccessPolicy::clone(access)));
    }

    /// Returns the check for wills under `policy`.
    pub(crate) fn will_check<'a>(&'a self, policy: &'a AccessPolicy) -> WillCheck<'a> {
        WillCheck {
            policy,
            tls: &self.tls,
        }
    }

    /// Reloads the access files and applies them together with `rules`, including to connected
    /// clients. Clients that would no longer be admitted are disconnected, and messages that are no
    /// longer authorized are neither accepted nor delivered.
    ///
    /// # Errors
    /// A file is invalid; the current policy stays in effect.
    pub(crate) fn reload_access(
        &self,
        auth: &AuthConfig,
        rules: &[AclRule],
    ) -> Result<(), StartError> {
        let loaded = AccessPolicy::load(auth, rules)?;
        self.dispatch.access.send_modify(|access| {
            *access = Arc::new(access.with_configuration(loaded));
        });
        self.access().log_summary("access control reloaded");
        Ok(())
    }
}

/// Returns the incarnation from the responses to a batch with a single `NodeUp`.
pub(crate) fn incarnation_of(responses: &Responses) -> Option<raft_store::Incarnation> {
    match responses.first() {
        Some(Response::NodeUp { incarnation }) => Some(*incarnation),
        _ => None,
    }
}

/// Returns a batch that belongs to no numbered stream.
pub(crate) fn unnumbered(proposer: ProposerId, commands: &[Command]) -> Batch {
    Batch {
        proposer,
        sequence: 0,
        leader_time: codec::Timestamp::ZERO,
        commands: commands.iter().map(encode_command).collect(),
    }
}
