//! The body of every error response: a problem document (RFC 9457).

use serde::{Deserialize, Serialize};

use super::shards::{FailedTransfer, Transfer};
use super::users::Role;

// Every field has a default, because an error may also come from a proxy; the HTTP status decides
// success.
/// A problem document (RFC 9457).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(test, schemars(rename = "Problem"))]
pub(crate) struct ProblemDetails {
    /// Always `about:blank`: use `status` and `code` to tell problems apart.
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// The reason phrase of the status.
    pub(crate) title: String,
    pub(crate) status: u16,
    /// A human-readable explanation of the problem.
    pub(crate) detail: String,
    /// The machine-readable cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<ProblemCode>,
    /// The node that is unreachable or needed for a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<u16>,
    /// True if the cluster needs `node` for a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) critical: Option<bool>,
    /// The role that the route requires, with status 403.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) required_role: Option<Role>,
    /// The leadership transfers that succeeded, if others failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved: Option<Vec<Transfer>>,
    /// The leadership transfers that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed: Option<Vec<FailedTransfer>>,
}

/// The machine-readable cause of a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemCode {
    /// The node does not participate in the cluster.
    Idle,
    /// The node is not in contact with a majority.
    NoQuorum,
    /// The cluster would lose its quorum without the node.
    QuorumCritical,
    /// The request timed out, but may still take effect.
    UnknownOutcome,
    /// A value from a later release.
    #[serde(untagged)]
    Unknown(String),
}
