//! ACL rules stored in the cluster: `/rules`.

use serde::{Deserialize, Serialize};

use super::UnknownFields;

/// The response to `GET /rules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Rules {
    /// The rules stored in the cluster, in evaluation order.
    pub(crate) rules: Vec<Rule>,
    /// The version of `rules`, for use in [`NewRules`].
    pub(crate) version: u64,
    /// The rules in this node's configuration, which are evaluated first.
    pub(crate) configured: Vec<Rule>,
}

/// An ACL rule. Unknown fields are kept, so that a client that reads, edits and writes back the
/// list does not change the meaning of a rule from a later release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Rule {
    /// `all`, `anonymous`, `user:PATTERN`, `client:PATTERN` or `group:NAME`.
    pub(crate) who: String,
    /// The allowed actions: `publish`, `subscribe`. A rule has either `allow` or `deny`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) allow: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) deny: Vec<String>,
    /// Topic filters, which may contain `%u` and `%c`.
    pub(crate) topics: Vec<String>,
    #[serde(flatten)]
    pub(crate) other: UnknownFields,
}

/// The body of `PUT /rules`. The server parses each rule as a `config::RuleText`, which rejects
/// unknown fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NewRules<R = Rule> {
    /// The complete list, in evaluation order.
    pub(crate) rules: Vec<R>,
    /// The version that these rules replace. If it is omitted, they replace any version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
}

/// The response to `PUT /rules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct RulesReplaced {
    /// The number of rules now stored.
    pub(crate) rules: usize,
}
