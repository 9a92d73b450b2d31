//! The probes that return JSON: `/readyz?verbose` and `/version`.

use serde::{Deserialize, Serialize};

use super::UnknownFields;
use crate::base::version;

/// The response to `GET /readyz?verbose`, with status 200 or 503.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Readiness {
    pub(crate) ready: bool,
    pub(crate) checks: Vec<Check>,
}

/// The state of one readiness check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Check {
    pub(crate) name: String,
    pub(crate) ok: bool,
    /// When the check last changed between passing and failing.
    pub(crate) since: String,
    /// Why the check fails; empty if it passes.
    pub(crate) reason: String,
    #[serde(flatten)]
    pub(crate) other: UnknownFields,
}

/// The response to `GET /version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct BuildInfo {
    pub(crate) version: String,
    pub(crate) revision: String,
    pub(crate) rustc: String,
}

impl BuildInfo {
    /// Describes the running binary.
    pub(crate) fn current() -> Self {
        Self {
            version: version::VERSION.to_owned(),
            revision: version::REVISION.to_owned(),
            rustc: version::RUSTC.to_owned(),
        }
    }
}
