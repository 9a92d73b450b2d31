//! `/retained`: lists, reads and clears the cluster's retained messages, in topic order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use codec::{ClientId, Message, MessageProperties, Qos, TopicFilter, TopicName};
use futures::future::try_join_all;
use raft_store::model::command;
use raft_store::{Command, Response as ShardResponse, ShardId};
use serde::{Deserialize, Serialize};
use session::{StoredMessage, remaining_expiry_s};

use super::page_size::PageSize;
use super::problem::Problem;
use super::publish::PUBLISHER;
use super::request::{Name, NoParams, Params, limit};
use super::response::{Reply, ok};
use super::subscriptions::topic_name;
use super::{AdminState, cursor};
use crate::admin::query::Queries;
use crate::api::messages::{Cleared, Retained, RetainedMessage, RetainedPage};
use crate::base::printable::shortened;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::cluster::proposal::propose;

/// The maximum number of shard reads per request. A read may find no matching message.
const READS_MAX: usize = 256;
/// The maximum size of the messages that a request reads ahead, in all shards together.
const BUFFERED_BYTES_MAX: u64 = 1024 * 1024;
/// The maximum number of topics that one request clears.
const CLEARED_MAX: usize = 10_000;
/// The number of topics that are cleared together.
const CLEAR_BATCH: usize = 500;
/// A request starts no batch after this time, well before it would time out.
const CLEAR_TIME_MAX: Duration = Duration::from_secs(5);

/// Query of `GET /retained`: `?filter&limit&cursor`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    filter: Option<String>,
    limit: Option<u32>,
    cursor: Option<String>,
}

/// Query of `DELETE /retained`. The filter is required, so that nothing is cleared by default.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClearParams {
    filter: String,
    cursor: Option<String>,
}

/// The next page starts after this topic.
#[derive(Debug, Serialize, Deserialize)]
struct Cursor {
    topic: String,
}

/// A retained message and its shard.
type Found = (ShardId, Arc<StoredMessage>);

/// The retained messages that match a filter, merged over all shards.
struct Scan<'a> {
    broker: &'a Broker,
    filter: &'a TopicFilter,
    items_max: usize,
    reads: usize,
    shards: Vec<ShardBuffer>,
}

/// The messages read from one shard that have not been returned yet.
struct ShardBuffer {
    shard: ShardId,
    page: VecDeque<Arc<StoredMessage>>,
    after: Option<TopicName>,
    at_end: bool,
}

/// The next result of a scan.
enum ScanResult {
    Message(Found),
    /// The request has reached [`READS_MAX`]. More messages may follow this topic.
    LimitReached(Option<TopicName>),
    End,
}

impl<'a> Scan<'a> {
    fn new(
        broker: &'a Broker,
        filter: &'a TopicFilter,
        after: Option<&TopicName>,
        items_max: usize,
    ) -> Self {
        let buffer = |shard| ShardBuffer {
            shard: ShardId(shard),
            page: VecDeque::new(),
            after: after.cloned(),
            at_end: false,
        };
        Self {
            broker,
            filter,
            items_max,
            reads: 0,
            shards: (0..broker.cluster.shards.count()).map(buffer).collect(),
        }
    }

    /// Advances the shard that is furthest behind, until that shard has a message.
    fn next(&mut self) -> ScanResult {
        let shards = &self.broker.cluster.shards;
        let bytes_max = BUFFERED_BYTES_MAX.div_ceil(u64::from(shards.count()));
        loop {
            let unfinished = self.shards.iter_mut().filter(|it| !it.is_finished());
            let Some(buffer) = unfinished.min_by(|a, b| a.position().cmp(&b.position())) else {
                return ScanResult::End;
            };
            if let Some(stored) = buffer.page.pop_front() {
                return ScanResult::Message((buffer.shard, stored));
            }
            if self.reads >= READS_MAX {
                return ScanResult::LimitReached(buffer.after.clone());
            }
            self.reads = self.reads.saturating_add(1);
            let Some(shard) = shards.shard(buffer.shard) else {
                buffer.at_end = true;
                continue;
            };
            let after = buffer.after.as_ref();
            let Some(page) = shard.retained(self.filter, after, self.items_max, bytes_max) else {
                // The disk has failed.
                return ScanResult::LimitReached(buffer.after.clone());
            };
            buffer.at_end = page.continue_after.is_none();
            buffer.after = page.continue_after;
            buffer.page = page.messages.into();
        }
    }
}

