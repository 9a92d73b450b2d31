//! Compatibility with the JSON of the previous and later releases, and fixtures for other tests.

mod openapi;
mod schemas;
mod shape;

use std::fmt::Debug;
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::alerts::{AlertName, Alerts, Severity};
use super::clients::ClientDetails;
use super::cluster::{Cluster, MemberEventKind, Membership, NodeState};
use super::events::Event;
use super::messages::{Cleared, NewMessage};
use super::nodes::{DrainRequest, DrainStage, Node, NodeHistory};
use super::problem::{ProblemCode, ProblemDetails};
use super::rules::Rules;
use super::shards::{Comparison, ComparisonResult, Shards};
use super::trace::StepKind;
use super::users::{NewUsers, Role};

const AT: &str = "2026-01-02T03:04:05Z";

/// Returns `object` with the fields of `changes` added or replaced.
fn with(mut object: Value, changes: Value) -> Value {
    let Value::Object(changes) = changes else {
        panic!("not an object: {changes}");
    };
    object.as_object_mut().unwrap().extend(changes);
    object
}

/// Returns a readiness check that fails unless `reason` is empty.
pub(crate) fn check(name: &str, reason: &str) -> Value {
    json!({ "name": name, "ok": reason.is_empty(), "since": AT, "reason": reason })
}

/// Returns the report of a replica, with `changes`.
pub(crate) fn replica_with(changes: Value) -> Value {
    let replica = json!({
        "shard": 0, "term": 3, "leader": 2, "preferred_leader": 1, "voters": [1, 2, 3],
        "applied_index": 812, "commit_index": 812, "first_log_index": 1,
        "lag_entries": { "1": 0, "3": 4 }, "checked": null,
    });
    with(replica, changes)
}

/// Returns the report of a healthy node, with `changes`.
pub(crate) fn node_with(changes: Value) -> Node {
    parse(&with(healthy_report(), changes))
}

/// Returns a report as release 0.3.0 writes it.
fn healthy_report() -> Value {
    json!({
        "id": 2, "name": "node-2", "address": "node-2:7400", "admin_port": 8080,
        "version": "0.3.0", "revision": "da652cd", "uptime_s": 61, "life": u64::MAX, "ready": true,
        "has_lease": true, "drain": "serving", "quorum_critical": null,
        "checks": [check("lease", "")], "shards": [replica_with(json!({}))], "connections": 5,
        "packets_received": 90, "packets_sent": 80, "bytes_received": 7_000, "bytes_sent": 6_000,
        "messages_received": 40, "messages_sent": 30, "messages_dropped": 0, "losses": [],
        "memory": { "used_bytes": 50_000_000, "available_bytes": null },
        "disk": { "free_bytes": 900, "total_bytes": 1_000, "limit_bytes": 10 },
        "certificates": [],
    })
}

/// Returns a report with a compared replica, a loss and a certificate.
fn detailed_report() -> Value {
    let hashed = json!({ "index": 800, "hash": "00000000000000ab", "is_final": true });
    let changes = json!({
        "life": null, "disk": null,
        "shards": [
            replica_with(json!({})),
            replica_with(json!({ "shard": 1, "leader": null, "checked": hashed })),
        ],
        "losses": [{
            "client_id": "slow", "user": null, "dropped": 7, "refused": 0,
            "last_reason": "queue_full", "last_topic": "a/b", "last_at": AT,
        }],
        "certificates": [{ "listener": "tls", "not_after": AT, "expires_in_s": -5 }],
    });
    with(healthy_report(), changes)
}

/// Returns a ready member of a cluster, with `changes`.
pub(crate) fn member_with(changes: Value) -> Value {
    let member = json!({
        "id": 1, "name": null, "address": "node-1:7400", "answers": true, "ready": true,
        "state": "ready", "reason": "", "drain": null, "membership": "member",
        "shards_voted_in": 1, "replica": "1", "version": null, "uptime_s": null,
        "connections": null, "shards_led": 0, "memory": null, "disk": null,
    });
    with(member, changes)
}

