//! Nodes are added and removed.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;

use super::Answers;
use super::problem::{Problem, ok};
use super::request::{Json, Name, NoParams, Params};
use crate::cluster::member_changes::Refused;
use crate::config;

/// The body of `POST /cluster/members`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AddBody {
    /// Each as in `cluster.peers`.
    members: Vec<String>,
}

/// `POST /cluster/members`: lets nodes join. Answers at once; `GET /cluster` says how far they are.
pub(super) async fn add(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    Json(body): Json<AddBody>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let mut peers = Vec::new();
    for member in &body.members {
        let peer = config::peer(member);
        peers.push(peer.ok_or_else(|| {
            Problem::bad_request(format!(
                "members: {member:?} is no member: write ID@HOST:PORT, such as 4@node-4:7400"
            ))
        })?);
    }
    if peers.is_empty() {
        return Err(Problem::bad_request(
            "members: name at least one, as ID@HOST:PORT",
        ));
    }
    let added = cluster.broker.add_members(&peers).await;
    added.map_err(problem)?;
    tracing::info!(members = ?body.members, "nodes may join the cluster");
    Ok(ok(&json!({ "members": body.members })))
}

/// `DELETE /cluster/members/{id}`: sends a node away. Answers at once; `GET /cluster` has it until it is
/// gone.
pub(super) async fn remove(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let cluster = answers.cluster()?;
    let node = name.node()?;
    let removed = cluster.broker.remove_member(node).await;
    removed.map_err(problem)?;
    tracing::info!(%node, "a node is to leave the cluster");
    Ok(ok(&json!({ "node": node.0, "leaves": true })))
}

pub(super) fn problem(refused: Refused) -> Problem {
    match refused {
        Refused::Unknown(reason) => Problem::not_found(reason),
        Refused::Conflict(reason) => Problem::conflict(reason),
        Refused::Unavailable(reason) => Problem::unavailable(reason),
    }
}
