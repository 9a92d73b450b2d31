//! The copies that the nodes have of each shard, compared: once a day, and when somebody asks.
//!
//! The leader of a shard asks all replicas for a hash of their tables as of one entry
//! (`raft_store::TableHash`). Nothing is done about a difference but to say so: which copy is the right
//! one is for people to decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use raft_store::{Command, NodeId, Shard, ShardId};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Answers;
use super::cluster::{NoBody, Nodes};
use super::problem::{Problem, ok};
use super::request::{Json, NoParams, Params};
use crate::admin::members::problem;
use crate::admin::query::Cluster;
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::upgrade::{self, WITH_SETTINGS};
use crate::metrics::count;

/// How often a leader looks whether its shards are to be compared, and how that went.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often the copies are compared.
const EVERY: Duration = Duration::from_hours(24);
/// The first time after a start: a node that has just come back has other things to do.
const FIRST_AFTER: Duration = Duration::from_hours(1);
/// How long a node may take to read its tables before it counts as one that missed it.
const READ_WITHIN: Duration = Duration::from_hours(2);

/// How a node's copy of a shard compares with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It is what most have.
    Same,
    /// It is not what most have, or there is nothing that most have.
    Different,
    /// The node could not look at that entry.
    Missed,
    /// The node reads its tables still.
    Reading,
}

impl Outcome {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Same => "same",
            Self::Different => "different",
            Self::Missed => "missed",
            Self::Reading => "reading",
        }
    }
}

/// What the nodes say of their copies of one shard, as of the last entry at which any was looked at.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Copies {
    pub(super) index: u64,
    pub(super) outcomes: BTreeMap<NodeId, Outcome>,
}

/// Compares the copies of a shard, by what the nodes say. None were compared yet: nothing is in it.
pub(super) fn copies(nodes: &Nodes, shard: &Value) -> Copies {
    let looks: BTreeMap<NodeId, Look> = nodes
        .iter()
        .filter_map(|(node, document)| Some((*node, Look::of(document.as_ref()?, shard)?)))
        .collect();
    judge(&looks)
}

/// What one node found.
#[derive(Clone, Debug, Default)]
struct Look {
    /// Up to where the node has applied the shard's entries.
    applied: u64,
    index: u64,
    hash: Option<String>,
    is_final: bool,
}

impl Look {
    fn of(document: &Value, shard: &Value) -> Option<Self> {
        let mut replicas = document.get("shards")?.as_array()?.iter();
        let replica = replicas.find(|replica| replica.get("shard") == Some(shard))?;
        let applied = replica.get("applied_index")?.as_u64()?;
        let Some(checked) = replica.get("checked").filter(|checked| !checked.is_null()) else {
            return Some(Self {
                applied,
                ..Self::default()
            });
        };
        Some(Self {
            applied,
            index: checked.get("index")?.as_u64()?,
            hash: checked.get("hash")?.as_str().map(str::to_owned),
            is_final: checked.get("is_final")?.as_bool()?,
        })
    }
}

