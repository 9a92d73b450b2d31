//! Handles broken links and stalled disks by following the serving set that [`choose`] selects.
//!
//! A node outside that set becomes unready and transfers its leaderships well within
//! `cluster.quorum_lost_after`, so that the other nodes keep their clients. The leader of shard 0
//! declares it down after `cluster.node_down_after`. It starts no incarnation until it is in the
//! set again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Incarnation, NodeId, Shard};

use crate::base::proto::DiskSpeed;
use crate::base::{clock, ticks};
use crate::cluster::broker::Broker;
use crate::cluster::drain::Stage;
use crate::cluster::health::Check;
use crate::cluster::listed;
use crate::cluster::reachability::Role;
use crate::cluster::reachability::choice::{Matrix, choose};
use crate::metrics::BROKEN_LINKS;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// At most this much of the time between two polls counts; the rest is a pause of this node.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A direction in which one running node cannot call another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BrokenLink {
    pub(crate) from: u16,
    pub(crate) to: u16,
}

impl std::fmt::Display for BrokenLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} cannot reach node {}", self.from, self.to)
    }
}

/// How long each fault has lasted, excluding pauses of this node.
#[derive(Debug, Default)]
pub(crate) struct Partitions(Mutex<Faults>);

#[derive(Debug, Default)]
struct Faults {
    /// Members outside the chosen set. A new incarnation starts from zero.
    outside: BTreeMap<(NodeId, Option<Incarnation>), Duration>,
    links: BTreeMap<BrokenLink, Duration>,
    /// Leaders that this node cannot reach.
    leaders: BTreeMap<NodeId, Duration>,
}

/// Adds `waited` to the faults that are still present, and removes the others.
fn advance<K: Ord>(
    faults: &mut BTreeMap<K, Duration>,
    present: impl Iterator<Item = K>,
    waited: Duration,
) {
    let lasting = |key| {
        let lasted = faults
            .get(&key)
            .map_or(Duration::ZERO, |lasted| lasted.saturating_add(waited));
        (key, lasted)
    };
    *faults = present.map(lasting).collect();
}

impl Partitions {
    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.0.lock()
    }
}

/// Classifies the speed of this node's log writes. A stalled node still responds to heartbeats, but
/// applies nothing in the shards that it follows, so its clients there get no acknowledgements.
fn disk_speed(broker: &Broker) -> DiskSpeed {
    let (storage, timeout) = (
        broker.shards.storage_health(),
        broker.config.cluster.election_timeout.1,
    );
    if storage.oldest_pending > 2 * timeout {
        DiskSpeed::Stalled
    } else if storage.oldest_pending.max(storage.latest_write) > slow_write(broker) {
        DiskSpeed::Slow
    } else {
        DiskSpeed::Normal
    }
}

/// Returns the duration beyond which a write delays an election: a first vote may take a quarter of
/// the timeout, and may wait for one other write.
pub(crate) fn slow_write(broker: &Broker) -> Duration {
    broker.config.cluster.election_timeout.1 / 8
}

/// Returns whether a write to the Raft log has been pending for two election timeouts.
pub(crate) fn is_stalled(broker: &Broker) -> bool {
    disk_speed(broker) == DiskSpeed::Stalled
}

/// A snapshot of the reachability matrix, and the decisions derived from it.
struct View {
    matrix: Matrix,
    chosen: Option<BTreeSet<NodeId>>,
    /// Whether a mutually reachable majority has disks that are fast enough to elect a leader.
    can_elect: bool,
}

