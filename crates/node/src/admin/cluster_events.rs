//! What changes in the cluster, as events for those who listen: leaders, nodes, the quorum, health
//! checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{Incarnation, NodeId, ShardId};
use serde_json::json;
use tokio::time::interval;

use crate::base::events::note;
use crate::cluster::broker::Broker;

/// How often the node looks for what changed.
const LOOK: Duration = Duration::from_millis(200);

/// What was last seen of the cluster.
#[derive(Debug)]
struct Seen {
    leaders: BTreeMap<ShardId, (Option<NodeId>, u64)>,
    live: BTreeMap<NodeId, Incarnation>,
    has_lease: bool,
    drain: &'static str,
    checks: BTreeMap<&'static str, (bool, String)>,
}

impl Seen {
    fn now(broker: &Broker) -> Self {
        let shards = broker.shards.iter();
        let reports = broker.health.reports().into_iter();
        Self {
            leaders: shards
                .map(|shard| (shard.id(), (shard.leader(), shard.term())))
                .collect(),
            live: broker.live_nodes(),
            has_lease: broker.lease.is_held(),
            drain: broker.drain.stage().name(),
            checks: reports
                .map(|report| (report.name, (report.ok, report.reason)))
                .collect(),
        }
    }

    /// Tells what is new since `last`.
    fn tell(&self, last: &Self) {
        for (shard, (leader, term)) in &self.leaders {
            if last.leaders.get(shard).map(|(leader, _)| *leader) != Some(*leader) {
                note(
                    "leader_changed",
                    || json!({ "shard": shard.0, "leader": leader.map(|leader| leader.0), "term": term }),
                );
            }
        }
        for (node, incarnation) in &self.live {
            if last.live.get(node) != Some(incarnation) {
                note(
                    "node_up",
                    || json!({ "node": node.0, "life": incarnation.0 }),
                );
            }
        }
        for node in last
            .live
            .keys()
            .filter(|node| !self.live.contains_key(node))
        {
            note("node_down", || json!({ "node": node.0 }));
        }
        if self.has_lease != last.has_lease {
            let has_lease = self.has_lease;
            note("quorum_changed", || json!({ "has_quorum": has_lease }));
        }
        if self.drain != last.drain {
            let stage = self.drain;
            note("drain_changed", || json!({ "stage": stage }));
        }
        for (name, (ok, reason)) in &self.checks {
            if last
                .checks
                .get(name)
                .is_some_and(|(was_ok, _)| was_ok != ok)
            {
                note(
                    "check_changed",
                    || json!({ "check": name, "ok": ok, "reason": reason }),
                );
            }
        }
    }
}

/// Looks for changes, for ever.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut look = interval(LOOK);
    let mut last = Seen::now(&broker);
    loop {
        look.tick().await;
        let now = Seen::now(&broker);
        now.tell(&last);
        last = now;
    }
}
