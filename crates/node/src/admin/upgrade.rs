//! `POST /cluster/upgrade/finalize`: ends the rollback window of an upgrade.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;

use super::Answers;
use super::members::problem;
use super::problem::{Problem, ok};
use super::request::{Json, NoParams, Params};
use crate::cluster::upgrade;

/// The body of a request to finalize an upgrade.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FinalizeBody {
    /// Finalize although members are down.
    #[serde(default)]
    force: bool,
}

/// Raises the cluster version to the newest; does nothing if it is there already.
pub(super) async fn finalize(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(body): Json<FinalizeBody>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    broker.finalize_upgrade(body.force).await.map_err(problem)?;
    Ok(ok(&json!({
        "version": upgrade::version(broker).report(),
        "cluster_id": broker.history().map(|history| history.id.to_string()),
    })))
}