impl View {
    fn new(broker: &Broker) -> Self {
        let members = broker.members();
        let has_caught_up = broker
            .dispatch
            .incarnation()
            .is_some_and(|local| local.is_ready() && !local.ended.is_cancelled());
        let stage = broker.drain.stage();
        broker.reachability.set_role(Role {
            votes: broker.shards.votes_everywhere(),
            serves: has_caught_up
                && stage == Stage::Serving
                && members.counted().any(|node| node == broker.node),
            drained: stage == Stage::Drained,
            disk: disk_speed(broker),
        });
        let matrix = broker
            .reachability
            .matrix(|node| members.members.contains_key(&node));
        let quorums_of = |is_included: fn(&Shard) -> bool| {
            let shards = broker.shards.iter().filter(|shard| is_included(shard));
            let voters = shards.flat_map(|shard| broker.shards.voter_sets(shard.id()));
            voters.chain([members.counted().collect()]).collect()
        };
        let mut quorums = quorums_of(|_| true);
        let mut candidates = matrix.clone();
        candidates.retain(|node, _| !broker.reachability.is_stalled(*node));
        let mut chosen = choose(&candidates, &quorums);
        if chosen.is_none() {
            // A node that the others cannot reach misses voter changes in the shards that it
            // follows. It must still notice that it is outside, and hand over the ones that it leads.
            quorums = quorums_of(Shard::is_leader);
            chosen = choose(&candidates, &quorums).filter(|set| !set.contains(&broker.node));
        }
        candidates.retain(|node, _| !broker.reachability.is_slow(*node));
        let can_elect = choose(&candidates, &quorums).is_some();
        Self {
            matrix,
            chosen,
            can_elect,
        }
    }

    fn is_outside(&self, node: NodeId) -> bool {
        self.chosen
            .as_ref()
            .is_some_and(|chosen| !chosen.contains(&node))
    }

    fn broken_links(&self) -> impl Iterator<Item = BrokenLink> {
        self.matrix.iter().flat_map(|(from, row)| {
            let missing = self
                .matrix
                .keys()
                .filter(move |to| *to != from && !row.reaches.contains(to));
            missing.map(|to| BrokenLink {
                from: from.0,
                to: to.0,
            })
        })
    }

    /// Returns the reason why `node` may not serve, or `None` if it may.
    fn objection(&self, node: NodeId) -> Option<String> {
        let Some(chosen) = &self.chosen else {
            return Some(
                "waiting for a quorum: no majority of nodes can reach each other".to_owned(),
            );
        };
        if chosen.contains(&node) {
            return None;
        }
        let separates = |link: &BrokenLink| {
            let ends = [NodeId(link.from), NodeId(link.to)];
            ends.contains(&node) && ends.iter().any(|end| chosen.contains(end))
        };
        let links: Vec<String> = self
            .broken_links()
            .filter(separates)
            .map(|link| link.to_string())
            .collect();
        Some(format!(
            "this node is partitioned from the serving majority ({}): {}; check DNS, firewalls, \
             the cluster port addresses, and that the cluster secret or CA is the same on all nodes",
            listed(chosen),
            if links.is_empty() {
                "the majority does not list this node as a voter".to_owned()
            } else {
                links.join(", ")
            }
        ))
    }
}

impl Broker {
    /// Returns the reason why this node may not start an incarnation, or `None` if it may.
    pub(crate) fn why_partitioned(&self) -> Option<String> {
        let view = View::new(self);
        stall(self).or_else(|| view.objection(self.node))
    }

    /// Returns the links between running members that have been broken for longer than a restart
    /// can explain.
    pub(crate) fn broken_links(&self) -> Vec<BrokenLink> {
        let faults = self.partitions.faults();
        let lasting = faults
            .links
            .iter()
            .filter(|(_, lasted)| **lasted >= self.partition_delay());
        lasting.map(|(link, _)| *link).collect()
    }

    /// Returns whether a mutually reachable majority is serving without `node`.
    pub(crate) fn is_outside(&self, node: NodeId) -> bool {
        let faults = self.partitions.faults();
        let mut outside = faults.outside.iter();
        outside.any(|((known, _), lasted)| *known == node && *lasted >= self.partition_delay())
    }

    /// Returns how long a detected fault must last before this node acts on it. The rows of the
    /// matrix do not all change at the same time.
    fn partition_delay(&self) -> Duration {
        self.reachability.timeout() / 2
    }

