//! The broker process: listeners, connections, the publish path, health and metrics.
//!
//! [`run`] is one node from configuration to clean stop; everything else is its parts and what an
//! operator touches.

mod access;
mod admin;
mod api;
mod base;
mod bridge;
mod cli;
mod cluster;
mod config;
mod connection;
mod delivery;
mod demo;
mod error;
mod listener;
mod metrics;
mod open_files;
mod reload;
mod server;
mod signals;
mod trace;
mod transport;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::admin::Admin;
use crate::base::data_dir::{DataDir, Identity};
use crate::base::file_watch::FileWatch;
use crate::cluster::health::{Check, Health};
use crate::cluster::{REMIND_EVERY, join};
use crate::config::value::Origin;
use crate::config::{Config, Loaded};
use crate::error::StartError;
use crate::metrics::Exporter;
use crate::metrics::count::Idle;
use crate::reload::cluster_secret::ClusterSecret;
use crate::reload::{CredentialFiles, Reloader, Reread};
use crate::server::{Prepared, Server};
use crate::signals::{Asked, Hangup, StopSignals};
use crate::transport::TlsStore;

pub use crate::cli::main;

/// How long a supervisor waits for a node that asks its peers whether it may take part.
const READY_WITHIN: Duration = Duration::from_secs(5);

/// Runs one node until SIGTERM or SIGINT stops it. At SIGHUP it reads its configuration with
/// `reread`.
///
/// # Errors
/// [`StartError`]: why it did not start, or what ended it.
pub(crate) async fn run(
    Loaded {
        mut config,
        entries,
    }: Loaded,
    reread: Reread,
) -> Result<(), StartError> {
    let mut signals = StopSignals::install(Hangup::Reloads)?;
    let credentials = CredentialFiles::watch(&config);
    open_files::raise_limit(&config);
    listener::container::warn_if_unreachable(&config);
    let exporter = Exporter::install()?;
    config.cluster.adopts_shards = entries
        .iter()
        .any(|entry| entry.full_key() == "cluster.shards" && entry.origin == Origin::Default);
    if config.cluster.adopts_shards
        && let Some(shards) = DataDir::shards(&config.node.data_dir)
    {
        config.cluster.shards = shards;
    }
    // A single node with a wrong folder ends: nobody else would say what is wrong with it.
    let has_peers = !config.cluster.peers.is_empty();
    let data_dir = match DataDir::open(&config.node.data_dir, &identity_of(&config)) {
        Err(error) if !has_peers || !error.is_about_content() => return Err(error.into()),
        data_dir => data_dir,
    };
    let health = Arc::new(Health::new());
    health.spawn_watchdog();
    exporter.spawn_upkeep();
    metrics::set_identity(&config.node.name, &config.cluster.name);
    let stop = CancellationToken::new();
    let tls = Arc::new(TlsStore::load(&config)?);
    let admin = Admin::bind(&config.admin, tls.admin()).await?;
    let admin = admin.serve(Arc::clone(&health), exporter, entries.clone(), stop.clone());
    let started = match &data_dir {
        Ok(data_dir) => start(data_dir, (config, tls), Arc::clone(&health), &mut signals).await,
        Err(error) => Err(StartError::InvalidDataDir(error.to_string())),
    };
    match started {
        Ok(Some(server)) => {
            let broker = Arc::clone(server.broker());
            let reloader = Arc::new(Reloader::new(broker, reread, entries, credentials));
            serve(server, &admin, reloader, &mut signals).await?;
        }
        Ok(None) => tell_systemd(NotifyState::Stopping),
        Err(error) if has_peers && error.concerns_data_dir() => {
            stay_idle(&health, &error.to_string(), &mut signals).await;
            tell_systemd(NotifyState::Stopping);
        }
        Err(error) => return Err(error),
    }
    stop_admin(admin, &stop).await
}

/// Whose folder `node.data_dir` is to be.
pub(crate) fn identity_of(config: &Config) -> Identity {
    Identity {
        cluster: config.cluster.name.clone(),
        node: config.node.id,
        shards: config.cluster.shards,
    }
}