impl ShardBuffer {
    fn is_finished(&self) -> bool {
        self.page.is_empty() && self.at_end
    }

    /// Returns the topic that the shard has reached, and whether the shard has passed that topic.
    fn position(&self) -> (Option<&str>, bool) {
        match self.page.front() {
            Some(stored) => (Some(stored.message.topic.as_str()), false),
            None => (self.after.as_ref().map(TopicName::as_str), true),
        }
    }
}

/// Handles `GET /retained`.
pub(super) async fn list(
    State(state): State<Arc<AdminState>>,
    Params(params): Params<ListParams>,
) -> Reply<RetainedPage> {
    let queries = state.queries()?;
    let limit = limit(params.limit)?;
    let filter = topic_filter(params.filter.as_deref().unwrap_or("#"))?;
    let position: Option<Cursor> = cursor::decode(params.cursor.as_deref())?;
    let after = position
        .map(|position| topic_name(&position.topic))
        .transpose()?;
    let mut scan = Scan::new(&queries.broker, &filter, after.as_ref(), limit);
    let (mut items, mut size) = (Vec::new(), PageSize::new(limit));
    let mut last = after.clone();
    let next = loop {
        match scan.next() {
            ScanResult::End => break None,
            ScanResult::LimitReached(resume_after) => break resume_after.or(last),
            ScanResult::Message(_) if size.is_full() => break last,
            ScanResult::Message((shard, stored)) => {
                last = Some(stored.message.topic.clone());
                size.add(&stored.message.topic.as_str());
                items.push(describe(&queries.broker.cluster, shard, &stored));
            }
        }
    };
    let next_cursor = next.and_then(|topic| {
        let topic = topic.as_str().to_owned();
        cursor::encode(&Cursor { topic })
    });
    ok(RetainedPage {
        retained: items,
        next_cursor,
    })
}

/// Handles `GET /retained/{topic}`.
pub(super) async fn one(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
) -> Reply<RetainedMessage> {
    let queries = state.queries()?;
    let (shard, stored) = find(queries, &name)?;
    let payload = &stored.message.payload;
    let text = std::str::from_utf8(payload).ok();
    ok(RetainedMessage {
        summary: describe(&queries.broker.cluster, shard, &stored),
        payload: text.map(str::to_owned),
        payload_base64: text.is_none().then(|| STANDARD.encode(payload)),
        properties: (&stored.message.properties).into(),
    })
}

/// Handles `DELETE /retained/{topic}`. New subscribers no longer receive the message; existing
/// subscribers are not notified.
pub(super) async fn clear_one(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
) -> Reply<Cleared> {
    let queries = state.queries()?;
    let (shard, stored) = find(queries, &name)?;
    clear(queries, shard, stored.message.topic.clone()).await?;
    ok(Cleared {
        cleared: 1,
        more: false,
        next_cursor: None,
    })
}

