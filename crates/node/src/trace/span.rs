//! A span that awaits export, and its conversion to the OTLP data model.

use std::time::{SystemTime, UNIX_EPOCH};

use opentelemetry::trace::SpanContext;
use opentelemetry::{KeyValue, SpanId, TraceFlags, TraceId};
use opentelemetry_proto::tonic::Attributes;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{self as otlp, ResourceSpans, ScopeSpans, SpanFlags};
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator};

use super::{Direction, truncate};
use crate::base::proto::query::TrailStep;

/// One PUBLISH from or to a client, until its acknowledgement. Takes less than 1.5 KiB.
#[derive(Debug)]
pub(super) struct Span {
    placement: Placement,
    direction: Direction,
    start_ns: u64,
    end_ns: u64,
    message: u64,
    topic: String,
    client_id: String,
    detail: String,
}

/// The position of a span in its trace.
#[derive(Debug)]
pub(super) struct Placement {
    pub(super) trace_id: TraceId,
    pub(super) span_id: SpanId,
    pub(super) parent: Parent,
}

/// The parent of a span.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Parent {
    /// The span is a root.
    None,
    /// The span of the PUBLISH on this node.
    Local(SpanId),
    /// The span in `traceparent`.
    Publisher { span_id: SpanId, tracestate: String },
}

impl Placement {
    /// Creates a placement with a random span ID.
    pub(super) fn new(trace_id: TraceId, parent: Parent) -> Self {
        Self {
            trace_id,
            span_id: RandomIdGenerator::default().new_span_id(),
            parent,
        }
    }

    /// Creates the placement of a child of the publisher's span.
    pub(super) fn below(publisher: &SpanContext) -> Self {
        let parent = Parent::Publisher {
            span_id: publisher.span_id(),
            tracestate: publisher.trace_state().header(),
        };
        Self::new(publisher.trace_id(), parent)
    }
}

impl Span {
    /// Creates a span that started at `since`, and ends now with `step`.
    pub(super) fn new(
        placement: Placement,
        direction: Direction,
        since: SystemTime,
        step: &TrailStep,
    ) -> Self {
        Self {
            placement,
            direction,
            start_ns: nanos(since),
            // The clock may have been set back.
            end_ns: nanos(SystemTime::now().max(since)),
            message: step.message,
            topic: step.topic.clone(),
            client_id: truncate(&step.client_id),
            detail: step.detail.clone(),
        }
    }

    fn to_otlp(&self) -> otlp::Span {
        let (operation, kind) = match self.direction {
            Direction::FromClient => ("publish", SpanKind::Consumer),
            Direction::ToClient => ("deliver", SpanKind::Producer),
        };
        let attributes = [
            KeyValue::new("messaging.system", "mqtt"),
            KeyValue::new("messaging.destination.name", self.topic.clone()),
            KeyValue::new("messaging.client.id", self.client_id.clone()),
            KeyValue::new("holdfast.detail", self.detail.clone()),
            KeyValue::new("holdfast.fingerprint", format!("{:016x}", self.message)),
        ];
        let mut span = otlp::Span {
            trace_id: self.placement.trace_id.to_bytes().to_vec(),
            span_id: self.placement.span_id.to_bytes().to_vec(),
            flags: u32::from(TraceFlags::SAMPLED.to_u8())
                | SpanFlags::ContextHasIsRemoteMask as u32,
            name: format!("{operation} {}", self.topic),
            kind: i32::from(kind),
            start_time_unix_nano: self.start_ns,
            end_time_unix_nano: self.end_ns,
            attributes: Attributes::from(attributes).0,
            status: Some(otlp::Status::default()),
            ..otlp::Span::default()
        };
        match &self.placement.parent {
            Parent::None => {}
            Parent::Local(span_id) => span.parent_span_id = span_id.to_bytes().to_vec(),
            Parent::Publisher {
                span_id,
                tracestate,
            } => {
                span.parent_span_id = span_id.to_bytes().to_vec();
                span.trace_state.clone_from(tracestate);
                span.flags |= SpanFlags::ContextIsRemoteMask as u32;
            }
        }
        span
    }
}

/// Returns the request that exports `spans` from the node with the attributes `resource`.
pub(super) fn export_request(resource: &[KeyValue], spans: &[Span]) -> ExportTraceServiceRequest {
    let scope = ScopeSpans {
        scope: Some(InstrumentationScope {
            name: "holdfast".to_owned(),
            ..InstrumentationScope::default()
        }),
        spans: spans.iter().map(Span::to_otlp).collect(),
        ..ScopeSpans::default()
    };
    let resource = Resource {
        attributes: Attributes::from(resource.iter().cloned()).0,
        ..Resource::default()
    };
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans {
            resource: Some(resource),
            scope_spans: vec![scope],
            ..ResourceSpans::default()
        }],
    }
}

fn nanos(at: SystemTime) -> u64 {
    let since_epoch = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::trace::TEXT_BYTES_MAX;

    #[test]
    fn a_request_has_the_released_names_and_a_bounded_client_id() {
        let step = TrailStep {
            client_id: "c".repeat(10_000),
            topic: "a/b".to_owned(),
            message: 2,
            ..TrailStep::default()
        };
        let placement = Placement {
            trace_id: TraceId::from(1_u128),
            span_id: SpanId::from(3_u64),
            parent: Parent::None,
        };
        let span = Span::new(placement, Direction::FromClient, UNIX_EPOCH, &step);
        let request = serde_json::to_value(export_request(&[], &[span])).unwrap();
        let scope = &request["resourceSpans"][0]["scopeSpans"][0];
        assert_eq!(scope["scope"]["name"], "holdfast");
        let text =
            |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
        let expected = json!({
            "traceId": "00000000000000000000000000000001",
            "spanId": "0000000000000003",
            "parentSpanId": "",
            "name": "publish a/b",
            "kind": 5,
            "startTimeUnixNano": "0",
            "attributes": [
                text("messaging.system", "mqtt"),
                text("messaging.destination.name", "a/b"),
                text("messaging.client.id", &"c".repeat(TEXT_BYTES_MAX)),
                text("holdfast.detail", ""),
                text("holdfast.fingerprint", "0000000000000002"),
            ],
        });
        for (field, value) in expected.as_object().unwrap() {
            assert_eq!(&scope["spans"][0][field], value, "{field}");
        }
    }
}