/// Returns the status of a cluster as release 0.3.0 writes it, with `changes`.
pub(crate) fn cluster_with(changes: Value) -> Value {
    let cluster = json!({
        "name": "c", "cluster_id": null, "history_conflicts": [], "broken_links": [], "asked": 1,
        "has_quorum": true, "failures_tolerated": 0, "nodes": [member_with(json!({}))],
        "version": { "active": 9, "next": null, "waits_for": [] }, "history": [], "shards": [],
        "sessions": 3, "sessions_disconnected": 1, "stored_subscriptions": 2,
        "retained_messages": 0, "retained_system_messages": 0, "internal_sessions": 0,
        "internal_sessions_disconnected": 0, "incomplete": [],
    });
    with(cluster, changes)
}

/// Parses from text, as a peer or the CLI does.
fn parse<T: DeserializeOwned>(json: &Value) -> T {
    serde_json::from_str(&json.to_string()).unwrap()
}

/// Parses `json`, and checks that serializing the result reproduces it.
fn round_trip<T: DeserializeOwned + Serialize>(json: &Value) -> T {
    let parsed = parse(json);
    let text = serde_json::to_string(&parsed).unwrap();
    assert_eq!(&serde_json::from_str::<Value>(&text).unwrap(), json);
    assert_eq!(
        text.len(),
        json.to_string().len(),
        "duplicate field: {text}"
    );
    parsed
}

fn error<T: DeserializeOwned + Debug>(json: &Value) -> String {
    let parsed = serde_json::from_str::<T>(&json.to_string());
    parsed.unwrap_err().to_string()
}

#[test]
fn the_reports_of_the_previous_release_are_relayed_unchanged() {
    let healthy: Node = round_trip(&healthy_report());
    assert!(healthy.other.is_empty());
    assert_eq!(healthy.replica(0).unwrap().checked, None);
    assert_eq!(healthy.replica(0).unwrap().lag_entries[&3], 4);
    let detailed: Node = round_trip(&detailed_report());
    let checked = detailed.replica(1).unwrap().checked.as_ref();
    assert_eq!(checked.unwrap().index, 800);
    assert_eq!(detailed.losses[0].losses.dropped, 7);
}

#[test]
fn unknown_fields_and_values_in_a_report_are_relayed_unchanged() {
    let mut report = with(detailed_report(), json!({ "drain": "paused" }));
    for object in [
        "",
        "/checks/0",
        "/shards/1",
        "/shards/1/checked",
        "/losses/0",
        "/memory",
        "/certificates/0",
    ] {
        report.pointer_mut(object).unwrap()["future"] = json!({ "ratio": 0.5, "list": [null] });
    }
    let node: Node = round_trip(&report);
    assert_eq!(node.drain, DrainStage::Unknown("paused".to_owned()));
}

#[test]
fn a_history_is_relayed_unchanged() {
    let sample = json!({
        "connections": 1, "messages_received": 2, "messages_sent": 3, "messages_dropped": 0,
    });
    round_trip::<NodeHistory>(&json!({ "every_s": 5, "samples": [sample] }));
}

#[test]
fn the_cluster_status_of_the_previous_release_is_parsed() {
    let down = member_with(json!({
        "id": 3, "answers": false, "ready": false, "state": "no_answer", "membership": "joins",
    }));
    let shard =
        json!({ "shard": 0, "leader": null, "preferred_leader": 1, "term": 3, "voters": [3] });
    let cluster: Cluster = round_trip(&cluster_with(json!({
        "nodes": [down], "shards": [shard], "incomplete": [3],
        "version": { "active": 8, "next": 9, "waits_for": [3] },
        "history": [{ "at": AT, "node": 3, "event": "began_again" }],
        "broken_links": [{ "from": 1, "to": 3 }],
        "history_conflicts": [{ "node": 3, "cluster_id": null, "detail": "older" }],
    })));
    assert_eq!(cluster.nodes[0].state, NodeState::NoAnswer);
    assert_eq!(cluster.nodes[0].membership, Membership::Joining);
    assert_eq!(cluster.history[0].event, MemberEventKind::Rejoined);
}

