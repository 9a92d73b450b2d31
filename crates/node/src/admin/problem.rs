//! HTTP errors, which are sent as problem documents (RFC 9457).

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use raft_store::NodeId;

use super::AdminState;
use super::query::Unreachable;
use super::response::json_body;
use crate::api::problem::{ProblemCode, ProblemDetails};
use crate::api::shards::{FailedTransfer, Transfer};
use crate::api::users::Role;
use crate::cluster::change_error::{ChangeError, ChangeErrorKind};

/// The response to a request that failed. It is boxed to keep `Result` small.
#[derive(Debug)]
pub(super) struct Problem(Box<Parts>);

#[derive(Debug)]
struct Parts {
    status: StatusCode,
    headers: HeaderMap,
    body: ProblemDetails,
}

impl Problem {
    /// Creates a problem with a human-readable `detail`.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self(Box::new(Parts {
            status,
            headers: HeaderMap::new(),
            body: ProblemDetails {
                kind: "about:blank".to_owned(),
                title: status.canonical_reason().unwrap_or("Error").to_owned(),
                status: status.as_u16(),
                detail: detail.into(),
                ..ProblemDetails::default()
            },
        }))
    }

    /// Names the field of the request that the problem is about.
    pub(super) fn in_field(mut self, field: &str) -> Self {
        self.0.body.detail = format!("{field}: {}", self.0.body.detail);
        self
    }

    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, detail)
    }

    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// The handler did not finish in time, and was cancelled.
    pub(super) fn timed_out() -> Self {
        let detail = "the request timed out, but may still take effect";
        Self::new(StatusCode::GATEWAY_TIMEOUT, detail)
    }

    /// The handler panicked.
    pub(super) fn internal() -> Self {
        let detail = "internal error: the request may have taken effect; see the log of the node";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, detail)
    }

    /// This node cannot serve the request because it is not in contact with a majority.
    pub(super) fn no_quorum() -> Self {
        Self::unavailable("this node has no quorum: retry later or use another node")
            .code(ProblemCode::NoQuorum)
    }

    /// A node that the request depends on did not respond.
    pub(super) fn unreachable(node: NodeId) -> Self {
        let mut problem = Self::unavailable(format!("node {node} is unreachable"));
        problem.0.body.node = Some(node.0);
        problem
    }

    /// The cluster would lose its quorum without `node`.
    pub(super) fn quorum_critical(node: NodeId, reason: String) -> Self {
        let mut problem = Self::unavailable(reason).code(ProblemCode::QuorumCritical);
        problem.0.body.node = Some(node.0);
        problem.0.body.critical = Some(true);
        problem
    }

    /// The caller's token lacks the role that the route requires.
    pub(super) fn insufficient_role(required: Role, actual: Role) -> Self {
        let detail = format!(
            "this request requires the {required} role, but the token has the {actual} role"
        );
        let mut problem = Self::new(StatusCode::FORBIDDEN, detail);
        problem.0.body.required_role = Some(required);
        problem
    }

    /// At least one leadership transfer failed.
    pub(super) fn transfers_failed(moved: Vec<Transfer>, failed: Vec<FailedTransfer>) -> Self {
        let mut problem = Self::unavailable("failed to transfer the leadership of some shards");
        problem.0.body.moved = Some(moved);
        problem.0.body.failed = Some(failed);
        problem
    }

    /// A reload was requested before the node finished starting, or while it is idle.
    pub(super) fn reload_unavailable() -> Self {
        Self::new(
            StatusCode::NOT_IMPLEMENTED,
            "cannot reload until the node has started",
        )
        .code(ProblemCode::NoQuorum)
    }

    /// Sets the machine-readable cause.
    #[must_use]
    pub(super) fn code(mut self, code: ProblemCode) -> Self {
        self.0.body.code = Some(code);
        self
    }

    #[must_use]
    pub(super) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.insert(name, value);
        self
    }
}

impl From<ChangeError> for Problem {
    fn from(error: ChangeError) -> Self {
        let detail = error.to_string();
        match error.kind() {
            ChangeErrorKind::NotFound => Self::not_found(detail),
            ChangeErrorKind::Conflict => Self::conflict(detail),
            ChangeErrorKind::Unavailable if error == ChangeError::NotCurrent => {
                Self::unavailable(detail).code(ProblemCode::NoQuorum)
            }
            ChangeErrorKind::Unavailable => Self::unavailable(detail),
        }
    }
}

impl From<Unreachable> for Problem {
    fn from(Unreachable(node): Unreachable) -> Self {
        Self::unreachable(node)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Parts {
            status,
            headers,
            body,
        } = *self.0;
        let mut response = (
            status,
            headers,
            json_body("application/problem+json", &body),
        )
            .into_response();
        let is_unavailable =
            [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT].contains(&status);
        if is_unavailable && body.code.is_none() {
            response.extensions_mut().insert(body);
        }
        response
    }
}

/// Gives the code `no_quorum` to a request that was unavailable without a cause, if the node has none.
pub(super) async fn name_missing_quorum(
    State(state): State<Arc<AdminState>>,
    mut response: Response,
) -> Response {
    let lacks_quorum = state
        .cluster
        .get()
        .is_some_and(|it| !it.broker.cluster.liveness.lease.is_held());
    let Some(body) = response
        .extensions_mut()
        .remove::<ProblemDetails>()
        .filter(|_| lacks_quorum)
    else {
        return response;
    };
    let (status, headers) = (response.status(), HeaderMap::new());
    let problem = Problem(Box::new(Parts {
        status,
        headers,
        body,
    }));
    problem.code(ProblemCode::NoQuorum).into_response()
}
