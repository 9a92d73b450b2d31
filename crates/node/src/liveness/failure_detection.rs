//! Declares the incarnations down that the [`FailureDetector`] reports, while this node leads shard 0.
//!
//! The leaders of the other shards copy each declaration (`jobs/declarations.rs`). `NodeDown` names one
//! incarnation and never affects a later one.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use liveness::{Failure, FailureDetector, POLL_INTERVAL, Reason};
use raft_store::{Command, Incarnation, NodeId, ShardId};
use tokio::time::timeout;
use tonic::Status;

use crate::base::proto::RefusesRequest;
use crate::base::ticks;
use crate::cluster::Cluster;
use crate::cluster::peer_requests::another_cluster;
use crate::cluster::proposal::propose_as_leader;
use crate::liveness::Monitor;
use crate::liveness::partitions::replicas;

/// How long a peer's report that it is draining stays valid, beyond `cluster.node_down_after`.
const DRAIN_REPORT_GRACE: Duration = Duration::from_secs(10);
/// Timeout of a probe for a refused connection.
const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Timeout for another node to run the same probe. It allows for connecting to that node first.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Watches the peers until the node stops.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut detector = FailureDetector::new(&monitor.cluster.liveness);
    loop {
        tick.tick().await;
        // An excluded node must not write to its data directory.
        let leads =
            monitor.cluster.leads(ShardId::ZERO) && !monitor.membership.histories.is_excluded();
        let voters = leads.then(|| monitor.cluster.shards.voter_sets(ShardId::ZERO));
        let failures = detector.poll(
            &monitor.cluster.liveness,
            &replicas(&monitor.cluster),
            voters.as_deref(),
        );
        // All failures are handled at once, because a peer could recover while another one is probed.
        join_all(
            failures
                .into_iter()
                .map(|failure| handle(&monitor, failure)),
        )
        .await;
    }
}

async fn handle(monitor: &Monitor, failure: Failure) {
    let why = match failure.reason {
        Reason::MissedHeartbeat if !has_died(monitor, failure.node).await => return,
        Reason::MissedHeartbeat | Reason::Silent => "silent",
        Reason::Partitioned => "partitioned from the majority",
    };
    declare_down(&monitor.cluster, failure.node, failure.incarnation, why).await;
}

/// Returns whether a peer's host refuses connections from both this node and another one.
async fn has_died(monitor: &Monitor, peer: NodeId) -> bool {
    monitor
        .cluster
        .shards
        .dialer()
        .is_refused(peer, PROBE_TIMEOUT)
        .await
        && has_witness(monitor, peer).await
}

async fn declare_down(cluster: &Cluster, node: NodeId, incarnation: Incarnation, why: &str) {
    // Log only once: a proposal that fails is retried on every tick.
    if cluster.reports.is_first_declaration(node, incarnation) {
        let report_age_max = cluster.config.cluster.node_down_after + DRAIN_REPORT_GRACE;
        if cluster.reports.draining(report_age_max).contains(&node) {
            tracing::info!(peer = %node, %incarnation, "peer stopped after draining");
        } else {
            tracing::warn!(peer = %node, %incarnation, why, "declaring node down");
        }
    }
    let command = [Command::NodeDown { node, incarnation }];
    propose_as_leader(cluster, ShardId::ZERO, &command).await;
}

/// Returns whether another node also finds the peer's port closed. If only this node is refused,
/// the cause may be a firewall between the two.
async fn has_witness(monitor: &Monitor, peer: NodeId) -> bool {
    let live = monitor.cluster.live_nodes();
    let others = monitor
        .cluster
        .visibility
        .clients(&monitor.cluster)
        .into_iter();
    let others = others.filter(|(node, _)| *node != peer && live.contains_key(node));
    let probes: FuturesUnordered<_> = others
        .map(|(_, mut client)| {
            let request = RefusesRequest {
                cluster: monitor.cluster.config.cluster.name.clone(),
                node: u32::from(peer.0),
            };
            async move {
                match timeout(WITNESS_TIMEOUT, client.refuses(request)).await {
                    Ok(Ok(reply)) => reply.into_inner().refuses,
                    Ok(Err(_)) | Err(_) => false,
                }
            }
        })
        .collect();
    probes.any(std::future::ready).await
}

/// Probes, on behalf of another node, whether a peer's host refuses connections.
pub(crate) async fn probe_as_witness(
    cluster: &Cluster,
    request: &RefusesRequest,
) -> Result<bool, Status> {
    if request.cluster != cluster.config.cluster.name {
        return Err(another_cluster("a node", &request.cluster));
    }
    let node = u16::try_from(request.node).ok().map(NodeId);
    let node = node.filter(|node| cluster.is_member(*node));
    let node = node.ok_or_else(|| Status::invalid_argument("unknown node ID"))?;
    Ok(cluster
        .shards
        .dialer()
        .is_refused(node, PROBE_TIMEOUT)
        .await)
}
