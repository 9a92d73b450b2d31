//! `POST /cluster/upgrade/finalize`: ends the rollback window of an upgrade.

use std::sync::Arc;

use axum::extract::State;

use super::AdminState;
use super::request::{Json, NoParams, Params};
use super::response::{Reply, ok};
use crate::api::cluster::{FinalizeRequest, UpgradeStatus};
use crate::membership::upgrade;

/// Raises the cluster version to the newest one. Has no effect if that is already active.
pub(super) async fn finalize(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    Json(body): Json<FinalizeRequest>,
) -> Reply<UpgradeStatus> {
    let broker = &state.queries()?.broker;
    broker.membership.finalize_upgrade(body.force).await?;
    ok(UpgradeStatus {
        version: upgrade::version(&broker.cluster).report(),
        cluster_id: broker
            .membership
            .history()
            .map(|history| history.id.to_string()),
    })
}
