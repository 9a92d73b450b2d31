//! `PUT /sessions/{id}`: imports a session from another broker, with its subscriptions and queue.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use codec::{
    ClientId, Qos, RetainHandling, SubscriptionIdentifier, SubscriptionOptions, TopicFilter, Utf8,
};
use raft_store::model::command::{ImportSession, QueuedMessage};
use raft_store::{Command, Refusal, Response as ShardResponse};
use session::Subscription;
use tokio::time::timeout;

use super::problem::Problem;
use super::request::{Name, NoParams, Params, read_json};
use super::response::{Reply, ok};
use super::{AdminState, publish};
use crate::access::reserved;
use crate::api::sessions::{self, NewSession, NewSubscription, SessionImported};
use crate::cluster::broker::Broker;
use crate::cluster::overload::{self, SessionKind};
use crate::cluster::proposal::propose;
use crate::cluster::upgrade::WITH_SETTINGS;

/// The maximum request size. A session is a single log entry, which delays the shard's other
/// clients.
const BODY_BYTES_MAX: usize = 32 << 20;
/// How long to wait for all nodes to see the subscriptions.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles `PUT /sessions/{id}`: creates the session atomically. An existing session is left
/// unchanged.
pub(super) async fn session(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
    request: Request,
) -> Reply<SessionImported> {
    let broker = &state.cluster()?.broker;
    let body = read_json(request, BODY_BYTES_MAX).await?;
    let import = validate(name.client_id()?, body, broker)?;
    let local = broker.serving().ok_or_else(Problem::no_quorum)?;
    broker
        .require_version(WITH_SETTINGS, "importing sessions")
        .await?;
    let shard = broker.shard_of(&import.client_id);
    let response = propose(&local, shard, &Command::ImportSession(Box::new(import))).await?;
    let created = response == ShardResponse::Done;
    if !created && response != ShardResponse::Refused(Refusal::NotOwner) {
        return Err(Problem::unavailable(
            "the shard rejected the session: retry the request",
        ));
    }
    // The response to an entry arrives before the entry counts as seen. After the next entry, it
    // does.
    propose(&local, shard, &Command::Barrier).await?;
    let seen = timeout(VISIBILITY_TIMEOUT, broker.wait_until_in_force(shard)).await;
    seen.map_err(|_elapsed| {
        Problem::unavailable(
            "timed out waiting for all nodes to see the session: retry the request",
        )
    })?;
    ok(SessionImported { created })
}

/// Builds the import command. Rejects a session that exceeds any limit, so that no part of it is
/// dropped silently.
fn validate(
    client_id: ClientId,
    body: NewSession,
    broker: &Broker,
) -> Result<ImportSession, Problem> {
    if reserved::is_reserved(client_id.as_str()) {
        let client_id = client_id.as_str();
        return Err(Problem::bad_request(format!(
            "client ID {client_id:?} is reserved for the broker: use another one"
        )));
    }
    let mqtt = &broker.config.mqtt;
    let storage = broker.queue_storage(&client_id);
    let limits = broker
        .limits()
        .of_session(storage, mqtt.receive_maximum, false);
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
                "the session exceeds {key} ({allowed}): raise it to at least {needed}"
            )));
        }
    }
    if let Some(resource) = broker.shortage(SessionKind::Hosted) {
        resource.count_rejection(overload::Request::Import);
        return Err(Problem::conflict(resource.advice()));
    }
    if broker.admit_session(&client_id).is_err() {
        return Err(Problem::conflict(
            "the cluster has reached limits.sessions_max: raise the limit",
        ));
    }
    let owner = body.user.as_deref().map(Utf8::try_from).transpose();
    let expires_in_s = body.expires_in_s.unwrap_or(u32::MAX);
    Ok(ImportSession {
        client_id,
        owner: owner.map_err(|error| Problem::bad_request(format!("invalid user: {error}")))?,
        session_expiry_interval_s: expires_in_s.min(mqtt.session_expiry_max_s).max(1),
        limits,
        filters,
        queue,
    })
}

fn subscription(
    body: &NewSubscription,
    broker: &Broker,
) -> Result<(TopicFilter, Subscription), Problem> {
    let invalid = |problem: &str| {
        Problem::bad_request(format!(
            "invalid subscription with filter {:?}: {problem}",
            body.filter
        ))
    };
    let mqtt = &broker.config.mqtt;
    let filter = TopicFilter::try_from(body.filter.as_str());
    let filter = filter.map_err(|error| invalid(&error.to_string()))?;
    if !mqtt.accepts_topic(filter.as_str()) {
        return Err(invalid(
            "the filter exceeds mqtt.max_topic_length or mqtt.max_topic_levels",
        ));
    }
    let qos = Qos::try_from(body.qos).map_err(|_error| invalid("qos must be 0, 1 or 2"))?;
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

fn queued(body: sessions::QueuedMessage, broker: &Broker) -> Result<QueuedMessage, Problem> {
    let message = publish::message(body.message, broker)?;
    if message.qos == Qos::AtMostOnce {
        return Err(Problem::bad_request(
            "invalid qos 0: a queued message must have qos 1 or 2",
        ));
    }
    let identifiers = body.identifiers.into_iter().map(identifier);
    Ok(QueuedMessage {
        message,
        identifiers: identifiers.collect::<Result<_, _>>()?,
    })
}

fn identifier(value: u32) -> Result<SubscriptionIdentifier, Problem> {
    SubscriptionIdentifier::new(value).ok_or_else(|| {
        Problem::bad_request(format!(
            "invalid subscription identifier {value}: expected 1 to 268435455"
        ))
    })
}
