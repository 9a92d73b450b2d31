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
use crate::base::audit::{self, Trigger};
use crate::config::logging;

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
    ok(EffectiveConfig {
        entries: state.entries.iter().map(ConfigEntry::from).collect(),
        log_level: logging::level(),
    })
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
    let tokens = state.guard.reload(Trigger::Api);
    tokens.map_err(|error| Problem::conflict(error.to_string()))?;
    let reloaded = reload(&state.reloads.config);
    let changed = reloaded.as_ref().map(|reply| reply.0.changed.as_slice());
    audit::config_reloaded(Trigger::Api, changed.ok());
    reloaded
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
