//! `GET /cluster/history`: the samples behind the dashboard's charts.
//!
//! Every node polls the counters of all members and keeps their sums, so the past of a node
//! outlives it. A node that starts copies the earlier samples from a peer. Nothing is stored on disk.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use axum::extract::State;
use futures::future::join_all;
use parking_lot::Mutex;
use raft_store::NodeId;
use serde::Deserialize;
use tokio::time::Instant;

use super::history_samples::{COARSE_EVERY_S, Counters, FINE_EVERY_S, Recorder, Round, Samples};
use super::query::{Queries, millis_since_1970};
use super::request::Params;
use super::response::{Reply, ok};
use super::{AdminState, gauges};
use crate::api::history::ClusterHistory;
use crate::base::{clock, ticks};
use crate::broker::Broker;
use crate::metrics::latencies::Latencies;
use crate::metrics::sums::{self, SUMS};

static RECORDER: LazyLock<Mutex<Recorder>> = LazyLock::new(Mutex::default);

/// Query of `GET /cluster/history`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryParams {
    #[serde(default)]
    range: Range,
}

#[derive(Debug, Default, Deserialize)]
enum Range {
    #[default]
    #[serde(rename = "15m")]
    QuarterHour,
    #[serde(rename = "24h")]
    Day,
}

/// Handles `GET /cluster/history`.
pub(super) async fn show(
    State(state): State<Arc<AdminState>>,
    Params(params): Params<HistoryParams>,
) -> Reply<ClusterHistory> {
    state.queries()?;
    let (every_s, samples) = match params.range {
        Range::QuarterHour => (FINE_EVERY_S, samples().fine.into()),
        Range::Day => (COARSE_EVERY_S, samples().coarse.into()),
    };
    ok(ClusterHistory { every_s, samples })
}

/// Returns a copy of all samples that this node has.
pub(super) fn samples() -> Samples {
    RECORDER.lock().samples.clone()
}

/// Returns the current counters of this node. Reads no session.
pub(super) fn counters(broker: &Broker) -> Counters {
    let listeners = broker.config.listeners.iter();
    let sent_internally = SUMS.publishes_sent_internally.get();
    Counters {
        uptime_s: clock::now()
            .saturating_sub(broker.cluster.started)
            .as_secs(),
        connections: listeners.map(|it| sums::connections_of(&it.name)).sum(),
        messages_received: SUMS.publishes_received.get(),
        messages_sent: SUMS.publishes_sent.get().saturating_sub(sent_internally),
        messages_dropped: SUMS.messages_dropped.get(),
        latencies: Latencies::of_this_node(),
        queued_by_shard: gauges::queued_by_shard(),
    }
}

/// Takes a sample periodically, until the caller drops the future.
pub(super) async fn run(state: Arc<AdminState>) {
    let Some(queries) = state.cluster.get() else {
        return;
    };
    let mut tick = ticks::every(Duration::from_secs(FINE_EVERY_S));
    let (mut last, mut has_inherited) = (Instant::now(), false);
    loop {
        tick.tick().await;
        let interval = std::mem::replace(&mut last, Instant::now()).elapsed();
        let at_ms = millis_since_1970(SystemTime::now());
        let nodes = poll(queries).await;
        if !has_inherited && let Some(earlier) = inherit(queries, &nodes).await {
            RECORDER.lock().samples.prepend(earlier);
            has_inherited = true;
        }
        let round = Round {
            at_ms,
            interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX),
            queued: queued(&queries.broker, &nodes).await,
            nodes,
        };
        RECORDER.lock().record(round);
    }
}

async fn poll(queries: &Queries) -> BTreeMap<NodeId, Counters> {
    let members = queries.broker.cluster.members();
    let members = members.members.keys();
    let polls =
        members.map(|node| async move { Some((*node, queries.counters(*node).await.ok()?)) });
    join_all(polls).await.into_iter().flatten().collect()
}

/// Fetches the samples of the peer that has run longest.
async fn inherit(queries: &Queries, nodes: &BTreeMap<NodeId, Counters>) -> Option<Samples> {
    let (oldest, _) = nodes
        .iter()
        .filter(|(node, _)| **node != queries.broker.cluster.node)
        .max_by_key(|(_, it)| it.uptime_s)?;
    queries.cluster_history(*oldest).await.ok()
}

/// Sums the queued messages of all shards. Leaders count them for their gauges anyway, so this node
/// reads its own replica only if no leader has reported.
async fn queued(broker: &Broker, nodes: &BTreeMap<NodeId, Counters>) -> u64 {
    let mut sum = 0_u64;
    for shard in broker.cluster.shards.iter() {
        let leader = shard.leader().and_then(|leader| nodes.get(&leader));
        sum = sum.saturating_add(
            match leader.and_then(|it| it.queued_by_shard.get(&shard.id().0)) {
                Some(queued) => *queued,
                None => gauges::tally(shard).await.queued_messages,
            },
        );
    }
    sum
}
