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
use crate::cluster::forwarding::release_forwarded;
use crate::cluster::health::Check;
use crate::cluster::{Cluster, Reminder, former_wills, migration};
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::waiter::CommandWaiter;
use crate::liveness::partitions::why_partitioned;
use crate::liveness::{Monitor, wakeups};

/// Delay between attempts to start an incarnation.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between checks of whether an incarnation may start.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

const REMOVED: &str = "this node was removed from the cluster: stop it; it can be added again \
                       with an empty data directory";

/// Runs successive incarnations of this node until it stops.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    let mut has_served = false;
    loop {
        let incarnation = begin(&monitor).await;
        let id = IncarnationId {
            node: monitor.cluster.node,
            incarnation,
        };
        tracing::info!(%incarnation, "starting a new incarnation");
        let local = LocalIncarnation::begin(
            id,
            &monitor.cluster.dispatch.routes,
            (
                monitor.cluster.shards.count(),
                &monitor.cluster.config.cluster.name,
            ),
            &monitor.cluster.forwarder,
            &monitor.resources.pressure.budget,
        );
        monitor.cluster.liveness.lease.reset();
        monitor
            .cluster
            .dispatch
            .set_incarnation(Some(Arc::clone(&local)));
        monitor.cluster.dispatch.connect(&local);
        local.tasks.spawn(former_wills::release(
            Arc::clone(&monitor.cluster),
            Arc::clone(&local),
        ));
        local.spawn_until_ended(release_forwarded(
            Arc::clone(&monitor.cluster),
            Arc::clone(&local.writes),
        ));
        local.begin_announcing();
        for (peer, incarnation) in monitor.cluster.live_nodes() {
            local.peer_up(peer, incarnation);
        }
        let serve = async {
            catch_up(&monitor, &local).await;
            if !std::mem::replace(&mut has_served, true) {
                monitor.cluster.dispatch.start_acl_history();
            }
            std::future::pending().await
        };
        tokio::select! {
            () = local.ended.cancelled() => {}
            () = monitor.membership.histories.excluded() => local.ended.cancel(),
            () = serve => {}
            () = wakeups::run(&monitor, &local.registry) => {}
            // Each connection then checks the expiry of its credentials again.
            () = clock::watch_forward_steps(|| local.registry.announce()) => {}
        }
        local.registry.announce();
        monitor.cluster.liveness.lease.reset();
        local.tasks.close();
        local.tasks.wait().await;
        monitor.cluster.dispatch.set_incarnation(None);
    }
}

/// Obtains an incarnation from shard 0, retrying indefinitely.
async fn begin(monitor: &Monitor) -> Incarnation {
    // A new log must first receive all data and become a voter in every shard.
    while !monitor.cluster.shards.votes_everywhere() {
        let is_missing = |peer: &NodeId| {
            monitor
                .cluster
                .liveness
                .heard
                .reachable_for(*peer)
                .is_zero()
        };
        let missing: Vec<NodeId> = monitor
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
        monitor.cluster.health.fail(Check::CaughtUp, &reason);
        sleep(RETRY_DELAY).await;
    }
    let (node, replica) = (monitor.cluster.node, Some(monitor.cluster.shards.own()));
    let command = [Command::NodeUp { node, replica }];
    let mut reminder = Reminder::default();
    loop {
        if let Some(reason) = migration::obstacle(&monitor.cluster) {
            monitor.cluster.health.fail(Check::CaughtUp, &reason);
            if reminder.is_due() {
                tracing::error!(reason, "cannot serve at this cluster version");
            }
            sleep(RETRY_DELAY).await;
            continue;
        }
        if !may_begin(monitor) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        match monitor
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
                monitor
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
fn may_begin(monitor: &Monitor) -> bool {
    if monitor.membership.histories.is_excluded() {
        return false;
    }
    if monitor.membership.leaves() {
        monitor.cluster.health.fail(Check::Membership, REMOVED);
        return false;
    }
    monitor.cluster.health.pass(Check::Membership);
    let partitioned = why_partitioned(monitor);
    partitioned
        .inspect(|reason| monitor.cluster.health.fail(Check::CaughtUp, reason))
        .is_none()
}

/// Declares this node's incarnation down during a graceful shutdown, so that its peers need not
/// wait for `cluster.node_down_after`. They cannot detect it sooner otherwise: a deleted pod does
/// not even refuse connections.
pub(crate) async fn retire(cluster: &Cluster, local: &LocalIncarnation) {
    local.ended.cancel();
    let IncarnationId { node, incarnation } = local.id;
    let command = [Command::NodeDown { node, incarnation }];
    let declared = async {
        while cluster
            .propose_idempotent(ShardId::ZERO, &command)
            .await
            .is_err()
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(cluster.config.cluster.election_timeout.1, declared)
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
async fn catch_up(monitor: &Monitor, local: &LocalIncarnation) {
    monitor
        .cluster
        .health
        .fail(Check::CaughtUp, "catching up with the shards");
    apply_committed(local).await;
    repeat_declarations(&monitor.cluster, local);
    loop {
        let changed = monitor.cluster.dispatch.incarnations_changed.notified();
        let unknown = monitor
            .cluster
            .live_nodes()
            .into_iter()
            .find(|(peer, incarnation)| {
                *peer != monitor.cluster.node
                    && !(monitor.cluster.dispatch.routes.knows(*peer, *incarnation)
                        && local.is_connected_to(*peer, *incarnation))
            });
        let Some((peer, _)) = unknown else { break };
        let reason = migration::obstacle(&monitor.cluster)
            .unwrap_or_else(|| format!("waiting to synchronize subscriptions with node {peer}"));
        monitor.cluster.health.fail(Check::CaughtUp, &reason);
        // Also poll, because the announcements may arrive through a third node.
        drop(timeout(RETRY_DELAY, changed).await);
    }
    local.set_ready();
    migration::complete(&monitor.cluster).await;
    monitor.cluster.health.pass(Check::CaughtUp);
    tracing::info!(incarnation = %local.id.incarnation, "caught up");
}

/// Proposes `NodeDown` again for declarations that this process did not see applied. Like those in
/// `Dispatch::node_down`, they must precede everything that this incarnation proposes for clients.
fn repeat_declarations(cluster: &Cluster, local: &LocalIncarnation) {
    let Some(zero) = cluster.shards.shard(ShardId::ZERO) else {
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