/// Handles `DELETE /retained?filter=`: clears the retained messages that match.
pub(super) async fn clear_matching(
    State(state): State<Arc<AdminState>>,
    Params(params): Params<ClearParams>,
) -> Reply<Cleared> {
    let queries = state.queries()?;
    let filter = topic_filter(&params.filter)?;
    let position: Option<Cursor> = cursor::decode(params.cursor.as_deref())?;
    let mut last = position
        .map(|position| topic_name(&position.topic))
        .transpose()?;
    let mut scan = Scan::new(&queries.broker, &filter, last.as_ref(), CLEAR_BATCH);
    let (started, mut cleared, mut batch) = (Instant::now(), 0_usize, Vec::new());
    let more = loop {
        let ended = match scan.next() {
            ScanResult::End => Some(false),
            ScanResult::LimitReached(resume_after) => {
                last = resume_after.or(last);
                Some(true)
            }
            ScanResult::Message((shard, stored)) => {
                last = Some(stored.message.topic.clone());
                batch.push(clear(queries, shard, stored.message.topic.clone()));
                if batch.len() < CLEAR_BATCH {
                    continue;
                }
                None
            }
        };
        cleared = cleared.saturating_add(try_join_all(std::mem::take(&mut batch)).await?.len());
        let is_spent = cleared >= CLEARED_MAX || started.elapsed() > CLEAR_TIME_MAX;
        if let Some(more) = ended.or_else(|| is_spent.then_some(true)) {
            break more;
        }
    };
    let next_cursor = last.filter(|_| more).and_then(|topic| {
        let topic = topic.as_str().to_owned();
        cursor::encode(&Cursor { topic })
    });
    ok(Cleared {
        cleared,
        more,
        next_cursor,
    })
}

async fn clear(queries: &Queries, shard: ShardId, topic: TopicName) -> Result<(), Problem> {
    let broker = &queries.broker;
    let local = broker.cluster.serving().ok_or_else(Problem::no_quorum)?;
    let publisher = ClientId::new(PUBLISHER)
        .map_err(|error| Problem::unavailable(format!("invalid internal client ID: {error}")))?;
    let command = Command::SetRetained(command::SetRetained {
        client_id: publisher,
        epoch: None,
        message: Message {
            topic,
            payload: Bytes::new(),
            qos: Qos::AtMostOnce,
            retain: true,
            properties: MessageProperties::default(),
        },
        limits: broker.cluster.retained_limits(),
    });
    let response = propose(&local, shard, &command).await?;
    if matches!(response, ShardResponse::RetainedSet { .. }) {
        return Ok(());
    }
    tracing::warn!(answer = ?response, "failed to clear retained message");
    Err(Problem::unavailable(
        "the shard refused to clear the message",
    ))
}

fn find(queries: &Queries, name: &Name) -> Result<Found, Problem> {
    let absent = || {
        Problem::not_found(format!(
            "no retained message on topic {:?}",
            shortened(&name.0)
        ))
    };
    let invalid = |error| {
        Problem::not_found(format!(
            "invalid topic name {:?}: {error}",
            shortened(&name.0)
        ))
    };
    let topic = TopicName::try_from(name.0.as_str()).map_err(invalid)?;
    let filter = TopicFilter::try_from(name.0.as_str()).map_err(invalid)?;
    let shard = queries.broker.cluster.shard_of_topic(&topic);
    let replica = queries
        .broker
        .cluster
        .shards
        .shard(shard)
        .ok_or_else(absent)?;
    let page = replica.retained(&filter, None, 1, u64::MAX);
    let page = page.ok_or_else(|| Problem::unavailable("this node's storage has failed"))?;
    let stored = page.messages.into_iter().next().ok_or_else(absent)?;
    Ok((shard, stored))
}

fn topic_filter(text: &str) -> Result<TopicFilter, Problem> {
    let filter = TopicFilter::try_from(text)
        .map_err(|error| Problem::bad_request(format!("invalid topic filter {text:?}: {error}")))?;
    if filter.is_shared() {
        return Err(Problem::bad_request(
            "shared subscriptions do not receive retained messages: remove $share/NAME/ from the \
             filter",
        ));
    }
    Ok(filter)
}

fn describe(cluster: &Cluster, shard: ShardId, stored: &StoredMessage) -> Retained {
    let now = cluster.shards.shard(shard).map(|shard| shard.leader_time());
    let message = &stored.message;
    Retained {
        topic: message.topic.as_str().to_owned(),
        qos: qos_number(message.qos),
        payload_bytes: message.payload.len(),
        expires_in_s: now.and_then(|now| remaining_expiry_s(stored.expires_at, now)),
        version: stored.retained_version,
        shard: shard.0,
    }
}

/// Returns the QoS level as 0, 1 or 2.
pub(super) fn qos_number(qos: Qos) -> u8 {
    qos as u8
}
