//! Exports trace steps as OpenTelemetry spans, using OTLP with JSON over HTTP.
//!
//! The trace of a message has one span from its PUBLISH to the acknowledgement, and one for each
//! subscriber. Sampling depends only on the fingerprint, so all nodes export the same messages.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Serialize;
use tokio::sync::mpsc;
use ureq::Agent;

use super::{Direction, Recorder, recorder};
use crate::base::proto::query::TrailStep;
use crate::config::OtlpConfig;

/// The maximum number of spans awaiting export. Further spans are dropped.
const QUEUED_SPANS_MAX: usize = 10_000;
/// The maximum number of spans per request.
const BATCH_SPANS_MAX: usize = 1_000;
/// The delay between requests, during which spans accumulate.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failed requests per logged warning.
const FAILURES_PER_WARNING: u32 = 60;

/// The OTLP value `SPAN_KIND_PRODUCER`.
const PRODUCER: u8 = 4;
/// The OTLP value `SPAN_KIND_CONSUMER`.
const CONSUMER: u8 = 5;

/// Selects messages for export, and queues their spans.
#[derive(Debug)]
pub(super) struct Sampler {
    /// Messages with a lower fingerprint are exported.
    limit: u64,
    spans: mpsc::Sender<Span>,
}

impl Sampler {
    pub(super) fn limit(&self) -> u64 {
        self.limit
    }
}

/// The body of a request: the OTLP message `ExportTraceServiceRequest`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExportRequest {
    resource_spans: [ResourceSpans; 1],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceSpans {
    resource: Resource,
    scope_spans: [ScopeSpans; 1],
}

#[derive(Serialize)]
struct Resource {
    attributes: [Attribute; 2],
}

#[derive(Serialize)]
struct ScopeSpans {
    scope: Scope,
    spans: Vec<Span>,
}

#[derive(Serialize)]
struct Scope {
    name: &'static str,
}

/// An OTLP span. The JSON encoding uses hexadecimal for IDs and strings for 64-bit integers.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Span {
    trace_id: String,
    #[serde(rename = "spanId")]
    id: String,
    parent_span_id: String,
    name: String,
    kind: u8,
    start_time_unix_nano: String,
    end_time_unix_nano: String,
    attributes: [Attribute; 4],
}

