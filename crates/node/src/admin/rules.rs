//! Rules that the cluster keeps, the same on all nodes.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use raft_store::Settings;
use serde::Deserialize;
use serde_json::json;

use super::Answers;
use super::members::problem;
use super::problem::{Problem, ok};
use super::request::{NoParams, Params, read_json};
use crate::access::rules;
use crate::cluster::member_changes::Refused;
use crate::cluster::settings::Wanted;
use crate::config::{AclRule, RuleText};

/// Bytes of a request with rules, which are one value in the cluster's log.
const RULES_BYTES_MAX: usize = 512 * 1024;

/// The body of `PUT /rules`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RulesBody {
    /// All of them, in order.
    rules: Vec<RuleText>,
    /// That of the rules that these replace, as `GET /rules` said it. Without it they replace whatever is
    /// there.
    version: Option<u64>,
}

/// Answers `GET /rules`: the cluster's, and those of this node's configuration, which come first.
pub(super) async fn list(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let access = answers.cluster()?.broker.access();
    let (kept, version) = rules::in_words(&access.users.settings);
    let kept = kept.ok_or_else(|| {
        Problem::conflict(
            "a newer version has written rules that this node does not read: upgrade it",
        )
    })?;
    let configured = access.configured_rules().iter().map(RuleText::of);
    Ok(ok(&json!({
        "rules": kept,
        "version": version,
        "configured": configured.collect::<Vec<_>>(),
    })))
}

/// Answers `PUT /rules`: replaces the cluster's rules by others.
pub(super) async fn replace(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    request: Request,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let body: RulesBody = read_json(request, RULES_BYTES_MAX).await?;
    for (place, rule) in body.rules.iter().enumerate() {
        let rule = AclRule::parse(rule);
        rule.map_err(|problem| Problem::bad_request(format!("rules.{place}.{problem}")))?;
    }
    let value = serde_json::to_vec(&body.rules);
    let value = value.map_err(|error| Problem::bad_request(error.to_string()))?;
    let value = (!body.rules.is_empty()).then(|| Bytes::from(value));
    let replace = |settings: &Settings| {
        let (_, version) = rules::in_words(settings);
        if body.version.is_some_and(|known| known != version) {
            return Err(Refused::Conflict(
                "somebody else has changed the rules: look at them again".to_owned(),
            ));
        }
        Ok(Wanted::from([(rules::setting(), value.clone())]))
    };
    broker.change_settings(replace).await.map_err(problem)?;
    tracing::info!(count = body.rules.len(), "the cluster has other rules");
    Ok(ok(&json!({ "rules": body.rules.len() })))
}
