//! Steps as spans of OpenTelemetry, over OTLP with JSON.
//!
//! A message's trace has one span from PUBLISH to its acknowledgement, and one for each subscriber. Which
//! messages are exported follows from what is in them, so that all nodes choose the same.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tokio::sync::mpsc;
use ureq::Agent;

use super::{Direction, Recorder, recorder};
use crate::base::proto::query::TrailStep;
use crate::config::OtlpConfig;

/// Spans that wait to be sent; of more, the newest are left out.
const WAITING_MAX: usize = 10_000;
/// Spans of one request.
const SENT_AT_ONCE: usize = 1_000;
/// A batch waits so long for more.
const BATCH_EVERY: Duration = Duration::from_secs(1);
/// Between two lines of the log about a collector that does not answer.
const LINE_EVERY: u32 = 60;

/// Chooses messages, and hands their spans on.
#[derive(Debug)]
pub(super) struct Sampler {
    /// Messages whose name is below it.
    below: u64,
    spans: mpsc::Sender<Value>,
}

impl Sampler {
    pub(super) fn below(&self) -> u64 {
        self.below
    }
}

/// A packet was acknowledged, or needed no acknowledgement.
pub(super) fn passed(
    recorder: &Recorder,
    step: &TrailStep,
    direction: Direction,
    since: SystemTime,
) {
    let Some(sampler) = &recorder.export else {
        return;
    };
    if step.message < sampler.below {
        // Whoever does not keep up misses some.
        drop(sampler.spans.try_send(span(step, direction, since)));
    }
}

fn span(step: &TrailStep, direction: Direction, since: SystemTime) -> Value {
    let nanos = |at: SystemTime| {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_nanos().to_string()
    };
    // The span of the PUBLISH has the same id on every node.
    let published = format!("{:016x}", step.message | 1);
    let (name, kind, id, parent) = match direction {
        Direction::FromClient => ("publish", 5, published, String::new()),
        Direction::ToClient => {
            let own = rand::random::<u64>() | 1;
            ("deliver", 4, format!("{own:016x}"), published)
        }
    };
    let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
    json!({
        "traceId": format!("{:016x}{:016x}", step.message.rotate_left(32), step.message | 1),
        "spanId": id,
        "parentSpanId": parent,
        "name": format!("{name} {}", step.topic),
        "kind": kind,
        "startTimeUnixNano": nanos(since),
        "endTimeUnixNano": nanos(SystemTime::now()),
        "attributes": [
            text("messaging.system", "mqtt"),
            text("messaging.destination.name", &step.topic),
            text("messaging.client.id", &step.client_id),
            text("holdfast.detail", &step.detail),
        ],
    })
}

/// Sends spans to the collector, for ever. `agent`: the way there.
pub(crate) async fn run(agent: Agent, config: OtlpConfig, node: String) {
    let url = format!("{}/v1/traces", config.endpoint.trim_end_matches('/'));
    let (sender, mut spans) = mpsc::channel(WAITING_MAX);
    {
        let mut recorder = recorder();
        recorder.export = Some(Sampler {
            below: share(config.sample),
            spans: sender,
        });
        recorder.switch();
    }
    let mut failures = 0_u32;
    loop {
        let mut batch = Vec::new();
        if spans.recv_many(&mut batch, SENT_AT_ONCE).await == 0 {
            return;
        }
        let body = batch_of(&node, &batch);
        let (agent, url) = (agent.clone(), url.clone());
        let sent = tokio::task::spawn_blocking(move || send(&agent, &url, &body)).await;
        match sent {
            Ok(Ok(())) => failures = 0,
            Ok(Err(reason)) => {
                if failures.is_multiple_of(LINE_EVERY) {
                    tracing::warn!(
                        reason,
                        endpoint = config.endpoint,
                        "spans are lost: the collector takes none"
                    );
                }
                failures = failures.wrapping_add(1);
            }
            Err(error) => tracing::error!(%error, "spans were not sent"),
        }
        tokio::time::sleep(BATCH_EVERY).await;
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "a share of all numbers need not be exact"
)]
fn share(sample: f64) -> u64 {
    (sample * u64::MAX as f64) as u64
}

fn batch_of(node: &str, spans: &[Value]) -> String {
    let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
    let resource = [
        text("service.name", "holdfast"),
        text("service.instance.id", node),
    ];
    json!({
        "resourceSpans": [{
            "resource": { "attributes": resource },
            "scopeSpans": [{ "scope": { "name": "holdfast" }, "spans": spans }],
        }],
    })
    .to_string()
}

fn send(agent: &Agent, url: &str, body: &str) -> Result<(), String> {
    let request = agent.post(url).header("content-type", "application/json");
    let response = request.send(body).map_err(|error| error.to_string())?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(format!("status {}", response.status()))
}