/// Starts a node as soon as it may take part in its cluster, with as many shards as that has;
/// `None`: it was asked to stop before.
async fn start(
    data_dir: &DataDir,
    configured: (Config, Arc<TlsStore>),
    health: Arc<Health>,
    signals: &mut StopSignals,
) -> Result<Option<Server>, StartError> {
    let secret_file = FileWatch::new(configured.0.cluster.secret_file.iter().cloned().collect());
    let mut prepared = Prepared::new(configured, health).await?;
    let (config, security) = prepared.peer_security();
    if let Some(secret) = ClusterSecret::new(config, security) {
        tokio::spawn(secret.watch(secret_file));
    }
    loop {
        match pass_entrance(&mut prepared, signals).await {
            Ok(true) => return Server::start(prepared).await.map(Some),
            Ok(false) => return Ok(None),
            Err(StartError::OtherShards(shards)) => {
                tracing::info!(shards, "the cluster has another number of shards");
                prepared = prepared.with_shards(shards, data_dir).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

/// False: the node was asked to stop before it may take part.
async fn pass_entrance(
    prepared: &mut Prepared,
    signals: &mut StopSignals,
) -> Result<bool, StartError> {
    let mut passing = pin!(prepared.pass_entrance());
    let in_time = tokio::select! {
        passed = timeout(READY_WITHIN, &mut passing) => passed,
        () = signals.any() => return Ok(false),
    };
    if let Ok(passed) = in_time {
        return passed.map(|()| true);
    }
    // It may wait for long: whoever started it is not to wait, nor to start it again.
    tell_systemd(NotifyState::Ready);
    tokio::select! {
        passed = passing => passed.map(|()| true),
        () = signals.any() => Ok(false),
    }
}

/// A node that must not use its data folder says so until it is asked to stop. It would not help to
/// start it again.
async fn stay_idle(health: &Health, reason: &str, signals: &mut StopSignals) {
    health.fail(Check::Membership, reason);
    health.started();
    tell_systemd(NotifyState::Ready);
    loop {
        join::report(Idle::StaysOut, reason);
        if timeout(REMIND_EVERY, signals.any()).await.is_ok() {
            return;
        }
    }
}

/// Lets a started node serve until it is asked to stop, and stops it.
async fn serve(
    server: Server,
    admin: &admin::Serving,
    reloader: Arc<Reloader>,
    signals: &mut StopSignals,
) -> Result<(), StartError> {
    metrics::count::config_reloaded();
    admin.attach(server.broker())?;
    admin.on_config_reload(by_request(&reloader, Reloader::reload));
    admin.on_tls_reload(by_request(&reloader, Reloader::reload_tls));
    // Whoever waits for it may ask about the cluster at once.
    server.broker().health.started();
    tell_systemd(NotifyState::Ready);
    let mut watch_credentials = pin!(Arc::clone(&reloader).watch_credentials());
    loop {
        tokio::select! {
            () = &mut watch_credentials => {}
            asked = signals.next() => match asked {
                Asked::Stop => break,
                Asked::Reload => tokio::task::block_in_place(|| {
                    // A mistake is logged, and everything stays as it was.
                    if reloader.reload().is_ok() && let Err(error) = admin.reload_tokens() {
                        tracing::error!(%error, "the tokens of the admin port stay as they were");
                    }
                }),
            },
            failure = server.failed() => return Err(failure),
        }
    }
    tell_systemd(NotifyState::Stopping);
    server.stop(signals.any()).await
}

async fn stop_admin(admin: admin::Serving, stop: &CancellationToken) -> Result<(), StartError> {
    stop.cancel();
    admin
        .task
        .await
        .map_err(|error| StartError::failed("the admin port stopped", error))
}

/// What a request to read something again does.
fn by_request<T: serde::Serialize + 'static, E: std::fmt::Display + 'static>(
    reloader: &Arc<Reloader>,
    reload: fn(&Reloader) -> Result<T, E>,
) -> admin::Reload {
    let reloader = Arc::clone(reloader);
    Box::new(move || {
        let reloaded = reload(&reloader).map_err(|error| error.to_string())?;
        serde_json::to_value(reloaded).map_err(|error| error.to_string())
    })
}

/// With `Type=notify`; without systemd it does nothing.
fn tell_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(false, &[state]) {
        tracing::warn!(%error, "systemd is not told");
    }
}
