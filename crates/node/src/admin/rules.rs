//! `/rules`: the ACL rules that are stored in the cluster and apply on all nodes.

use std::sync::Arc;

use axum::extract::{Request, State};
use bytes::Bytes;
use raft_store::Settings;

use super::AdminState;
use super::problem::Problem;
use super::request::{NoParams, Params, read_json};
use super::response::{Reply, ok};
use crate::access::rules;
use crate::api::UnknownFields;
use crate::api::rules::{NewRules, Rule, Rules, RulesReplaced};
use crate::cluster::change_error::ChangeError;
use crate::cluster::settings::Wanted;
use crate::config::{AclRule, RuleText};

/// The maximum request size. All rules are stored as a single value in the cluster's log.
const RULES_BYTES_MAX: usize = 512 * 1024;

/// Handles `GET /rules`: returns the cluster's rules and those in this node's configuration.
pub(super) async fn list(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
) -> Reply<Rules> {
    let access = state.cluster()?.broker.access();
    let (stored, version) = rules::rule_texts(&access.users.settings);
    let stored = stored.ok_or_else(|| {
        Problem::conflict("cannot parse ACL rules written by a newer release: upgrade this node")
    })?;
    let configured = access.configured_rules().iter().map(RuleText::of);
    ok(Rules {
        rules: stored.into_iter().map(Rule::from).collect(),
        version,
        configured: configured.map(Rule::from).collect(),
    })
}

/// Handles `PUT /rules`: replaces all of the cluster's rules.
pub(super) async fn replace(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    request: Request,
) -> Reply<RulesReplaced> {
    let broker = &state.cluster()?.broker;
    let body: NewRules<RuleText> = read_json(request, RULES_BYTES_MAX).await?;
    for (index, rule) in body.rules.iter().enumerate() {
        let rule = AclRule::parse(rule);
        rule.map_err(|problem| Problem::bad_request(format!("rules.{index}.{problem}")))?;
    }
    let value = serde_json::to_vec(&body.rules);
    let value = value.map_err(|error| Problem::bad_request(error.to_string()))?;
    let value = (!body.rules.is_empty()).then(|| Bytes::from(value));
    let replace = |settings: &Settings| {
        let (_, version) = rules::rule_texts(settings);
        if body.version.is_some_and(|known| known != version) {
            return Err(ChangeError::RulesChanged);
        }
        Ok(Wanted::from([(rules::setting(), value.clone())]))
    };
    broker.change_settings(replace).await?;
    tracing::info!(count = body.rules.len(), "ACL rules updated");
    ok(RulesReplaced {
        rules: body.rules.len(),
    })
}

impl From<RuleText> for Rule {
    fn from(
        RuleText {
            who,
            allow,
            deny,
            topics,
        }: RuleText,
    ) -> Self {
        Self {
            who,
            allow,
            deny,
            topics,
            other: UnknownFields::new(),
        }
    }
}
