//! `GET /sinks`: the state of each sink, merged from the reports of all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;

use super::AdminState;
use super::bridges::DOWN_AFTER_S;
use super::query::{NodeStatus, Nodes, unreachable_nodes};
use super::request::{NoParams, Params};
use super::response::{Reply, ok};
use crate::api::alerts::AlertName;
use crate::api::bridges::BridgeState;
use crate::api::sinks::{Sink, Sinks};

/// A queue raises an alert from this share of its limit.
const BACKLOG_PERCENT: u64 = 50;

/// Handles `GET /sinks`.
pub(super) async fn list(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
) -> Reply<Sinks> {
    let nodes = state.cluster()?.nodes().await;
    ok(Sinks {
        sinks: merge(&nodes),
        incomplete: unreachable_nodes(&nodes),
    })
}

/// Returns the name, node and sentence of each alert about a sink.
pub(super) fn alerts(nodes: &Nodes) -> Vec<(AlertName, Option<u16>, String)> {
    let mut alerts = Vec::new();
    for sink in merge(nodes) {
        let Sink {
            name,
            state,
            url,
            backlog,
            queue_percent,
            ..
        } = &sink;
        if *state != BridgeState::Connected && sink.state_age_s >= DOWN_AFTER_S {
            let mut detail =
                format!("Sink {name} to {url} is {state}, with a backlog of {backlog}");
            detail.extend(sink.last_error.as_ref().map(|error| format!(": {error}")));
            alerts.push((AlertName::SinkDown, sink.node, detail));
        }
        if *queue_percent >= BACKLOG_PERCENT {
            let detail = format!(
                "The queue of sink {name} is {queue_percent}% full, and loses messages once it is full. Restore its destination, or raise its limits"
            );
            alerts.push((AlertName::SinkBacklog, sink.node, detail));
        }
    }
    alerts
}

/// Takes the state from the node that runs a sink, and adds up the counters of all nodes.
fn merge(nodes: &Nodes) -> Vec<Sink> {
    let rank = |sink: &Sink| (sink.state == BridgeState::Connected, sink.node.is_some());
    let mut merged: BTreeMap<&str, Sink> = BTreeMap::new();
    for sink in nodes
        .values()
        .filter_map(NodeStatus::report)
        .flat_map(|node| &node.sinks)
    {
        let add = |best: &mut Sink| {
            let written = best.written.saturating_add(sink.written);
            let rejected = best.rejected.saturating_add(sink.rejected);
            let dropped = best.dropped.saturating_add(sink.dropped);
            if rank(sink) > rank(best) {
                best.clone_from(sink);
            }
            (best.written, best.rejected, best.dropped) = (written, rejected, dropped);
        };
        merged
            .entry(&sink.name)
            .and_modify(add)
            .or_insert_with(|| sink.clone());
    }
    merged.into_values().collect()
}
