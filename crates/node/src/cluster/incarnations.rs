//! The lifecycle of this node's incarnations: each starts with `NodeUp` in shard 0, serves once it
//! has caught up, and ends when shard 0 declares it down.

use std::sync::Arc;
use std::time::Duration;

use liveness::IncarnationId;
use raft_store::{Command, Incarnation, NodeId, Response, Responses, ShardId};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::base::clock;
use crate::base::node_list::listed;
use crate::broker::Broker;
use crate::cluster::health::Check;
use crate::cluster::partitions::why_partitioned;
use crate::cluster::{Reminder, former_wills, migration};
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::waiter::CommandWaiter;

/// Delay between attempts to start an incarnation.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between checks of whether an incarnation may start.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

const REMOVED: &str = "this node was removed from the cluster: stop it; it can be added again \
                       with an empty data directory";

/// Runs successive incarnations of this node until it stops.
pub(crate) async fn run(broker: Arc<Broker>) {
    let mut has_served = false;
    loop {
        let incarnation = begin(&broker).await;
        let id = IncarnationId {
            node: broker.cluster.node,
            incarnation,
        };
        tracing::info!(%incarnation, "starting a new incarnation");
        let local = LocalIncarnation::begin(
            id,
            &broker.cluster.dispatch.routes,
            (broker.cluster.shards.count(), &broker.config.cluster.name),
            &broker.cluster.forwarder,
            &broker.resources.pressure.budget,
        );
        broker.cluster.liveness.lease.reset();
        broker
            .cluster
            .dispatch
            .set_incarnation(Some(Arc::clone(&local)));
        broker.cluster.dispatch.connect(&local);
        local.tasks.spawn(former_wills::release(
            Arc::clone(&broker.cluster),
            Arc::clone(&local),
        ));
        local.begin_announcing();
        for (peer, incarnation) in broker.cluster.live_nodes() {
            local.peer_up(peer, incarnation);
        }
        let serve = async {
            catch_up(&broker, &local).await;
            if !std::mem::replace(&mut has_served, true) {
                broker.cluster.dispatch.start_acl_history();
            }
            std::future::pending().await
        };
        tokio::select! {
            () = local.ended.cancelled() => {}
            () = broker.membership.histories.excluded() => local.ended.cancel(),
            () = serve => {}
            () = announce_changes(&broker, &local) => {}
            // Each connection then checks the expiry of its credentials again.
            () = clock::watch_forward_steps(|| local.registry.announce()) => {}
        }
        local.registry.announce();
        broker.cluster.liveness.lease.reset();
        local.tasks.close();
        local.tasks.wait().await;
        broker.cluster.dispatch.set_incarnation(None);
    }
}

/// Tells the connections when the lease, the drain stage or the policy changes, so that none of them
/// waits on a list that all share. Never returns.
async fn announce_changes(broker: &Broker, local: &LocalIncarnation) {
    let (mut lease, mut stage) = (
        broker.cluster.liveness.lease.watch(),
        broker.membership.drain.watch(),
    );
    let mut access = broker.cluster.dispatch.access.subscribe();
    loop {
        local.registry.announce();
        // The senders live as long as the broker.
        tokio::select! {
            _ = lease.changed() => {}
            _ = stage.changed() => {}
            _ = access.changed() => {}
        }
    }
}

