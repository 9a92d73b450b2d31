//! `PUT /sessions/{id}`: a session that comes from another broker, with subscriptions and queue.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use codec::{
    ClientId, Qos, RetainHandling, SubscriptionIdentifier, SubscriptionOptions, TopicFilter, Utf8,
};
use raft_store::model::command::{ImportSession, QueuedMessage};
use raft_store::{Command, Refusal, Response as Answer};
use serde::Deserialize;
use serde_json::json;
use session::Subscription;
use tokio::time::timeout;

use super::problem::{Problem, ok};
use super::request::{Name, NoParams, Params, read_json};
use super::sessions::ask;
use super::{Answers, publish};
use crate::cluster::broker::Broker;
use crate::cluster::upgrade::WITH_SETTINGS;

/// Bytes of a request. The session is one entry of its shard's log, which other clients wait behind.
const BODY_BYTES_MAX: usize = 32 << 20;
/// For all nodes to see the subscriptions.
const AGREED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    user: Option<String>,
    expires_in_s: Option<u32>,
    #[serde(default)]
    subscriptions: Vec<SubscriptionBody>,
    #[serde(default)]
    queue: Vec<QueuedBody>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SubscriptionBody {
    filter: String,
    qos: u8,
    #[serde(default)]
    no_local: bool,
    #[serde(default)]
    retain_as_published: bool,
    identifier: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct QueuedBody {
    message: publish::Body,
    #[serde(default)]
    identifiers: Vec<u32>,
}

/// Answers `PUT /sessions/{id}`: creates the whole session or nothing, and leaves alone one that exists.
pub(super) async fn session(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
    request: Request,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let body = read_json(request, BODY_BYTES_MAX).await?;
    let import = checked(name.client_id()?, body, broker)?;
    let local = broker.serving().ok_or_else(Problem::no_quorum)?;
    let required = broker.require_version(WITH_SETTINGS, "importing sessions");
    required.await.map_err(super::members::problem)?;
    let shard = broker.shard_of(&import.client_id);
    let answer = ask(&local, shard, &Command::ImportSession(Box::new(import))).await?;
    let created = answer == Answer::Done;
    if !created && answer != Answer::Refused(Refusal::NotOwner) {
        return Err(Problem::unavailable(
            "the shard refused the session: try again",
        ));
    }
    // An entry is answered before it counts as seen: behind the next one, it does.
    ask(&local, shard, &Command::Barrier).await?;
    let seen = timeout(AGREED_WITHIN, broker.wait_until_in_force(shard)).await;
    seen.map_err(|_late| {
        Problem::unavailable("not every node has seen the session yet: try again")
    })?;
    Ok(ok(&json!({ "created": created })))
}

/// The command for a session that is within every limit: nothing of it is dropped on the way.
fn checked(client_id: ClientId, body: Body, broker: &Broker) -> Result<ImportSession, Problem> {
    let mqtt = &broker.config.mqtt;
    let limits = broker.limits().of_session(mqtt.receive_maximum, false);
    let filters = body
        .subscriptions
        .iter()
        .map(|one| subscription(one, broker));
    let filters: Vec<_> = filters.collect::<Result<_, _>>()?;
    let queue = body.queue.into_iter().map(|one| queued(one, broker));
    let queue: Vec<_> = queue.collect::<Result<_, _>>()?;
    let bytes = queue.iter().map(|queued| queued.message.size()).sum();
    for (key, needed, allowed) in [
        (
            "mqtt.subscriptions_max",
            filters.len(),
            mqtt.subscriptions_max.into(),
        ),
        (
            "limits.queue_max_messages",
            queue.len(),
            limits.queue_messages_max.into(),
        ),
        ("limits.queue_max_bytes", bytes, limits.queue_bytes_max),
    ] {
        if u64::try_from(needed).unwrap_or(u64::MAX) > allowed {
            return Err(Problem::conflict(format!(
                "{key} is {allowed}: raise it to {needed} for this session"
            )));
        }
    }
    if broker.disk.is_short() {
        return Err(Problem::conflict(
            "the disk has no room: see storage.min_free_disk and storage.disk_max",
        ));
    }
    if broker.admit_session(&client_id).is_err() {
        return Err(Problem::conflict(
            "limits.sessions_max is reached: raise it",
        ));
    }
    let owner = body.user.as_deref().map(Utf8::try_from).transpose();
    let expires_in_s = body.expires_in_s.unwrap_or(u32::MAX);
    Ok(ImportSession {
        client_id,
        owner: owner.map_err(|error| Problem::bad_request(format!("user: {error}")))?,
        session_expiry_interval_s: expires_in_s.min(mqtt.session_expiry_max_s).max(1),
        limits,
        filters,
        queue,
    })
}

fn subscription(
    body: &SubscriptionBody,
    broker: &Broker,
) -> Result<(TopicFilter, Subscription), Problem> {
    let wrong =
        |problem: &str| Problem::bad_request(format!("filter {:?}: {problem}", body.filter));
    let mqtt = &broker.config.mqtt;
    let filter = TopicFilter::try_from(body.filter.as_str());
    let filter = filter.map_err(|error| wrong(&error.to_string()))?;
    if !mqtt.accepts_topic(filter.as_str()) {
        return Err(wrong(
            "beyond mqtt.max_topic_length or mqtt.max_topic_levels",
        ));
    }
    let qos = Qos::try_from(body.qos).map_err(|_error| wrong("qos is 0, 1 or 2"))?;
    let subscription = Subscription {
        options: SubscriptionOptions {
            qos: qos.min(mqtt.max_qos),
            no_local: body.no_local,
            retain_as_published: body.retain_as_published,
            retain_handling: RetainHandling::Send,
        },
        identifier: body.identifier.map(identifier).transpose()?,
    };
    Ok((filter, subscription))
}

fn queued(body: QueuedBody, broker: &Broker) -> Result<QueuedMessage, Problem> {
    let message = publish::message(body.message, broker)?;
    if message.qos == Qos::AtMostOnce {
        return Err(Problem::bad_request("qos of a queued message is 1 or 2"));
    }
    let identifiers = body.identifiers.into_iter().map(identifier);
    Ok(QueuedMessage {
        message,
        identifiers: identifiers.collect::<Result<_, _>>()?,
    })
}

fn identifier(value: u32) -> Result<SubscriptionIdentifier, Problem> {
    SubscriptionIdentifier::new(value)
        .ok_or_else(|| Problem::bad_request("an identifier is from 1 to 268435455"))
}
