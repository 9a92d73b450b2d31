//! Executes the requests that may change state, and records them in the audit log.
//!
//! Invariants:
//! - A request is passed to the log output before it takes effect.
//! - Each request has exactly one result line, which is passed on before the response is sent.
//! - A change runs in its own task, so a caller that disconnects cannot interrupt it.

mod subject;

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use tokio::sync::Semaphore;
use tokio::time::error::Elapsed;

use super::long_urls;
use super::problem::Problem;
use crate::api::users::Caller;
use crate::base::audit::{DOWNLOAD_TARGET, START_TARGET, TARGET};

/// The maximum number of changes in progress; further ones are rejected with status 503. It is
/// reached only if callers disconnect without waiting for their responses.
pub(super) const CHANGES_MAX: usize = 2 * super::CONNECTIONS_MAX;
/// The maximum size of a path, a query or a body in one line. Log collectors split long lines.
const FIELD_BYTES_MAX: usize = 4 * 1024;

/// A request that may change state. Handlers find it in the extensions of the request.
#[derive(Clone, Debug)]
pub(super) struct Attempt(Arc<Fields>);

#[derive(Debug)]
struct Fields {
    /// Connects the lines of one request.
    id: String,
    who: String,
    role: &'static str,
    remote: SocketAddr,
    method: Method,
    route: String,
    query: Option<String>,
    /// The first part of the body, once it has been parsed.
    body: OnceLock<String>,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// The status is the result of the request.
    Responded,
    TimedOut,
    Panicked,
    /// The node stopped first.
    Interrupted,
}

/// Writes the result line when it is dropped, which also happens if the node stops.
struct ResultLine {
    attempt: Attempt,
    status: StatusCode,
    outcome: Outcome,
}

impl Attempt {
    /// Describes a request. `caller` is `None` if it is not authenticated.
    pub(super) fn new(request: &Request, remote: SocketAddr, caller: Option<&Caller>) -> Self {
        let query = long_urls::query(request.uri(), request.extensions()).map(subject::of_query);
        Self(Arc::new(Fields {
            id: format!("{:016x}", rand::random::<u64>()),
            who: caller.map_or_else(|| "unknown".to_owned(), |caller| caller.name.clone()),
            role: caller.map_or("none", |caller| caller.role.name()),
            remote,
            method: request.method().clone(),
            route: split_field(request.uri().path()).0.to_owned(),
            query: query.map(|query| split_field(&query).0.to_owned()),
            body: OnceLock::new(),
        }))
    }

    /// Records that a request without a body is about to be executed.
    pub(super) fn start(&self) {
        self.log_start(None);
    }

    /// Records that a request with this JSON body is about to be executed. A long body takes
    /// several lines.
    pub(super) fn start_with(&self, json: &[u8]) {
        let body = subject::of_body(json);
        let mut rest = body.as_str();
        while !rest.is_empty() {
            let (part, after) = split_field(rest);
            self.0.body.get_or_init(|| part.to_owned());
            self.log_start(Some(part));
            rest = after;
        }
    }

    /// Records that the request is not executed, and returns its response.
    pub(super) fn reject(self, problem: Problem) -> Response {
        ResultLine::new(self).write(problem.into_response(), Outcome::Responded)
    }

    /// Runs `handler` to its end, even if the returned future is dropped, and records the result.
    pub(super) async fn run(
        self,
        changes: Arc<Semaphore>,
        handler: impl Future<Output = Result<Response, Elapsed>> + Send + 'static,
    ) -> Response {
        let Ok(permit) = changes.try_acquire_owned() else {
            return self.reject(Problem::unavailable(format!(
                "too many changes in progress: the limit is {CHANGES_MAX} per node"
            )));
        };
        let line = ResultLine::new(self);
        let change = tokio::spawn(async move {
            let (response, outcome) = match AssertUnwindSafe(handler).catch_unwind().await {
                Ok(Ok(response)) => (response, Outcome::Responded),
                Ok(Err(_elapsed)) => (Problem::timed_out().into_response(), Outcome::TimedOut),
                Err(_panic) => (Problem::internal().into_response(), Outcome::Panicked),
            };
            drop(permit);
            line.write(response, outcome)
        });
        let stopping = |_cancelled| Problem::unavailable("the node is stopping").into_response();
        change.await.unwrap_or_else(stopping)
    }

