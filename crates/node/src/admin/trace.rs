//! `POST /trace`: where messages go, on all nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use codec::TopicFilter;
use raft_store::Settings;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Answers;
use super::members::problem;
use super::problem::{Problem, ok};
use super::request::{Json, Name, NoParams, Params};
use crate::base::proto::query::TrailStep;
use crate::base::timestamp::{millis, rfc_3339};
use crate::cluster::settings::Wanted;
use crate::trace::Trail;

/// The longest time that messages are looked for; each step costs something meanwhile.
const FOR_MAX: u64 = 24 * 60 * 60;
const FOR_DEFAULT: u64 = 300;
/// Messages of a client whose further way is asked for.
const MESSAGES_MAX: usize = 1_000;

/// The body of `POST /trace`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TraceBody {
    client: Option<String>,
    topic: Option<String>,
    /// For how many seconds messages are looked for; without it [`FOR_DEFAULT`].
    for_s: Option<u64>,
}

/// Answers `POST /trace`: from now on all nodes note the steps of these messages.
pub(super) async fn start(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(body): Json<TraceBody>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    if body.client.is_some() == body.topic.is_some() {
        return Err(Problem::bad_request("give either client or topic"));
    }
    if let Some(topic) = &body.topic {
        TopicFilter::try_from(topic.as_str()).map_err(|error| {
            Problem::bad_request(format!("topic: this is no topic filter: {error}"))
        })?;
    }
    let seconds = body.for_s.unwrap_or(FOR_DEFAULT);
    if !(1..=FOR_MAX).contains(&seconds) {
        return Err(Problem::bad_request(format!(
            "for_s: expected 1 to {FOR_MAX} seconds"
        )));
    }
    let until = SystemTime::now() + Duration::from_secs(seconds);
    let trail = Trail {
        client: body.client,
        topic: body.topic,
        until_ms: millis(until),
    };
    let id = format!("{:08x}", rand::random::<u32>());
    let value = serde_json::to_vec(&trail);
    let value = Bytes::from(value.map_err(|error| Problem::bad_request(error.to_string()))?);
    let start = |settings: &Settings| {
        // Those that were over a day ago are not asked for any more.
        let long_ago = SystemTime::now() - Duration::from_secs(FOR_MAX);
        let over = Trail::all(settings).filter(|(_, trail)| trail.is_over(long_ago));
        let mut wanted: Wanted = over.map(|(name, _)| (name.clone(), None)).collect();
        wanted.insert(Trail::setting(&id), Some(value.clone()));
        Ok(wanted)
    };
    broker.change_settings(start).await.map_err(problem)?;
    Ok(ok(&json!({ "id": id, "until": rfc_3339(until) })))
}

/// Answers `DELETE /trace/{id}`: nothing is noted any more.
pub(super) async fn stop(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    find(&broker.settings(), &name)?;
    let stop = |_: &Settings| Ok(Wanted::from([(Trail::setting(&name.0), None)]));
    broker.change_settings(stop).await.map_err(problem)?;
    Ok(ok(&json!({ "stopped": name.0 })))
}

/// Answers `GET /trace/{id}`: the steps that all nodes have noted, in the order of their clocks.
pub(super) async fn show(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let trail = find(&cluster.broker.settings(), &name)?;
    let mut found = cluster.steps(&name.0, Vec::new()).await;
    if trail.client.is_some() {
        // Where the client's messages went from there.
        let messages = found.steps.iter().map(|(_, step)| step.message);
        let messages: BTreeSet<u64> = messages.filter(|message| *message != 0).collect();
        let messages = messages.into_iter().take(MESSAGES_MAX).collect();
        found = cluster.steps(&name.0, messages).await;
    }
    found.steps.sort_by_key(|(_, step)| step.at_us);
    let steps = found
        .steps
        .iter()
        .map(|(node, step)| describe(node.0, step));
    let silent = found.incomplete.iter().map(|node| node.0);
    Ok(ok(&json!({
        "id": name.0,
        "client": trail.client,
        "topic": trail.topic,
        "until": rfc_3339(SystemTime::UNIX_EPOCH + Duration::from_millis(trail.until_ms)),
        "steps": steps.collect::<Vec<_>>(),
        "incomplete": silent.collect::<Vec<_>>(),
    })))
}

fn find(settings: &Settings, name: &Name) -> Result<Trail, Problem> {
    let trail = Trail::find(settings, &name.0);
    trail.ok_or_else(|| Problem::not_found("there is no such trace: start one with POST /trace"))
}

fn describe(node: u16, step: &TrailStep) -> Value {
    let at = SystemTime::UNIX_EPOCH + Duration::from_micros(step.at_us);
    json!({
        "at": rfc_3339(at),
        "at_us": step.at_us,
        "node": node,
        "step": step.step,
        "client_id": step.client_id,
        "topic": step.topic,
        "message": (step.message != 0).then(|| format!("{:016x}", step.message)),
        "packet_id": (step.packet_id != 0).then_some(step.packet_id),
        "detail": step.detail,
    })
}