    /// Returns the incarnations that have been outside the chosen set for
    /// `cluster.node_down_after`, including the detection time. Returns none if this node is
    /// outside as well.
    pub(crate) fn partitioned_incarnations(&self) -> Vec<(NodeId, Incarnation)> {
        let (down_after, timeout) = (
            self.config.cluster.node_down_after,
            self.reachability.timeout(),
        );
        let limit = down_after
            .saturating_sub(timeout)
            .max(self.partition_delay())
            + self.beat();
        let faults = self.partitions.faults();
        if faults.outside.keys().any(|(node, _)| *node == self.node) {
            return Vec::new();
        }
        let overdue = faults
            .outside
            .iter()
            .filter(|(_, lasted)| **lasted >= limit);
        overdue
            .filter_map(|((node, incarnation), _)| Some((*node, (*incarnation)?)))
            .collect()
    }
}

/// Monitors the matrix and acts on it until the node stops.
pub(crate) async fn run(broker: Arc<Broker>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    let mut polled = clock::now();
    let mut stepped_down = Duration::ZERO;
    loop {
        tick.tick().await;
        let now = clock::now();
        let waited = now
            .saturating_sub(std::mem::replace(&mut polled, now))
            .min(PAUSE_MAX);
        let view = View::new(&broker);
        // Give peers that are starting at the same time one link timeout to appear.
        let has_settled = now.saturating_sub(broker.started) >= broker.reachability.timeout();
        record(
            &broker,
            &view,
            if has_settled { waited } else { Duration::ZERO },
        );
        match stall(&broker) {
            Some(reason) => broker.health.fail(Check::Fsync, &reason),
            None => broker.health.pass(Check::Fsync),
        }
        match problem(&broker, &view) {
            Some(reason) => broker.health.fail(Check::Reachability, &reason),
            None => broker.health.pass(Check::Reachability),
        }
        let is_due = now.saturating_sub(stepped_down) >= broker.config.cluster.election_timeout.1;
        // Keep a leader whose write may still complete if no other node could win the election.
        let is_replaceable = view.can_elect || !is_stalled(&broker);
        if is_due && is_replaceable && broker.is_outside(broker.node) {
            stepped_down = now;
            broker.shards.step_down().await;
        }
    }
}

fn record(broker: &Broker, view: &View, waited: Duration) {
    let (members, live) = (broker.members(), broker.live_nodes());
    let outside = members
        .members
        .keys()
        .copied()
        .filter(|node| view.is_outside(*node));
    broker.shards.set_unfit_to_lead(outside.clone().collect());
    let leaders = broker.shards.iter().filter_map(Shard::leader);
    let leaders =
        leaders.filter(|leader| *leader != broker.node && !broker.reachability.reaches(*leader));
    {
        let mut faults = broker.partitions.faults();
        advance(
            &mut faults.outside,
            outside.map(|node| (node, live.get(&node).copied())),
            waited,
        );
        advance(&mut faults.links, view.broken_links(), waited);
        advance(&mut faults.leaders, leaders, waited);
    }
    gauge!(BROKEN_LINKS).set(f64::from(
        u8::try_from(broker.broken_links().len()).unwrap_or(u8::MAX),
    ));
}

fn stall(broker: &Broker) -> Option<String> {
    is_stalled(broker).then(|| "a Raft log write is stalled: check the disk".to_owned())
}

/// Returns the reason why clients should not be sent to this node, if any.
fn problem(broker: &Broker, view: &View) -> Option<String> {
    if broker.is_outside(broker.node) && !is_stalled(broker) {
        return view.objection(broker.node);
    }
    // A leader that is down or outside the chosen set is replaced within this time.
    let limit = broker.partition_delay() + 2 * broker.config.cluster.election_timeout.1;
    let faults = broker.partitions.faults();
    let (leader, _) = faults
        .leaders
        .iter()
        .find(|(_, lasted)| **lasted >= limit)?;
    Some(format!(
        "cannot reach node {leader}, which leads a shard: writes to that shard cannot complete"
    ))
}