/// Obtains an incarnation from shard 0, retrying indefinitely.
async fn begin(broker: &Broker) -> Incarnation {
    // A new log must first receive all data and become a voter in every shard.
    while !broker.cluster.shards.votes_everywhere() {
        let is_missing =
            |peer: &NodeId| broker.cluster.liveness.heard.reachable_for(*peer).is_zero();
        let missing: Vec<NodeId> = broker
            .cluster
            .peers()
            .into_iter()
            .filter(is_missing)
            .collect();
        let mut reason =
            "this node has a new log and is copying shard data from its peers".to_owned();
        if !missing.is_empty() {
            reason += &format!(
                ", or waiting for {} to start or be removed",
                listed(&missing)
            );
        }
        broker.cluster.health.fail(Check::CaughtUp, &reason);
        sleep(RETRY_DELAY).await;
    }
    let (node, replica) = (broker.cluster.node, Some(broker.cluster.shards.own()));
    let command = [Command::NodeUp { node, replica }];
    let mut reminder = Reminder::default();
    loop {
        if let Some(reason) = migration::obstacle(&broker.cluster) {
            broker.cluster.health.fail(Check::CaughtUp, &reason);
            if reminder.is_due() {
                tracing::error!(reason, "cannot serve at this cluster version");
            }
            sleep(RETRY_DELAY).await;
            continue;
        }
        if !may_begin(broker) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        match broker
            .cluster
            .propose_idempotent(ShardId::ZERO, &command)
            .await
        {
            Ok(responses) => {
                if let Some(incarnation) = incarnation_of(&responses) {
                    return incarnation;
                }
            }
            Err(error) => {
                broker
                    .cluster
                    .health
                    .fail(Check::CaughtUp, "waiting for a quorum in shard 0");
                tracing::debug!(%error, "failed to start an incarnation; retrying");
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns whether an incarnation may start; if not, a health check reports the reason. Peers wait
/// for every live incarnation, so none may start that they cannot work with.
fn may_begin(broker: &Broker) -> bool {
    if broker.membership.histories.is_excluded() {
        return false;
    }
    if broker.membership.leaves() {
        broker.cluster.health.fail(Check::Membership, REMOVED);
        return false;
    }
    broker.cluster.health.pass(Check::Membership);
    let partitioned = why_partitioned(broker);
    partitioned
        .inspect(|reason| broker.cluster.health.fail(Check::CaughtUp, reason))
        .is_none()
}

/// Declares this node's incarnation down during a graceful shutdown, so that its peers need not
/// wait for `cluster.node_down_after`. They cannot detect it sooner otherwise: a deleted pod does
/// not even refuse connections.
pub(crate) async fn retire(broker: &Broker, local: &LocalIncarnation) {
    local.ended.cancel();
    let IncarnationId { node, incarnation } = local.id;
    let command = [Command::NodeDown { node, incarnation }];
    let declared = async {
        while broker
            .cluster
            .propose_idempotent(ShardId::ZERO, &command)
            .await
            .is_err()
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(broker.config.cluster.election_timeout.1, declared)
        .await
        .is_err()
    {
        tracing::info!("timed out waiting for a quorum to confirm this node's shutdown");
    }
}

/// Waits until this node has applied, in every shard, all entries committed before the call.
/// Returns `false` if the incarnation ends first.
pub(crate) async fn apply_committed(local: &LocalIncarnation) -> bool {
    let mut responses = Vec::new();
    for shard in local.shards() {
        let (sender, receiver) = oneshot::channel();
        local.propose(shard, &Command::Hello, CommandWaiter::Task(sender));
        responses.push(receiver);
    }
    let mut all = true;
    for response in responses {
        all &= response.await.is_ok();
    }
    all
}

/// Waits until this incarnation has applied all earlier entries in every shard, has the
/// announcements of every node that is not declared down, and is connected to each of them in both
/// directions. If two nodes cannot reach each other, one of them must not serve.
async fn catch_up(broker: &Broker, local: &LocalIncarnation) {
    broker
        .cluster
        .health
        .fail(Check::CaughtUp, "catching up with the shards");
    apply_committed(local).await;
    repeat_declarations(broker, local);
    loop {
        let changed = broker.cluster.dispatch.incarnations_changed.notified();
        let unknown = broker
            .cluster
            .live_nodes()
            .into_iter()
            .find(|(peer, incarnation)| {
                *peer != broker.cluster.node
                    && !(broker.cluster.dispatch.routes.knows(*peer, *incarnation)
                        && local.is_connected_to(*peer, *incarnation))
            });
        let Some((peer, _)) = unknown else { break };
        let reason = migration::obstacle(&broker.cluster)
            .unwrap_or_else(|| format!("waiting to synchronize subscriptions with node {peer}"));
        broker.cluster.health.fail(Check::CaughtUp, &reason);
        // Also poll, because the announcements may arrive through a third node.
        drop(timeout(RETRY_DELAY, changed).await);
    }
    local.set_ready();
    migration::complete(&broker.cluster).await;
    broker.cluster.health.pass(Check::CaughtUp);
    tracing::info!(incarnation = %local.id.incarnation, "caught up");
}

/// Proposes `NodeDown` again for declarations that this process did not see applied. Like those in
/// `Dispatch::node_down`, they must precede everything that this incarnation proposes for clients.
fn repeat_declarations(broker: &Broker, local: &LocalIncarnation) {
    let Some(zero) = broker.cluster.shards.shard(ShardId::ZERO) else {
        return;
    };
    let incarnations = zero.overview().incarnations.clone();
    for (node, newest, down) in incarnations {
        // If the newest incarnation is live, all earlier ones have ended.
        let incarnation = if down {
            newest
        } else {
            Incarnation(newest.0.saturating_sub(1))
        };
        for shard in local.shards().filter(|shard| *shard != ShardId::ZERO) {
            let command = Command::NodeDown { node, incarnation };
            local.propose(shard, &command, CommandWaiter::None);
        }
    }
}

/// Returns the incarnation from the responses to a batch with a single `NodeUp`.
fn incarnation_of(responses: &Responses) -> Option<Incarnation> {
    match responses.first() {
        Some(Response::NodeUp { incarnation }) => Some(*incarnation),
        _ => None,
    }
}
