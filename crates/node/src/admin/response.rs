//! The JSON responses of the handlers.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::problem::Problem;

/// The result of a handler whose response body is `T`.
pub(super) type Reply<T> = Result<JsonResponse<T>, Problem>;

/// A response with status 200 and a JSON body.
#[derive(Debug)]
pub(super) struct JsonResponse<T>(pub(super) T);

impl<T: Serialize> IntoResponse for JsonResponse<T> {
    fn into_response(self) -> Response {
        json_body("application/json", &self.0)
    }
}

/// Returns `body` with status 200.
pub(super) fn ok<T>(body: T) -> Reply<T> {
    Ok(JsonResponse(body))
}

/// Serializes `body` with a trailing newline, for users of `curl`.
pub(super) fn json_body(content_type: &'static str, body: &impl Serialize) -> Response {
    match serde_json::to_string(body) {
        Ok(json) => ([(header::CONTENT_TYPE, content_type)], json + "\n").into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
