//! The unprefixed routes for probes, load balancers and Prometheus: health, metrics and version.

use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::AdminState;
use super::response::JsonResponse;
use crate::api::probes::{BuildInfo, Check, Readiness};
use crate::cluster::health::CheckReport;

pub(super) async fn live(State(state): State<Arc<AdminState>>) -> Response {
    match state.health.live() {
        Ok(()) => plain_text(true, "ok\n".to_owned()),
        Err(reason) => plain_text(false, format!("{reason}\n")),
    }
}

pub(super) async fn started(State(state): State<Arc<AdminState>>) -> Response {
    let ok = state.health.is_started();
    plain_text(ok, if ok { "ok\n" } else { "starting\n" }.to_owned())
}

pub(super) async fn ready(
    State(state): State<Arc<AdminState>>,
    RawQuery(query): RawQuery,
) -> Response {
    let reports = state.health.reports();
    let ok = !reports.iter().any(CheckReport::blocks_readiness);
    let query = query.unwrap_or_default();
    let has = |name| {
        query
            .split('&')
            .any(|pair| pair.split('=').next() == Some(name))
    };
    // On a 404, HAProxy sends no new clients to a node, and leaves its connections open.
    if has("draining_404") && state.health.is_only_draining() {
        return (StatusCode::NOT_FOUND, "draining\n").into_response();
    }
    if has("verbose") {
        let checks = reports.into_iter().map(Check::from).collect();
        return (status(ok), JsonResponse(Readiness { ready: ok, checks })).into_response();
    }
    let failing: Vec<String> = reports
        .iter()
        .filter(|report| !report.ok)
        .map(|report| format!("{}: {}\n", report.name, report.reason))
        .collect();
    plain_text(
        ok,
        if ok {
            "ok\n".to_owned()
        } else {
            failing.concat()
        },
    )
}

pub(super) async fn metrics(State(state): State<Arc<AdminState>>) -> Response {
    let content_type = [(
        header::CONTENT_TYPE,
        "text/plain; version=0.0.4; charset=utf-8",
    )];
    (content_type, state.exporter.render()).into_response()
}

pub(super) async fn version() -> JsonResponse<BuildInfo> {
    JsonResponse(BuildInfo::current())
}

fn status(ok: bool) -> StatusCode {
    if ok {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn plain_text(ok: bool, text: String) -> Response {
    (status(ok), text).into_response()
}
