//! The cluster, its shards and its nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use raft_store::{Member, NodeId, ShardId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Answers;
use super::comparison::{Outcome, copies};
use super::problem::{Problem, ok};
use super::request::{Json, Name, NoParams, Params};
use crate::admin::query::{Cluster, Unreachable};
use crate::cluster::health::MEMBERSHIP;
use crate::cluster::join::date;
use crate::cluster::{statistics, upgrade};

/// What every node says of itself; `None`: it does not answer.
pub(super) type Nodes = BTreeMap<NodeId, Option<Value>>;

/// Answers `GET /cluster`: nodes, shards, and how much the cluster stores.
pub(super) async fn cluster(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let nodes = cluster.nodes().await;
    let stored = statistics::stored(&cluster.broker);
    let members: Vec<Value> = nodes
        .iter()
        .map(|(node, document)| summary(cluster, *node, document.as_ref()))
        .collect();
    Ok(ok(&json!({
        "name": cluster.broker.config.cluster.name,
        "cluster_id": cluster.broker.history().map(|history| history.id.to_string()),
        "history_conflicts": cluster.broker.histories.conflicts(),
        "broken_links": cluster.broker.broken_links(),
        "asked": cluster.broker.node.0,
        "has_quorum": cluster.broker.lease.is_held(),
        "nodes": members,
        "version": upgrade::version(&cluster.broker).report(),
        "history": history(cluster),
        "shards": shards_of(cluster),
        "sessions": stored.sessions,
        "sessions_disconnected": stored.disconnected,
        "stored_subscriptions": stored.subscriptions,
        "retained_messages": stored.retained,
        "incomplete": silent(&nodes),
    })))
}

/// When nodes began with another log, or were removed; the last time for each.
fn history(cluster: &Cluster) -> Vec<Value> {
    let Some(zero) = cluster.broker.shards.shard(ShardId::ZERO) else {
        return Vec::new();
    };
    let mut events = zero.with_machine(|machine| machine.later_replicas().collect::<Vec<_>>());
    // A member that has no log is still to come.
    let members = cluster.broker.members();
    events
        .retain(|(node, later)| !later.replica.is_nobody() || !members.members.contains_key(node));
    events.sort_by_key(|(_, later)| later.unix_s);
    let events = events.into_iter().map(|(node, later)| {
        let event = if later.replica.is_nobody() {
            "removed"
        } else {
            "began_again"
        };
        json!({ "at": date(later.unix_s), "node": node.0, "event": event })
    });
    events.collect()
}

/// Answers `GET /shards`: every shard with its replicas.
pub(super) async fn shards(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let nodes = cluster.nodes().await;
    let mut shards = shards_of(cluster);
    for shard in &mut shards {
        let copies = copies(&nodes, &shard["shard"]);
        let replicas: Vec<Value> = nodes
            .iter()
            .filter_map(|(node, document)| {
                let outcome = copies.outcomes.get(node).copied();
                replica(*node, document.as_ref()?, &shard["shard"], outcome)
            })
            .collect();
        if let Value::Object(shard) = shard {
            shard.insert("replicas".to_owned(), Value::Array(replicas));
        }
    }
    Ok(ok(
        &json!({ "shards": shards, "incomplete": silent(&nodes) }),
    ))
}

/// Answers `GET /nodes/{id}`: what one node says of itself.
pub(super) async fn node(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = member(cluster, &name)?;
    let document = cluster.node(node, false).await.map_err(unreachable)?;
    Ok(ok(&document))
}

/// Answers `GET /nodes/{id}/history`: what the node has counted in the last quarter of an hour.
pub(super) async fn counted_lately(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = member(cluster, &name)?;
    let document = cluster.node(node, true).await.map_err(unreachable)?;
    Ok(ok(&document))
}

/// `GET /nodes/{id}/quorum-critical`: 503 when no majority would be left without the node.
pub(super) async fn quorum_critical(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = member(cluster, &name)?;
    let document = match cluster.node(node, false).await {
        Ok(document) => document,
        Err(error) => {
            // Nothing rests on a node that takes no part.
            let idle = cluster.idle(node).await;
            idle.map(|_| Value::Null)
                .ok_or_else(|| unreachable(error))?
        }
    };
    match document.get("quorum_critical").and_then(Value::as_str) {
        None => Ok(ok(&json!({ "node": node.0, "critical": false }))),
        Some(reason) => Err(quorum_critical_problem(node, reason)),
    }
}

fn quorum_critical_problem(node: NodeId, reason: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason)
        .with("code", json!("quorum_critical"))
        .with("critical", json!(true))
        .with("node", json!(node.0))
}

fn unreachable(Unreachable(node): Unreachable) -> Problem {
    Problem::unreachable(node)
}

