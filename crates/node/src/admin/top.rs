//! `GET /top`: the busiest clients and topics, and the consumers that are furthest behind.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use codec::ClientId;
use raft_store::{Machine, SessionView, Shard};
use serde::Deserialize;

use super::AdminState;
use super::client_scan::Scan;
use super::problem::Problem;
use super::query::activity::{Question, Sort, keep_largest};
use super::request::{Params, limit};
use super::response::{Reply, ok};
use crate::api::activity::{Consumer, Rate, Top, TopicRate};
use crate::broker::Broker;

const LIMIT_DEFAULT: u32 = 10;
/// Finding an age reads a queue from disk, so only this many of the longest queues are compared by age.
const AGED_MAX: usize = 2_000;

/// Query of `GET /top`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TopParams {
    #[serde(default)]
    sort: Sort,
    limit: Option<u32>,
}

/// Handles `GET /top`.
pub(super) async fn top(
    State(state): State<Arc<AdminState>>,
    Params(TopParams {
        sort,
        limit: wanted,
    }): Params<TopParams>,
) -> Reply<Top> {
    let (cluster, limit) = (state.queries()?, limit(wanted.or(Some(LIMIT_DEFAULT)))?);
    let broker = Arc::clone(&cluster.broker);
    let stored = tokio::task::spawn_blocking(move || stored_consumers(&broker, sort, limit));
    let (reports, incomplete) = cluster.activity(&Question::Top { sort, limit }).await;
    let mut top = Top {
        consumers: stored.await.map_err(|_stopping| Problem::internal())?,
        incomplete,
        ..Top::default()
    };
    let mut topics: BTreeMap<String, Rate> = BTreeMap::new();
    for report in reports {
        top.publishers.extend(report.top.publishers);
        top.receivers.extend(report.top.receivers);
        for TopicRate { topic, rate } in report.top.topics {
            topics.entry(topic).or_default().add(rate);
        }
        for live in report.top.consumers {
            add_live(&cluster.broker, &mut top.consumers, live);
        }
    }
    top.topics = topics
        .into_iter()
        .map(|(topic, rate)| TopicRate { topic, rate })
        .collect();
    keep_largest(&mut top.publishers, limit, |it| sort.of_rate(it.rate));
    keep_largest(&mut top.receivers, limit, |it| sort.of_rate(it.rate));
    keep_largest(&mut top.topics, limit, |it| sort.of_rate(it.rate));
    keep_furthest_behind(&mut top.consumers, limit, sort);
    ok(top)
}

/// Keeps `limit` connected and `limit` offline consumers, so that neither kind hides the other.
fn keep_furthest_behind(consumers: &mut Vec<Consumer>, limit: usize, sort: Sort) {
    let mut offline: Vec<Consumer> = consumers.extract_if(.., |it| it.node.is_none()).collect();
    keep_largest(consumers, limit, |it| sort.of_consumer(it));
    keep_largest(&mut offline, limit, |it| sort.of_consumer(it));
    consumers.append(&mut offline);
    consumers.sort_by_key(|it| Reverse(sort.of_consumer(it)));
}

/// Adds a backlog in the memory of a node. A persistent session has its QoS 0 messages there.
fn add_live(broker: &Broker, consumers: &mut Vec<Consumer>, mut live: Consumer) {
    if let Some(stored) = consumers
        .iter_mut()
        .find(|it| it.client_id == live.client_id)
    {
        stored.queued = stored.queued.saturating_add(live.queued);
        stored.queued_bytes = stored.queued_bytes.saturating_add(live.queued_bytes);
        stored.oldest_age_s = stored.oldest_age_s.max(live.oldest_age_s);
        return;
    }
    let view = ClientId::new(&live.client_id).ok().and_then(|client_id| {
        shard_of(broker, &client_id)?.with_machine(|machine| machine.session_view(&client_id))
    });
    live.is_persistent = view.is_some_and(|view| view.stored.is_some());
    consumers.push(live);
}

fn shard_of<'a>(broker: &'a Broker, client_id: &ClientId) -> Option<&'a Shard> {
    broker
        .cluster
        .shards
        .shard(broker.cluster.shard_of(client_id))
}

/// Returns the persistent sessions with the largest backlogs. Blocks.
fn stored_consumers(broker: &Broker, sort: Sort, limit: usize) -> Vec<Consumer> {
    let kept = if sort == Sort::Age { AGED_MAX } else { limit };
    let scan = Scan::new(
        broker,
        Machine::sessions_after,
        |view: &SessionView| &view.client_id,
        None,
        usize::MAX,
    );
    let mut consumers = Vec::new();
    for (_, view) in scan {
        let Some(stored) = view.stored.filter(|it| it.queued > 0 || it.in_flight > 0) else {
            continue;
        };
        consumers.push(Consumer {
            client_id: view.client_id.as_str().to_owned(),
            node: view.holder.map(|holder| holder.node.0),
            is_persistent: true,
            queued: stored.queued as u64,
            queued_bytes: stored.queued_bytes,
            in_flight: stored.in_flight as u64,
            oldest_age_s: None,
        });
        if consumers.len() >= kept.saturating_mul(2).saturating_add(AGED_MAX) {
            keep_furthest_behind(&mut consumers, kept, sort);
        }
    }
    keep_furthest_behind(&mut consumers, kept, sort);
    for consumer in &mut consumers {
        consumer.oldest_age_s = ClientId::new(&consumer.client_id)
            .ok()
            .and_then(|client_id| {
                broker
                    .jobs
                    .ages
                    .oldest_age_s(shard_of(broker, &client_id)?, &client_id)
            });
    }
    consumers
}
