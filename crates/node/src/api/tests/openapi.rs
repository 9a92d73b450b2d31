//! Checks that `docs/api/openapi.yaml` describes the request and response types.

use std::collections::BTreeSet;

use schemars::{JsonSchema, schema_for};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::shape::{Comparison, Direction, Shape, resolve};
use crate::api::{
    Empty, activity, alerts, bans, bridges, clients, cluster, config, events, groups, messages,
    nodes, probes, problem, rules, sessions, shards, trace, users,
};

const OPENAPI: &str = include_str!("../../../../../docs/api/openapi.yaml");

fn request_type(operation: &str) -> Option<Shape> {
    Some(match operation {
        "addMember" => shape::<cluster::NewMembers>(),
        "finalizeUpgrade" => shape::<cluster::FinalizeRequest>(),
        "transferLeaders" => shape::<shards::TransferRequest>(),
        "balanceLeaders" | "compareShards" | "undrainNode" | "reloadConfig" | "reloadTls"
        | "backup" | "confirmBackup" => shape::<Empty>(),
        "drainNode" => shape::<nodes::DrainRequest>(),
        "importSession" => shape::<sessions::NewSession>(),
        "addBan" => shape::<bans::NewBan>(),
        "tailTopics" => shape::<activity::NewTail>(),
        "declareGroup" => shape::<groups::NewGroup>(),
        "publish" => shape::<messages::NewMessage>(),
        "addUsers" => shape::<users::NewUsers>(),
        "changeUser" => shape::<users::UserChange>(),
        "replaceRules" | "previewRules" => shape::<rules::NewRules>(),
        "startTrace" => shape::<trace::NewTrace>(),
        "setLogLevel" => shape::<config::NewLogLevel>(),
        _ => return None,
    })
}

fn response_type(operation: &str) -> Option<Shape> {
    Some(match operation {
        "ready" => shape::<probes::Readiness>(),
        "version" => shape::<probes::BuildInfo>(),
        "getMe" => shape::<users::Caller>(),
        "getAlerts" => shape::<alerts::Alerts>(),
        "listSinks" => shape::<crate::api::sinks::Sinks>(),
        "skipSinkMessage" => shape::<crate::api::sinks::Skipped>(),
        "listBridges" => shape::<bridges::Bridges>(),
        "getTop" => shape::<activity::Top>(),
        "listRefusals" => shape::<activity::Refusals>(),
        "listTopics" => shape::<activity::TopicPage>(),
        "listBans" => shape::<bans::BanPage>(),
        "addBan" => shape::<bans::Ban>(),
        "removeBan" => shape::<bans::BanRemoved>(),
        "purgeQueue" => shape::<sessions::QueuePurged>(),
        "listGroups" => shape::<groups::GroupPage>(),
        "declareGroup" | "removeGroup" => shape::<groups::GroupChanged>(),
        "getCluster" => shape::<cluster::Cluster>(),
        "addMember" => shape::<cluster::MembersAdded>(),
        "removeMember" => shape::<cluster::MemberRemoved>(),
        "finalizeUpgrade" => shape::<cluster::UpgradeStatus>(),
        "transferLeaders" | "balanceLeaders" => shape::<shards::Transfers>(),
        "getShards" => shape::<shards::Shards>(),
        "compareShards" => shape::<shards::ComparisonStarted>(),
        "getNode" => shape::<nodes::Node>(),
        "getNodeHistory" => shape::<nodes::NodeHistory>(),
        "isQuorumCritical" => shape::<nodes::QuorumCritical>(),
        "drainNode" | "undrainNode" => shape::<nodes::Draining>(),
        "listClients" => shape::<clients::ClientPage>(),
        "getClient" => shape::<clients::ClientDetails>(),
        "kickClient" => shape::<clients::Kicked>(),
        "getSession" => shape::<sessions::SessionDetails>(),
        "importSession" => shape::<sessions::SessionImported>(),
        "endSession" => shape::<sessions::SessionEnded>(),
        "getQueue" => shape::<sessions::QueuePage>(),
        "getInflight" => shape::<sessions::InFlightPage>(),
        "getSessionSubscriptions" | "listSubscriptions" | "matchTopic" => {
            shape::<sessions::SubscriptionPage>()
        }
        "publish" => shape::<messages::Published>(),
        "listRetained" => shape::<messages::RetainedPage>(),
        "getRetained" => shape::<messages::RetainedMessage>(),
        "clearRetained" | "clearRetainedMatching" => shape::<messages::Cleared>(),
        "listUsers" => shape::<users::UserPage>(),
        "addUsers" => shape::<users::UsersAdded>(),
        "changeUser" => shape::<users::UserChanged>(),
        "removeUser" => shape::<users::UserRemoved>(),
        "listRules" => shape::<rules::Rules>(),
        "replaceRules" => shape::<rules::RulesReplaced>(),
        "previewRules" => shape::<rules::RulesPreview>(),
        "startTrace" => shape::<trace::TraceStarted>(),
        "getTrace" => shape::<trace::Trace>(),
        "stopTrace" => shape::<trace::TraceStopped>(),
        "getConfig" => shape::<config::EffectiveConfig>(),
        "reloadConfig" => shape::<config::ConfigReloaded>(),
        "reloadTls" => shape::<config::TlsReloaded>(),
        "setLogLevel" => shape::<config::LogLevel>(),
        "confirmBackup" => shape::<cluster::BackupConfirmed>(),
        _ => return None,
    })
}