/// The body of `POST /nodes/{id}/drain`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DrainBody {
    /// How long the drain may take, in seconds; `shutdown.drain_timeout` without.
    timeout_s: Option<u32>,
    #[serde(default)]
    force: bool,
}

/// `POST /nodes/{id}/drain`: begins, and answers at once; `drain` of `GET /nodes/{id}` says how far
/// it is.
pub(super) async fn drain(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
    Json(body): Json<DrainBody>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = member(cluster, &name)?;
    let limit = body
        .timeout_s
        .map(|seconds| Duration::from_secs(seconds.into()));
    let refused = cluster.drain(node, limit, body.force).await;
    match refused.map_err(unreachable)? {
        None => Ok(ok(&json!({ "node": node.0, "draining": true }))),
        Some(reason) => Err(
            Problem::conflict(format!("{reason}; force drains it all the same"))
                .with("code", json!("quorum_critical")),
        ),
    }
}

/// Answers `POST /nodes/{id}/undrain`: lets a drained node serve again.
pub(super) async fn undrain(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
    Json(_): Json<NoBody>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = member(cluster, &name)?;
    cluster.undrain(node).await.map_err(unreachable)?;
    Ok(ok(&json!({ "node": node.0, "draining": false })))
}

/// The body of `POST /cluster/leaders/transfer`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TransferBody {
    /// The shard whose leadership moves; all shards, without.
    shard: Option<u16>,
    to: u16,
}

/// Answers `POST /cluster/leaders/transfer`: moves leaderships of shards to one node.
pub(super) async fn transfer(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(body): Json<TransferBody>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let to = NodeId(body.to);
    if !cluster.broker.is_member(to) {
        return Err(Problem::bad_request(format!("there is no node {to}")));
    }
    let shards = cluster.broker.shards.iter().map(raft_store::Shard::id);
    let shards: Vec<ShardId> = match body.shard {
        None => shards.collect(),
        Some(shard) => shards.filter(|known| known.0 == shard).collect(),
    };
    if shards.is_empty() {
        return Err(Problem::bad_request("there is no such shard"));
    }
    hand_over(cluster, shards.into_iter().map(|shard| (shard, to))).await
}

/// An object without members.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoBody {}

/// `POST /cluster/leaders/balance`: each shard to the node that should lead it.
pub(super) async fn balance(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(_): Json<NoBody>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let wanted: Vec<(ShardId, NodeId)> = cluster
        .broker
        .shards
        .iter()
        .filter_map(|shard| Some((shard.id(), shard.status().preferred_leader?)))
        .collect();
    hand_over(cluster, wanted.into_iter()).await
}

/// Hands over those that are led by another node. One that fails does not keep the others from it.
async fn hand_over(
    cluster: &Cluster,
    wanted: impl Iterator<Item = (ShardId, NodeId)>,
) -> Result<Response, Problem> {
    let mut moved = Vec::new();
    let mut failed = Vec::new();
    for (shard, to) in wanted {
        let leader = cluster
            .broker
            .shards
            .shard(shard)
            .and_then(|shard| shard.leader());
        if leader == Some(to) {
            continue;
        }
        match cluster.transfer(shard, to).await {
            Ok(()) => moved.push(json!({ "shard": shard.0, "to": to.0 })),
            Err(reason) => failed.push(json!({ "shard": shard.0, "to": to.0, "reason": reason })),
        }
    }
    if failed.is_empty() {
        return Ok(ok(&json!({ "moved": moved })));
    }
    Err(Problem::unavailable("not every leadership was handed over")
        .with("moved", json!(moved))
        .with("failed", json!(failed)))
}

fn member(cluster: &Cluster, name: &Name) -> Result<NodeId, Problem> {
    let node = name.node()?;
    if cluster.broker.is_member(node) {
        return Ok(node);
    }
    Err(Problem::not_found(format!("there is no node {node}")))
}

/// Each shard as this node's replica of it knows it.
fn shards_of(cluster: &Cluster) -> Vec<Value> {
    let statuses = cluster.broker.shards.iter().map(raft_store::Shard::status);
    statuses
        .map(|status| {
            json!({
                "shard": status.shard.0,
                "leader": status.leader.map(|leader| leader.0),
                "preferred_leader": status.preferred_leader.map(|leader| leader.0),
                "term": status.term,
                "voters": status.voters.iter().map(|voter| voter.0).collect::<Vec<_>>(),
            })
        })
        .collect()
}

