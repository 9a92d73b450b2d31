//! The preview of a change to the ACL rules: its effect on clients, subscriptions and messages.

use std::time::Duration;

use raft_store::NodeId;

use crate::api::rules::{NewRules, RulesPreview};
use crate::base::node_list::listed;
use crate::cli::CliError;
use crate::cli::api::{Api, Document};
use crate::cli::output::{printable, table};
use crate::config::units::show_duration;

const PATH: &str = "/api/v1/rules/preview";

/// Requests the preview, which changes nothing and may take 20 s.
///
/// # Errors
/// The request fails.
pub(super) fn request(api: &Api, rules: &NewRules) -> Result<Document<RulesPreview>, CliError> {
    api.post(PATH, rules)
}

/// Returns whether the error of a preview shows that the change itself would fail.
pub(super) fn rules_out_change(error: &CliError) -> bool {
    if let CliError::Rejected(rejection) = error {
        return matches!(rejection.status, 400 | 401 | 403 | 409 | 413);
    }
    matches!(error, CliError::NoQuorum(_))
}

/// Returns whether the change restricts no client and does not allow everything, according to a
/// complete preview.
pub(super) fn is_harmless(preview: &RulesPreview) -> bool {
    let is_complete = !preview.is_estimate && preview.unreachable_nodes.is_empty();
    is_complete && !preview.allows_everything && !restricts(preview)
}

fn restricts(preview: &RulesPreview) -> bool {
    preview.clients_restricted > 0
        || preview.clients_disconnected > 0
        || preview.subscriptions > 0
        || preview.queued_messages > 0
}

/// Formats the counts as a table, followed by what qualifies them.
pub(super) fn describe(preview: &RulesPreview) -> String {
    let counts = [
        ("clients examined", preview.clients),
        ("clients that lose access", preview.clients_restricted),
        ("clients that gain access", preview.clients_widened),
        ("clients disconnected", preview.clients_disconnected),
        ("subscriptions that lose topics", preview.subscriptions),
        (
            "shared subscriptions suspended",
            preview.shared_subscriptions,
        ),
        ("queued messages withheld", preview.queued_messages),
    ];
    let rows = counts.map(|(effect, count)| vec![effect.to_owned(), count.to_string()]);
    let mut lines = vec![table(&["EFFECT", "COUNT"], &rows)];
    if !preview.examples.is_empty() {
        let examples = preview.examples.join(", ");
        lines.push(format!(
            "restricted clients include: {}",
            printable(&examples)
        ));
    }
    if preview.queued_messages > 0 {
        lines.push(describe_grace(Duration::from_secs(preview.grace_s)));
    }
    if restricts(preview) {
        lines.push(
            "an undo may not restore messages that are published while they are denied".to_owned(),
        );
    }
    if preview.is_estimate {
        lines.push("warning: the counts are estimates".to_owned());
    }
    if !preview.unreachable_nodes.is_empty() {
        let nodes = Vec::from_iter(preview.unreachable_nodes.iter().copied().map(NodeId));
        lines.push(format!(
            "warning: the counts omit the connected clients of unreachable {}",
            listed(&nodes)
        ));
    }
    if preview.allows_everything {
        lines
            .push("warning: every client can then publish and subscribe to every topic".to_owned());
    }
    lines.join("\n")
}

fn describe_grace(grace: Duration) -> String {
    if grace.is_zero() {
        return "withheld messages are dropped immediately (auth.acl_grace)".to_owned();
    }
    format!(
        "an undo within {} restores the withheld messages of persistent sessions (auth.acl_grace)",
        show_duration(grace)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Failure;
    use crate::cli::api::Response;

    fn changed(change: fn(&mut RulesPreview)) -> RulesPreview {
        let mut preview = RulesPreview::default();
        change(&mut preview);
        preview
    }

    #[test]
    fn only_a_complete_preview_without_losses_is_harmless() {
        assert!(is_harmless(&changed(|it| it.clients_widened = 1)));
        for preview in [
            changed(|it| it.clients_restricted = 1),
            changed(|it| it.queued_messages = 1),
            changed(|it| it.allows_everything = true),
            changed(|it| it.is_estimate = true),
            changed(|it| it.unreachable_nodes = vec![2]),
        ] {
            assert!(!is_harmless(&preview), "{preview:?}");
        }
    }

    #[test]
    fn the_description_states_its_limits_and_escapes_client_ids() {
        let text = describe(&RulesPreview {
            queued_messages: 1,
            grace_s: 600,
            examples: vec!["a\u{1b}[2J".to_owned()],
            is_estimate: true,
            unreachable_nodes: vec![2, 3],
            ..RulesPreview::default()
        });
        for expected in ["within 10m", "estimates", "unreachable nodes 2, 3"] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }

    #[test]
    fn a_failed_preview_rules_out_the_change_only_if_the_request_is_at_fault() {
        for (status, expected) in [(400, true), (403, true), (409, true), (503, false)] {
            let response = Response::new(status, "{}").parse::<RulesPreview>();
            assert_eq!(rules_out_change(&response.unwrap_err()), expected);
        }
        assert!(!rules_out_change(&Failure::NotConfirmed.into()));
    }
}