#[test]
fn flattened_responses_keep_their_shape() {
    let replica = json!({
        "node": 1, "checked": { "index": 9, "hash": null, "result": "missed" },
        "applied_index": 9, "commit_index": 9, "first_log_index": 1, "lag_entries": { "2": 0 },
    });
    let shard = json!({
        "shard": 0, "leader": 1, "preferred_leader": 1, "term": 3, "voters": [1, 2],
        "replicas": [replica],
    });
    round_trip::<Shards>(&json!({ "shards": [shard], "incomplete": [2] }));
    round_trip::<ClientDetails>(&json!({
        "client_id": "a", "user": null, "connected": false, "node": null, "shard": 0,
        "session": null, "connection": null, "incomplete": [], "last_end": null,
        "losses": {
            "dropped": 0, "refused": 0, "last_reason": null, "last_topic": null, "last_at": null,
        },
    }));
}

#[test]
fn an_acl_rule_keeps_its_unknown_fields() {
    let rule = json!({ "who": "all", "allow": ["publish"], "topics": ["#"], "qos_max": 1 });
    round_trip::<Rules>(
        &json!({ "rules": [rule], "version": 2, "configured": [], "denies_by_default": false }),
    );
}

#[test]
fn an_unknown_value_does_not_fail_a_response() {
    let alert = json!({ "name": "new", "severity": "info", "node": null, "detail": "" });
    let Alerts { alerts, .. } = parse(&json!({ "alerts": [alert], "incomplete": [], "future": 1 }));
    assert_eq!(alerts[0].name, AlertName::Unknown("new".to_owned()));
    assert_eq!(alerts[0].severity, Severity::Unknown("info".to_owned()));
    let comparison: Comparison = parse(&json!({ "index": 1, "result": "corrupt" }));
    assert_eq!(
        comparison.result,
        ComparisonResult::Unknown("corrupt".to_owned())
    );
    let problem: ProblemDetails = parse(&json!({ "code": "new", "required_role": "auditor" }));
    assert_eq!(problem.code, Some(ProblemCode::Unknown("new".to_owned())));
    assert_eq!(problem.required_role, Some(Role::Unknown));
}

#[test]
fn a_field_that_decides_success_is_required() {
    assert!(
        error::<Comparison>(&json!({ "index": 1, "outcome": "different" })).contains("`result`")
    );
    assert!(error::<Cleared>(&json!({ "cleared": 1 })).contains("`more`"));
    for field in ["ready", "drain", "quorum_critical"] {
        let mut report = detailed_report();
        report.as_object_mut().unwrap().remove(field);
        assert!(error::<Node>(&report).contains(field), "{field}");
    }
}

#[test]
fn a_request_with_an_unknown_field_is_rejected_by_name() {
    for message in [
        error::<DrainRequest>(&json!({ "typo": 1 })),
        error::<NewMessage>(&json!({ "topic": "a", "typo": 1 })),
        error::<NewUsers>(&json!({ "users": [{ "name": "a", "hash": "h", "typo": 1 }] })),
    ] {
        assert!(message.contains("unknown field `typo`"), "{message}");
    }
}

#[test]
fn released_spellings_are_displayed_in_plain_words() {
    assert_eq!(
        round_trip::<Membership>(&json!("leaves")).to_string(),
        "leaving"
    );
    let delivered = StepKind::from("taken".to_owned());
    assert_eq!(json!(delivered), "taken");
    assert_eq!(delivered.to_string(), "delivered");
    assert_eq!(json!(StepKind::from("new".to_owned())), "new");
}

#[test]
fn an_event_is_a_name_and_a_flat_object() {
    let event = Event::NodeDown { node: 2 }.encode(Some(SystemTime::UNIX_EPOCH));
    assert_eq!(event.name, "node_down");
    assert_eq!(event.json, r#"{"at":"1970-01-01T00:00:00Z","node":2}"#);
    assert_eq!(
        Event::Missed { events: 3 }.encode(None).json,
        r#"{"events":3}"#
    );
}