#[derive(Serialize)]
struct Attribute {
    key: &'static str,
    value: AttributeValue,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AttributeValue {
    string_value: String,
}

/// The reason why a batch of spans was not exported.
#[derive(Debug, thiserror::Error)]
enum ExportError {
    #[error("cannot encode the spans: {0}")]
    Encode(#[from] serde_json::Error),
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error("the collector responded with status {0}")]
    Status(http::StatusCode),
}

/// Queues the span of a packet that was acknowledged or needs no acknowledgement, if it is sampled.
pub(super) fn record(
    recorder: &Recorder,
    step: &TrailStep,
    direction: Direction,
    since: SystemTime,
) {
    let Some(sampler) = &recorder.export else {
        return;
    };
    if step.message < sampler.limit {
        // If the exporter falls behind, the span is dropped.
        drop(sampler.spans.try_send(span(step, direction, since)));
    }
}

fn span(step: &TrailStep, direction: Direction, since: SystemTime) -> Span {
    let nanos = |at: SystemTime| {
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_nanos().to_string()
    };
    // Every node derives the same ID for the span of the PUBLISH.
    let published = format!("{:016x}", step.message | 1);
    let (name, kind, id, parent) = match direction {
        Direction::FromClient => ("publish", CONSUMER, published, String::new()),
        Direction::ToClient => {
            let own = rand::random::<u64>() | 1;
            ("deliver", PRODUCER, format!("{own:016x}"), published)
        }
    };
    Span {
        trace_id: format!(
            "{:016x}{:016x}",
            step.message.rotate_left(32),
            step.message | 1
        ),
        id,
        parent_span_id: parent,
        name: format!("{name} {}", step.topic),
        kind,
        start_time_unix_nano: nanos(since),
        end_time_unix_nano: nanos(SystemTime::now()),
        attributes: [
            attribute("messaging.system", "mqtt"),
            attribute("messaging.destination.name", &step.topic),
            attribute("messaging.client.id", &step.client_id),
            attribute("holdfast.detail", &step.detail),
        ],
    }
}

fn attribute(key: &'static str, value: &str) -> Attribute {
    let string_value = value.to_owned();
    Attribute {
        key,
        value: AttributeValue { string_value },
    }
}

/// Enables sampling, and sends spans to the collector through `agent` until the task is canceled.
pub(crate) async fn run(agent: Agent, config: OtlpConfig, node: String) {
    let url = format!("{}/v1/traces", config.endpoint.trim_end_matches('/'));
    let (sender, mut spans) = mpsc::channel(QUEUED_SPANS_MAX);
    {
        let mut recorder = recorder();
        recorder.export = Some(Sampler {
            limit: fingerprint_limit(config.sample),
            spans: sender,
        });
        recorder.update_flags();
    }
    let mut failures = 0_u32;
    loop {
        let mut batch = Vec::new();
        if spans.recv_many(&mut batch, BATCH_SPANS_MAX).await == 0 {
            return;
        }
        let body = export_request(&node, batch);
        let (agent, url) = (agent.clone(), url.clone());
        let sent = tokio::task::spawn_blocking(move || send(&agent, &url, &body)).await;
        match sent {
            Ok(Ok(())) => failures = 0,
            Ok(Err(reason)) => {
                if failures.is_multiple_of(FAILURES_PER_WARNING) {
                    tracing::warn!(
                        %reason,
                        endpoint = config.endpoint,
                        "cannot export spans; dropping them"
                    );
                }
                failures = failures.wrapping_add(1);
            }
            Err(error) => tracing::error!(%error, "span export task failed"),
        }
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "the sampling rate need not be exact"
)]
fn fingerprint_limit(sample: f64) -> u64 {
    (sample * u64::MAX as f64) as u64
}

fn export_request(node: &str, spans: Vec<Span>) -> ExportRequest {
    let attributes = [
        attribute("service.name", "holdfast"),
        attribute("service.instance.id", node),
    ];
    let scope = Scope { name: "holdfast" };
    ExportRequest {
        resource_spans: [ResourceSpans {
            resource: Resource { attributes },
            scope_spans: [ScopeSpans { scope, spans }],
        }],
    }
}

fn send(agent: &Agent, url: &str, body: &ExportRequest) -> Result<(), ExportError> {
    let request = agent.post(url).header("content-type", "application/json");
    let response = request.send(serde_json::to_string(body)?)?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(ExportError::Status(response.status()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_uses_the_otlp_field_names() {
        let step = TrailStep {
            client_id: "c".to_owned(),
            topic: "a/b".to_owned(),
            message: 2,
            ..TrailStep::default()
        };
        let mut span = span(&step, Direction::FromClient, UNIX_EPOCH);
        span.end_time_unix_nano = "1".to_owned();
        let text =
            |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
        let expected = json!({ "resourceSpans": [{
            "resource": { "attributes": [
                text("service.name", "holdfast"),
                text("service.instance.id", "node-1"),
            ] },
            "scopeSpans": [{ "scope": { "name": "holdfast" }, "spans": [{
                "traceId": "00000002000000000000000000000003",
                "spanId": "0000000000000003",
                "parentSpanId": "",
                "name": "publish a/b",
                "kind": 5,
                "startTimeUnixNano": "0",
                "endTimeUnixNano": "1",
                "attributes": [
                    text("messaging.system", "mqtt"),
                    text("messaging.destination.name", "a/b"),
                    text("messaging.client.id", "c"),
                    text("holdfast.detail", ""),
                ],
            }] }],
        }] });
        let request = export_request("node-1", vec![span]);
        assert_eq!(serde_json::to_value(request).unwrap(), expected);
    }
}
