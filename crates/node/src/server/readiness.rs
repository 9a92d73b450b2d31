//! Keeps the readiness checks for leaders, memory and the lease up to date.

use std::sync::Arc;

use super::HEALTH_CHECK_INTERVAL;
use crate::base::ticks;
use crate::broker::Broker;
use crate::cluster::health::Check;
use crate::metrics::count;

/// Updates the readiness checks and the related gauges periodically. Never returns.
pub(super) async fn watch_health(broker: Arc<Broker>) {
    let mut tick = ticks::every(HEALTH_CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let leaderless: Vec<String> = broker
            .cluster
            .shards
            .iter()
            .filter(|shard| !shard.has_working_leader())
            .map(|shard| shard.id().to_string())
            .collect();
        if leaderless.is_empty() {
            broker.cluster.health.pass(Check::Leaders);
        } else {
            let reason = match leaderless.as_slice() {
                [shard] => format!("shard {shard} has no leader"),
                shards => format!("shards {} have no leader", shards.join(", ")),
            };
            broker.cluster.health.fail(Check::Leaders, &reason);
        }
        for shard in broker.cluster.shards.iter() {
            count::raft_role(shard.id(), shard.is_leader());
            broker
                .cluster
                .dispatch
                .set_leads(shard.id(), shard.is_leader());
        }
        broker.resources.update_responsiveness();
        count::quorum_critical(broker.membership.quorum_critical().is_some());
        let fresh = broker.config.cluster.link_timeout();
        let has_alternative = broker.cluster.reports.has_peer_with_capacity(fresh);
        broker.cluster.health.set_has_alternative(has_alternative);
        if broker.resources.overload.is_memory_low() {
            broker.cluster.health.fail(
                Check::Memory,
                "memory usage exceeds limits.memory_high: new sessions are rejected",
            );
        } else {
            broker.cluster.health.pass(Check::Memory);
        }
        if broker.cluster.liveness.lease.is_held() {
            broker.cluster.health.pass(Check::Lease);
        } else {
            broker
                .cluster
                .health
                .fail(Check::Lease, "cannot reach a majority of the nodes");
        }
    }
}
