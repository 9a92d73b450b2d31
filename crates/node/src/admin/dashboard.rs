//! The page that people look at: files that are part of the binary, and who looks.

use axum::Extension;
use axum::extract::Path;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::problem::{Problem, ok};
use super::request::{NoParams, Params};
use super::token::Caller;

/// Nothing comes from elsewhere, and no other page shows this one.
const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// A file of the page, with what it is.
type File = (&'static str, &'static str, &'static str);

macro_rules! file {
    ($name:literal, $kind:literal) => {
        (
            $name,
            $kind,
            include_str!(concat!("../../dashboard/", $name)),
        )
    };
}

const INDEX: File = file!("index.html", "text/html; charset=utf-8");
const FILES: [File; 15] = [
    file!("icon.svg", "image/svg+xml"),
    file!("style.css", "text/css"),
    (
        "preact-htm.js",
        "text/javascript",
        include_str!("../../dashboard/vendor/preact-htm.js"),
    ),
    file!("api.js", "text/javascript"),
    file!("chart.js", "text/javascript"),
    file!("clients.js", "text/javascript"),
    file!("history.js", "text/javascript"),
    file!("log.js", "text/javascript"),
    file!("main.js", "text/javascript"),
    file!("members.js", "text/javascript"),
    file!("access.js", "text/javascript"),
    file!("trace.js", "text/javascript"),
    file!("overview.js", "text/javascript"),
    file!("parts.js", "text/javascript"),
    file!("topics.js", "text/javascript"),
];

/// Answers `GET /`: the page itself, without what it refers to.
pub(super) async fn index() -> Response {
    answer(INDEX)
}

/// Answers `GET /page/{name}`: a file that the page refers to.
pub(super) async fn file(Path(name): Path<String>) -> Result<Response, Problem> {
    let file = FILES.into_iter().find(|(known, ..)| *known == name);
    file.map(answer)
        .ok_or_else(|| Problem::not_found("the page has no such file"))
}

fn answer((_, kind, content): File) -> Response {
    let headers: [(HeaderName, HeaderValue); 4] = [
        (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
        (
            header::CONTENT_SECURITY_POLICY,
            HeaderValue::from_static(POLICY),
        ),
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
        // After an upgrade the old ones do not fit.
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ];
    (headers, content).into_response()
}

/// Answers `GET /me`: who asks, so that a page shows only what they may do.
pub(super) async fn me(Extension(caller): Extension<Caller>, _: Params<NoParams>) -> Response {
    ok(&json!({ "name": caller.name, "role": caller.role.name() }))
}