fn derived_shape<T: JsonSchema>() -> Shape {
    let schema = json!(schema_for!(T));
    Shape::read(&schema, &schema)
}

fn shape<T: JsonSchema + Serialize + DeserializeOwned>() -> Shape {
    let mut shape = derived_shape::<T>();
    shape.probe(|value| Some(json!(serde_json::from_value::<T>(value).ok()?)));
    shape
}

fn document() -> Value {
    serde_norway::from_str(OPENAPI).unwrap()
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(|map| map.values())
}

/// Returns every difference between `document` and the types, as `path: difference`.
fn differences(document: &Value) -> Vec<String> {
    let mut differences = BTreeSet::new();
    let mut compare = |path: &str, direction, schema: &Value, code: Option<&Shape>| {
        let Some(code) = code else {
            if !schema.is_null() {
                differences.insert(format!("{path}: a JSON body without a type"));
            }
            return;
        };
        let differences = &mut differences;
        let mut comparison = Comparison {
            direction,
            differences,
        };
        comparison.compare(path, &Shape::read(schema, document), code);
    };
    let problem = shape::<problem::ProblemDetails>();
    for operation in values(&document["paths"]).flat_map(values) {
        let id = operation["operationId"].as_str().unwrap();
        let body = resolve(&operation["requestBody"], document);
        let schema = &body["content"]["application/json"]["schema"];
        let (path, code) = (format!("{id} request"), request_type(id));
        compare(&path, Direction::Request, schema, code.as_ref());

        let (path, code) = (format!("{id} response"), response_type(id));
        for (status, response) in operation["responses"].as_object().unwrap() {
            let content = &resolve(response, document)["content"];
            let schema = &content["application/json"]["schema"];
            if status == "200" || !schema.is_null() {
                compare(&path, Direction::Response, schema, code.as_ref());
            }
            if let Some(body) = content.get("application/problem+json") {
                compare(
                    "Problem",
                    Direction::Response,
                    &body["schema"],
                    Some(&problem),
                );
            }
        }
    }
    // Events are never deserialized, so they cannot be probed. `at` is omitted instead of null.
    let mut event = derived_shape::<events::Stamped<'_>>();
    event.omit_null("at");
    let schema = &document["components"]["schemas"]["Event"];
    compare("Event", Direction::Response, schema, Some(&event));
    differences.into_iter().collect()
}

/// Returns the differences after `edit` has changed the part of the document at `pointer`.
fn differences_after(pointer: &str, edit: impl FnOnce(&mut Value)) -> Vec<String> {
    let mut document = document();
    edit(document.pointer_mut(pointer).unwrap());
    differences(&document)
}

#[test]
fn the_openapi_document_matches_the_types() {
    let differences = differences(&document());
    assert!(
        differences.is_empty(),
        "docs/api/openapi.yaml differs from the types:\n{}",
        differences.join("\n")
    );
}

#[test]
fn a_renamed_field_is_reported() {
    let differences = differences_after("/components/schemas/Alert/properties", |properties| {
        let detail = properties.as_object_mut().unwrap().remove("detail");
        properties["message"] = detail.unwrap();
    });
    let expected = [
        "getAlerts response.alerts[].detail: only in the type",
        "getAlerts response.alerts[].message: only in the document",
    ];
    assert_eq!(differences, expected);
}

#[test]
fn a_changed_type_or_constraint_is_reported() {
    let differences = differences_after("/components/schemas", |schemas| {
        schemas["Alert"]["properties"]["detail"]["type"] = json!("integer");
        schemas["Alert"]["properties"]["node"]["type"] = json!("integer");
        schemas["Alert"]["properties"]["severity"]["enum"] = json!(["warning"]);
        schemas["Alert"]["required"] = json!(["severity", "detail"]);
        schemas["NewTrace"]["additionalProperties"] = json!(true);
        schemas["NewTrace"]["required"] = json!(["topic"]);
        schemas["Problem"]["properties"]["node"]["type"] = json!(["integer", "null"]);
    });
    let expected = [
        "Problem.node: nullable only in the document",
        r#"getAlerts response.alerts[].detail: documented as {"integer"}, but is {"string"}"#,
        "getAlerts response.alerts[].name: required only by the type",
        "getAlerts response.alerts[].node: nullable only in the type",
        r#"getAlerts response.alerts[].severity: enum values on one side only: ["critical"]"#,
        "startTrace request.topic: required by the document, but the type may omit it",
        "startTrace request: unknown properties are rejected on one side only",
    ];
    assert_eq!(differences, expected);
}

#[test]
fn an_operation_without_a_type_is_reported() {
    let differences = differences_after("/paths/~1version/get", |operation| {
        operation["operationId"] = json!("new");
    });
    assert_eq!(differences, ["new response: a JSON body without a type"]);
}
