//! The OTLP/HTTP client: sends one request to the collector, and interprets the response.

use std::io;
use std::time::{Duration, SystemTime};

use http::StatusCode;
use http::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use prost::Message as _;
use serde_json::Value;
use ureq::Agent;

use super::environment::{Encoding, Environment};
use super::span::{self, Span};
use crate::base::retry_after::parse_retry_after;
use crate::base::secret_url::SecretUrl;
use crate::base::version::VERSION;

/// The maximum size of a response body. A larger one is ignored.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The statuses that OTLP defines as temporary. Other statuses must not be retried.
const RETRYABLE: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];

/// An OpenTelemetry collector.
pub(crate) struct Collector {
    agent: Agent,
    pub(super) endpoint: SecretUrl,
    environment: Environment,
}

/// The reason why the collector did not accept a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error("cannot encode the spans: {0}")]
    Encode(#[from] serde_json::Error),
    #[error("cannot run the request thread: {0}")]
    Thread(#[from] io::Error),
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error("the response is an HTML page: check otlp.endpoint")]
    Html,
    #[error("the collector responded with status {status}")]
    Status {
        status: StatusCode,
        retry_after: Option<Duration>,
    },
}

impl ExportError {
    /// Returns the minimum delay before a retry, or `None` if the failure is permanent.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Encode(_) | Self::Html => None,
            Self::Thread(_) | Self::Request(_) => Some(Duration::ZERO),
            Self::Status {
                status,
                retry_after,
            } => RETRYABLE
                .contains(status)
                .then(|| retry_after.unwrap_or_default()),
        }
    }
}

impl Collector {
    /// Creates the client of the collector at the base URL `endpoint`.
    pub(crate) fn new(agent: Agent, endpoint: SecretUrl, environment: Environment) -> Self {
        Self {
            agent,
            endpoint,
            environment,
        }
    }

    /// Sends `spans` in one request, and returns what the collector reported about them. Blocks for
    /// up to the timeout of the agent.
    ///
    /// # Errors
    /// [`ExportError`] if the collector is unreachable or rejects the whole request.
    pub(super) fn send(&self, spans: &[Span]) -> Result<ExportTracePartialSuccess, ExportError> {
        let (headers, encoding) = (&self.environment.headers, self.environment.encoding);
        let (content_type, body) = self.encode(spans)?;
        let request = self.agent.post(traces_url(self.endpoint.expose()));
        let mut request = request.header(CONTENT_TYPE, content_type);
        if !headers.contains_key(USER_AGENT) {
            request = request.header(USER_AGENT, format!("holdfast/{VERSION}"));
        }
        for (name, value) in headers {
            request = request.header(name.clone(), value.clone());
        }
        let mut response = request.send(body)?;
        // The status decides, even if the body is unreadable. Reading it allows the connection to
        // be reused.
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        let body = body.read_to_vec().unwrap_or_default();
        let status = response.status();
        if status.is_success() {
            if response.body().mime_type() == Some("text/html")
                && body.trim_ascii_start().starts_with(b"<")
            {
                return Err(ExportError::Html);
            }
            return Ok(partial_success(encoding, &body).unwrap_or_default());
        }
        let header = response.headers().get(RETRY_AFTER);
        let header = header.and_then(|value| value.to_str().ok());
        Err(ExportError::Status {
            status,
            retry_after: header.and_then(|text| parse_retry_after(text, SystemTime::now())),
        })
    }

    /// Returns the content type and the body of a request.
    fn encode(&self, spans: &[Span]) -> Result<(&'static str, Vec<u8>), serde_json::Error> {
        let request = span::export_request(&self.environment.resource, spans);
        Ok(match self.environment.encoding {
            Encoding::Json => ("application/json", serde_json::to_vec(&request)?),
            Encoding::Protobuf => ("application/x-protobuf", request.encode_to_vec()),
        })
    }
}

/// Appends the path for traces to the path of a base URL.
fn traces_url(endpoint: &str) -> String {
    let path_end = endpoint.find(['?', '#']).unwrap_or(endpoint.len());
    let (base, query) = endpoint.split_at(path_end);
    format!("{}/v1/traces{query}", base.trim_end_matches('/'))
}

/// Reads `partialSuccess` from the body of a successful response.
fn partial_success(encoding: Encoding, body: &[u8]) -> Option<ExportTracePartialSuccess> {
    if encoding == Encoding::Protobuf {
        return ExportTraceServiceResponse::decode(body)
            .ok()?
            .partial_success;
    }
    // The generated type fails on a count that is a string, which is how OTLP encodes it.
    let response: Value = serde_json::from_slice(body).ok()?;
    let partial = response.get("partialSuccess")?;
    let rejected = partial
        .get("rejectedSpans")
        .and_then(|count| count.as_i64().or_else(|| count.as_str()?.parse().ok()));
    let message = partial.get("errorMessage").and_then(Value::as_str);
    Some(ExportTracePartialSuccess {
        rejected_spans: rejected.unwrap_or(0),
        error_message: message.unwrap_or_default().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_appended_before_the_query() {
        assert_eq!(traces_url("http://x/"), "http://x/v1/traces");
        assert_eq!(traces_url("http://x/a?b=c"), "http://x/a/v1/traces?b=c");
    }

    #[test]
    fn the_rejected_count_is_a_string_or_a_number() {
        for (body, expected) in [
            (r#"{"partialSuccess":{"rejectedSpans":"3"}}"#, 3),
            (r#"{"partialSuccess":{"rejectedSpans":3}}"#, 3),
            (r#"{"partialSuccess":{}}"#, 0),
            ("{}", 0),
            ("", 0),
        ] {
            let partial = partial_success(Encoding::Json, body.as_bytes()).unwrap_or_default();
            assert_eq!(partial.rejected_spans, expected, "{body}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (text, seconds) in [
            ("7", Some(7)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("-1", None),
        ] {
            let delay = parse_retry_after(text, SystemTime::UNIX_EPOCH);
            assert_eq!(delay, seconds.map(Duration::from_secs), "{text}");
        }
    }
}
