//! Requests that a proxy forwards to an admin port without tokens. The port is bound to loopback,
//! but the caller may be remote, and could read every message and change every user.

use std::time::Instant;

use axum::http::{HeaderMap, StatusCode};

use super::AdminState;
use super::problem::Problem;
use crate::base::warning_limit::WarningLimit;
use crate::transport::forwarding::is_forwarded;

/// Checks a request that would get the `admin` role without a token.
///
/// # Errors
/// The request was forwarded, and the node has a login method or cannot rule that out yet.
pub(super) fn check(state: &AdminState, headers: &HeaderMap) -> Result<(), Problem> {
    static LIMIT: WarningLimit = WarningLimit::new();
    if !is_forwarded(headers) {
        return Ok(());
    }
    let broker = &state.queries()?.broker;
    // Until its first lease, a node may lack the cluster's users. Read the policy afterward.
    let knows_users =
        broker.cluster.liveness.lease.is_held() || broker.cluster.liveness.lease.losses() > 0;
    if broker.cluster.access().has_login_method() {
        let detail = "requests through a proxy need a token: set admin.token_file";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    if !knows_users {
        return Err(Problem::no_quorum());
    }
    if LIMIT.admits(Instant::now()) {
        tracing::warn!("admitted an admin request through a proxy; set admin.token_file");
    }
    Ok(())
}