/// What a node says of its replica of a shard.
fn replica(
    node: NodeId,
    document: &Value,
    shard: &Value,
    outcome: Option<Outcome>,
) -> Option<Value> {
    let replicas = document.get("shards")?.as_array()?;
    let replica = replicas
        .iter()
        .find(|replica| replica.get("shard") == Some(shard))?;
    let checked = replica.get("checked").filter(|checked| !checked.is_null());
    let checked = match (checked, outcome) {
        (Some(checked), Some(outcome)) => Some(json!({
            "index": checked.get("index"),
            "hash": checked.get("hash"),
            "result": outcome.name(),
        })),
        // It has yet to apply its first comparison since it started: clients must wait for it.
        (None, Some(outcome @ Outcome::Reading)) => {
            Some(json!({ "index": 0, "hash": null, "result": outcome.name() }))
        }
        (None, Some(_)) | (_, None) => None,
    };
    Some(json!({
        "node": node.0,
        "checked": checked,
        "applied_index": replica.get("applied_index"),
        "commit_index": replica.get("commit_index"),
        "first_log_index": replica.get("first_log_index"),
        "lag_entries": replica.get("lag_entries"),
    }))
}

/// One line of a node; `null` where it does not answer.
fn summary(cluster: &Cluster, node: NodeId, document: Option<&Value>) -> Value {
    let led = cluster
        .broker
        .shards
        .iter()
        .filter(|shard| shard.leader() == Some(node));
    let of = |member: &str| document.and_then(|document| document.get(member));
    let listed = cluster.broker.address_of(node);
    let listed = listed.map(|address| json!(address));
    let (state, reason) = state(document);
    let members = cluster.broker.members();
    let member = members.members.get(&node);
    let shards = cluster.broker.shards.voted_in(node);
    json!({
        "id": node.0,
        "name": of("name"),
        "address": of("address").or(listed.as_ref()),
        "answers": document.is_some(),
        "ready": state == "ready",
        "state": state,
        "reason": reason,
        "drain": of("drain"),
        "membership": membership(member),
        "shards_voted_in": shards,
        "replica": cluster.broker.shards.replica_of(node).to_string(),
        "version": of("version"),
        "uptime_s": of("uptime_s"),
        "connections": of("connections"),
        "shards_led": led.count(),
        "memory": of("memory"),
        "disk": of("disk"),
    })
}

/// Whether a node has joined, joins or leaves.
fn membership(member: Option<&Member>) -> &'static str {
    match member {
        Some(member) if member.leaves && !member.counts => "removed",
        Some(member) if member.leaves => "leaves",
        Some(member) if member.counts => "member",
        Some(_) | None => "joins",
    }
}

/// `ready`, `not_ready`, `idle` (it takes no part) or `no_answer`; and the checks that fail.
fn state(document: Option<&Value>) -> (&'static str, String) {
    let Some(document) = document else {
        return ("no_answer", String::new());
    };
    if document.get("ready") == Some(&json!(true)) {
        return ("ready", String::new());
    }
    let checks = document.get("checks").and_then(Value::as_array);
    let failing: Vec<(&str, &str)> = checks
        .into_iter()
        .flatten()
        .filter(|check| check.get("ok") == Some(&json!(false)))
        .filter_map(|check| Some((check.get("name")?.as_str()?, check.get("reason")?.as_str()?)))
        .collect();
    if let Some((_, reason)) = failing.iter().find(|(name, _)| *name == MEMBERSHIP) {
        return ("idle", (*reason).to_owned());
    }
    let failing: Vec<String> = failing
        .iter()
        .map(|(name, reason)| format!("{name}: {reason}"))
        .collect();
    ("not_ready", failing.join("; "))
}

pub(super) fn silent(nodes: &Nodes) -> Value {
    let silent = nodes.iter().filter(|(_, document)| document.is_none());
    silent.map(|(node, _)| node.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_lags_behind_its_first_comparison_is_reported_as_reading() {
        let document = json!({ "shards": [{ "shard": 0, "checked": null }] });
        let checked = |outcome| {
            let mut replica = replica(NodeId(3), &document, &json!(0), outcome).unwrap();
            replica["checked"].take()
        };
        assert_eq!(checked(Some(Outcome::Reading))["result"], "reading");
        assert_eq!(checked(Some(Outcome::Missed)), Value::Null);
        assert_eq!(checked(None), Value::Null);
    }

    #[test]
    fn a_node_is_ready_or_says_why_not() {
        let with = |checks: Value| json!({ "ready": false, "checks": checks });
        let failing = |name: &str| json!({ "name": name, "ok": false, "reason": "it is so" });
        let fine = json!({ "name": "disk", "ok": true, "reason": "" });
        let cases = [
            (None, "no_answer", ""),
            (Some(json!({ "ready": true })), "ready", ""),
            (
                Some(with(json!([failing("lease"), fine, failing("leaders")]))),
                "not_ready",
                "lease: it is so; leaders: it is so",
            ),
            (
                Some(with(json!([failing("lease"), failing(MEMBERSHIP)]))),
                "idle",
                "it is so",
            ),
        ];
        for (document, expected, reason) in cases {
            assert_eq!(state(document.as_ref()), (expected, reason.to_owned()));
        }
    }
}