fn judge(looks: &BTreeMap<NodeId, Look>) -> Copies {
    let index = looks.values().map(|look| look.index).max().unwrap_or(0);
    if index == 0 {
        return Copies::default();
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let current = looks.values().filter(|look| look.index == index);
    for hash in current.filter_map(|look| look.hash.as_deref()) {
        *counts.entry(hash).or_default() += 1;
    }
    let seen = counts.values().sum::<usize>();
    let common = counts.iter().find(|(_, count)| **count * 2 > seen);
    let common = common.map(|(hash, _)| *hash);
    let outcome = |look: &Look| match &look.hash {
        _ if look.applied < index => Outcome::Reading,
        _ if look.index < index => Outcome::Missed,
        None if look.is_final => Outcome::Missed,
        None => Outcome::Reading,
        Some(hash) if Some(hash.as_str()) == common => Outcome::Same,
        Some(_) => Outcome::Different,
    };
    Copies {
        index,
        outcomes: looks
            .iter()
            .map(|(node, look)| (*node, outcome(look)))
            .collect(),
    }
}

impl Copies {
    /// The nodes whose copies differ from what most have.
    pub(super) fn different(&self) -> Vec<NodeId> {
        let outcomes = self.outcomes.iter();
        let different = outcomes.filter(|(_, outcome)| **outcome == Outcome::Different);
        different.map(|(node, _)| *node).collect()
    }

    /// For people; `None`: nothing differs.
    pub(super) fn difference(&self, shard: &Value) -> Option<String> {
        let different = self.different();
        if different.is_empty() {
            return None;
        }
        let same = self
            .outcomes
            .values()
            .any(|outcome| *outcome == Outcome::Same);
        let nodes: Vec<String> = different.iter().map(ToString::to_string).collect();
        let nodes = nodes.join(" and ");
        Some(if same {
            format!(
                "the copy of shard {shard} on node {nodes} differs from what most nodes have at entry {}: drain that \
                 node, and let it get its data anew with an empty folder",
                self.index
            )
        } else {
            format!(
                "nodes {nodes} have different copies of shard {shard} at entry {}, and no majority has the same: keep \
                 all folders, and look which node is right",
                self.index
            )
        })
    }
}

/// Answers `POST /shards/compare`: the results are in `GET /shards` once each node has read its tables.
pub(super) async fn compare(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(_): Json<NoBody>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let required = broker.require_version(WITH_SETTINGS, "comparing replicas");
    required.await.map_err(problem)?;
    for shard in broker.shards.iter().map(Shard::id) {
        let asked = broker.propose_idempotent(shard, &[Command::Compare]).await;
        asked.map_err(|error| Problem::unavailable(format!("shard {shard}: {error}")))?;
    }
    Ok(ok(&json!({ "shards": broker.shards.count() })))
}

/// Has the shards that this node leads compared once a day, and says what came of it; for ever.
pub(super) async fn run(answers: Arc<Answers>) {
    count::expect_rare_events();
    let started = Instant::now();
    let mut judged: BTreeMap<ShardId, u64> = BTreeMap::new();
    let mut tick = ticks::every(LOOK_EVERY);
    loop {
        tick.tick().await;
        let Some(cluster) = answers.cluster.get() else {
            continue;
        };
        ask_if_due(&cluster.broker, started).await;
        judge_own(cluster, &mut judged).await;
    }
}

/// One shard at a time: each one is read from every disk.
async fn ask_if_due(broker: &Broker, started: Instant) {
    let is_due = |shard: &&Shard| match shard.status().compared {
        None => started.elapsed() >= FIRST_AFTER,
        Some(last) => last.since.elapsed() >= EVERY,
    };
    let mut led = broker.shards.iter().filter(|shard| shard.is_leader());
    let reads = |shard: &Shard| {
        let last = shard.status().compared;
        last.is_some_and(|last| !last.is_final)
    };
    if broker.shards.iter().any(reads) || upgrade::version(broker).active < WITH_SETTINGS {
        return;
    }
    if let Some(shard) = led.find(is_due) {
        // Without a majority it is tried again.
        drop(
            broker
                .propose_idempotent(shard.id(), &[Command::Compare])
                .await,
        );
    }
}

async fn judge_own(cluster: &Cluster, judged: &mut BTreeMap<ShardId, u64>) {
    let led = cluster
        .broker
        .shards
        .iter()
        .filter(|shard| shard.is_leader());
    let new = led.filter_map(|shard| {
        let last = shard.status().compared.filter(|last| last.is_final)?;
        let is_new = judged.get(&shard.id()) != Some(&last.index);
        is_new.then_some((shard.id(), last))
    });
    let new: Vec<_> = new.collect();
    if new.is_empty() {
        return;
    }
    let nodes = cluster.nodes().await;
    for (shard, last) in new {
        let number = json!(shard.0);
        let copies = copies(&nodes, &number);
        let reads = copies
            .outcomes
            .values()
            .any(|outcome| *outcome == Outcome::Reading);
        if copies.index != last.index || (reads && last.since.elapsed() < READ_WITHIN) {
            continue;
        }
        judged.insert(shard, last.index);
        for outcome in copies.outcomes.values() {
            count::compared(outcome.name());
        }
        match copies.difference(&number) {
            Some(difference) => tracing::error!("{difference}"),
            None => tracing::info!(
                shard = shard.0,
                index = last.index,
                "the copies are the same"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes<const N: usize>(looks: [(u64, Option<&str>, bool); N]) -> Vec<&'static str> {
        let looks = looks.map(|(index, hash, is_final)| Look {
            applied: 9,
            index,
            hash: hash.map(str::to_owned),
            is_final,
        });
        let looks = (1..).map(NodeId).zip(looks).collect();
        let copies = judge(&looks);
        copies.outcomes.into_values().map(Outcome::name).collect()
    }

    #[test]
    fn the_odd_one_differs_and_without_a_majority_all_do() {
        let has = |hash| (9, Some(hash), true);
        assert_eq!(outcomes([has("a"), has("a"), has("a")]), ["same"; 3]);
        let odd = outcomes([has("a"), has("b"), has("a")]);
        assert_eq!(odd, ["same", "different", "same"]);
        assert_eq!(outcomes([has("a"), has("b"), has("c")]), ["different"; 3]);
    }

    #[test]
    fn a_node_that_could_not_look_is_never_different() {
        let looks = [(9, Some("a"), true), (9, None, true), (7, Some("b"), true)];
        assert_eq!(outcomes(looks), ["same", "missed", "missed"]);
        let looks = [(9, Some("a"), true), (9, None, false), (0, None, false)];
        assert_eq!(outcomes(looks), ["same", "reading", "missed"]);
        assert!(outcomes([(0, None, false)]).is_empty());
    }
}
