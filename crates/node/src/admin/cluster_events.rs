//! Polls the cluster state and emits an event for each change of a leader, a node, the quorum, the
//! drain stage or a health check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{Incarnation, NodeId, ShardId};
use tokio::time::interval;

use crate::api::events::Event;
use crate::api::nodes::DrainStage;
use crate::broker::Broker;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of the cluster at one poll.
#[derive(Debug)]
struct Observation {
    leaders: BTreeMap<ShardId, (Option<NodeId>, u64)>,
    live: BTreeMap<NodeId, Incarnation>,
    has_lease: bool,
    drain: DrainStage,
    checks: BTreeMap<&'static str, (bool, String)>,
}

impl Observation {
    fn now(broker: &Broker) -> Self {
        let shards = broker.cluster.shards.iter();
        let reports = broker.cluster.health.reports().into_iter();
        Self {
            leaders: shards
                .map(|shard| (shard.id(), (shard.leader(), shard.term())))
                .collect(),
            live: broker.cluster.live_nodes(),
            has_lease: broker.cluster.liveness.lease.is_held(),
            drain: broker.membership.drain.stage().into(),
            checks: reports
                .map(|report| (report.name, (report.ok, report.reason)))
                .collect(),
        }
    }

    /// Emits an event for each difference from `last`.
    fn emit_changes(&self, last: &Self) {
        for (shard, (leader, term)) in &self.leaders {
            if last.leaders.get(shard).map(|(leader, _)| *leader) != Some(*leader) {
                let (shard, leader, term) = (shard.0, leader.map(|leader| leader.0), *term);
                Event::LeaderChanged {
                    shard,
                    leader,
                    term,
                }
                .emit();
            }
        }
        for (node, incarnation) in &self.live {
            if last.live.get(node) != Some(incarnation) {
                let (node, life) = (node.0, incarnation.0);
                Event::NodeUp { node, life }.emit();
            }
        }
        for node in last.live.keys() {
            if !self.live.contains_key(node) {
                Event::NodeDown { node: node.0 }.emit();
            }
        }
        if self.has_lease != last.has_lease {
            let has_quorum = self.has_lease;
            Event::QuorumChanged { has_quorum }.emit();
        }
        if self.drain != last.drain {
            let stage = self.drain.clone();
            Event::DrainChanged { stage }.emit();
        }
        for (name, (ok, reason)) in &self.checks {
            let before = last.checks.get(name);
            if before.is_some_and(|(was_ok, _)| was_ok != ok) {
                let (check, ok, reason) = ((*name).to_owned(), *ok, reason.clone());
                Event::CheckChanged { check, ok, reason }.emit();
            }
        }
    }
}

/// Polls for changes. Never returns.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut poll = interval(POLL_INTERVAL);
    let mut last = Observation::now(&broker);
    loop {
        poll.tick().await;
        let now = Observation::now(&broker);
        now.emit_changes(&last);
        last = now;
    }
}