    /// Records whether the whole response was passed to the connection. The result line of a
    /// download precedes its data.
    pub(super) fn end_download<E>(&self, result: &Result<(), E>) {
        let fields = &*self.0;
        tracing::info!(
            target: DOWNLOAD_TARGET,
            who = fields.who.as_str(), role = fields.role, remote = %fields.remote,
            route = fields.route.as_str(), complete = result.is_ok(),
            request_id = fields.id.as_str(), "download ended"
        );
    }

    fn log_start(&self, body: Option<&str>) {
        let fields = &*self.0;
        tracing::info!(
            target: START_TARGET,
            who = fields.who.as_str(), role = fields.role, remote = %fields.remote,
            method = %fields.method, route = fields.route.as_str(),
            query = fields.query.as_deref(), body,
            request_id = fields.id.as_str(), "change started"
        );
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Responded => "responded",
            Self::TimedOut => "timed_out",
            Self::Panicked => "panicked",
            Self::Interrupted => "interrupted",
        }
    }
}

impl ResultLine {
    fn new(attempt: Attempt) -> Self {
        Self {
            attempt,
            status: StatusCode::SERVICE_UNAVAILABLE,
            outcome: Outcome::Interrupted,
        }
    }

    fn write(mut self, response: Response, outcome: Outcome) -> Response {
        self.status = response.status();
        self.outcome = outcome;
        drop(self);
        response
    }
}

impl Drop for ResultLine {
    fn drop(&mut self) {
        let fields = &*self.attempt.0;
        tracing::info!(
            target: TARGET,
            who = fields.who.as_str(), role = fields.role, remote = %fields.remote,
            method = %fields.method, route = fields.route.as_str(),
            result = self.status.as_u16(), outcome = self.outcome.name(),
            query = fields.query.as_deref(), body = fields.body.get().map(String::as_str),
            request_id = fields.id.as_str(), "admin request"
        );
    }
}

/// Splits `text` into the part that one line can hold, and the rest.
fn split_field(text: &str) -> (&str, &str) {
    text.split_at(text.floor_char_boundary(FIELD_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use axum::body::Body;
    use serde_json::{Value, json};
    use tokio::time::timeout;

    use super::*;

    fn attempt() -> Attempt {
        let request = Request::new(Body::empty());
        Attempt::new(&request, SocketAddr::from(([127, 0, 0, 1], 1)), None)
    }

    /// Runs `scenario`, stops its runtime, and returns the lines that it logged.
    fn logged(scenario: impl Future<Output = ()>) -> Vec<Value> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .json()
            .flatten_event(true)
            .with_writer(file.reopen().unwrap())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_time().build().unwrap().block_on(scenario);
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        lines.collect()
    }

    #[test]
    fn every_way_to_end_has_one_result_line() {
        async fn panics() -> Result<Response, Elapsed> {
            tokio::task::yield_now().await;
            panic!("a bug in a handler")
        }
        let lines = logged(async {
            let changes = Arc::new(Semaphore::new(1));
            let never = |limit| timeout(limit, pending::<Response>());
            let response = attempt().run(Arc::clone(&changes), panics()).await;
            assert_eq!(response.status(), 500);
            let late = attempt().run(Arc::clone(&changes), never(Duration::ZERO));
            assert_eq!(late.await.status(), 504);
            // The caller disconnects, and its change keeps the only permit until the node stops.
            let abandoned = attempt().run(Arc::clone(&changes), never(Duration::from_hours(1)));
            assert!(abandoned.now_or_never().is_none());
            let excess = attempt().run(changes, never(Duration::ZERO));
            assert_eq!(excess.await.status(), 503);
        });
        let result = |line: &Value| json!([line["result"], line["outcome"]]);
        assert_eq!(
            Value::from_iter(lines.iter().map(result)),
            json!([
                [500, "panicked"],
                [504, "timed_out"],
                [503, "responded"],
                [503, "interrupted"]
            ])
        );
    }

    #[test]
    fn a_long_body_is_recorded_in_full() {
        let body = json!({ "groups": vec!["größer"; 2_000] }).to_string();
        let lines = logged(async { attempt().start_with(body.as_bytes()) });
        let parts = lines.iter().map(|line| line["body"].as_str().unwrap());
        assert!(lines.len() > 1);
        assert_eq!(parts.collect::<String>(), body);
    }
}
