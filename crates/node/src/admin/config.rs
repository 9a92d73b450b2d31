//! The configuration, reloads and the log level.

use std::error::Error;
use std::sync::{Arc, OnceLock};

use axum::extract::State;

use super::AdminState;
use super::problem::Problem;
use super::request::{Json, NoParams, Params};
use super::response::{Reply, ok};
use crate::api::Empty;
use crate::api::config::{
    ConfigEntry, ConfigReloaded, EffectiveConfig, LogLevel, NewLogLevel, TlsReloaded,
};
use crate::config::{Entry, logging};

/// Performs a reload, and returns what changed.
pub(crate) type Reload<T> = Box<dyn Fn() -> Result<T, Box<dyn Error>> + Send + Sync>;

/// The reload actions, which are set once the node has started.
#[derive(Default)]
pub(super) struct Reloads {
    pub(super) config: OnceLock<Reload<ConfigReloaded>>,
    pub(super) tls: OnceLock<Reload<TlsReloaded>>,
}

/// Handles `GET /config`: returns the values in effect at startup, and the origin of each.
pub(super) async fn show(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
) -> Reply<EffectiveConfig> {
    let entries = state.entries.iter().map(redacted);
    ok(EffectiveConfig {
        entries: entries.map(|entry| ConfigEntry::from(&entry)).collect(),
        log_level: logging::level(),
    })
}

/// Hides a value that could contain a secret. Secrets normally live in files, whose paths are
/// shown.
fn redacted(entry: &Entry) -> Entry {
    let is_path = entry.key.ends_with("_file");
    let may_be_secret = ["secret", "password", "token"]
        .iter()
        .any(|word| entry.key.contains(word))
        && !is_path;
    // A URL may contain a username and password.
    let is_url = entry.value.contains("://") && entry.value.contains('@');
    let mut entry = entry.clone();
    if (may_be_secret || is_url) && entry.value != "\"\"" {
        entry.value = "\"(not shown)\"".to_owned();
    }
    entry
}

/// Handles `PUT /log/level`. The level is not persisted across restarts.
pub(super) async fn set_level(
    _: Params<NoParams>,
    Json(body): Json<NewLogLevel>,
) -> Reply<LogLevel> {
    logging::set_level(&body.level).map_err(|error| Problem::bad_request(error.to_string()))?;
    ok(LogLevel { level: body.level })
}

/// Handles `POST /config/reload`: reloads the admin tokens and the configuration.
pub(super) async fn reload_config(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    Json(_): Json<Empty>,
) -> Reply<ConfigReloaded> {
    let tokens = state.guard.reload();
    tokens.map_err(|error| Problem::conflict(error.to_string()))?;
    reload(&state.reloads.config)
}

/// Handles `POST /tls/reload`: reloads the certificates.
pub(super) async fn reload_tls(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    Json(_): Json<Empty>,
) -> Reply<TlsReloaded> {
    reload(&state.reloads.tls)
}

fn reload<T>(hook: &OnceLock<Reload<T>>) -> Reply<T> {
    let hook = hook.get().ok_or_else(Problem::reload_unavailable)?;
    // The hook reads files.
    let reloaded = tokio::task::block_in_place(hook);
    ok(reloaded.map_err(|error| Problem::conflict(error.to_string()))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::value::Origin;

    #[test]
    fn possible_secrets_are_redacted() {
        let shown = |key: &'static str, value: &str| {
            redacted(&Entry {
                section: "auth".to_owned(),
                key,
                value: value.to_owned(),
                origin: Origin::Default,
            })
            .value
        };
        assert_eq!(shown("secret", "\"x\""), "\"(not shown)\"");
        assert_eq!(shown("secret", "\"\""), "\"\"");
        assert_eq!(shown("secret_file", "\"/run/secret\""), "\"/run/secret\"");
        assert_eq!(shown("url", "\"http://x:p@x/\""), "\"(not shown)\"");
        assert_eq!(shown("bind", "\"127.0.0.1:1\""), "\"127.0.0.1:1\"");
    }
}
