//! Log targets: the names by which operators filter and search logs. The target of a log line is
//! its module path, except that a module that has moved keeps its released target through this
//! table.

use std::fmt;

use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::config::logging;

/// Pairs of a module path and its released log target.
const KEPT: &[(&str, &str)] = &[
    ("node::access::policy", "node::auth::policy"),
    ("node::access::scram", "node::auth::scram"),
    ("node::admin::authorization", "node::admin::guard"),
    ("node::admin::members", "node::admin::membership"),
    ("node::admin::query::cluster", "node::query::cluster"),
    ("node::admin::query::node", "node::query::node"),
    ("node::admin::sys_topics", "node::sys_topics"),
    ("node::admin::tls", "node::admin::encryption"),
    ("node::bridge::subscriber", "node::bridge::passage"),
    ("node::cli::execute", "holdfast"),
    ("node::connectors::bridges", "node::bridge::passage"),
    ("node::resources::disk", "node::disk"),
    ("node::cluster::dispatch", "node::dispatch"),
    ("node::membership::drain", "node::drain"),
    ("node::liveness::failure_detection", "node::members"),
    ("node::jobs::fences", "node::fences"),
    ("node::cluster::former_wills", "node::wills::former"),
    ("node::cluster::proposal", "node::members"),
    ("node::cluster::health", "node::health"),
    ("node::liveness::heartbeat", "node::heartbeat"),
    ("node::liveness::incarnations", "node::members"),
    ("node::membership::join", "node::cluster::entrance"),
    ("node::jobs::leader_duties", "node::members"),
    ("liveness::lease", "node::lease"),
    ("node::jobs::session_purge", "node::admin::sessions"),
    ("node::jobs::outbox", "node::outbox"),
    ("node::resources::overload", "node::overload"),
    ("node::membership::peer_probe", "node::cluster::lookout"),
    ("node::peer_service", "node::peers"),
    ("node::resources::slow_subscribers", "node::pressure"),
    ("node::jobs::wills", "node::wills"),
    ("node::connection::client", "node::connection::withheld"),
    ("node::connection::connect", "node::connect"),
    ("node::connection::deliver", "node::deliver"),
    ("node::connection::end", "node::end"),
    ("node::connection::enhanced_auth", "node::auth::exchange"),
    ("node::connection::former_wills", "node::wills::former"),
    ("node::connection::inbox", "node::inbox"),
    ("node::connection::login", "node::auth::login"),
    ("node::connection::reauthentication", "node::auth::repeated"),
    ("node::connection::recheck", "node::auth::recheck"),
    ("node::connection::refusal", "node::refusal"),
    ("node::connection::subscribe", "node::subscribe"),
    ("node::connection::wire", "node::wire"),
    ("node::delivery::former_wills", "node::wills::former"),
    ("node::delivery::peer_stream", "node::link"),
    ("node::delivery::shared", "node::shared"),
    ("node::listener::container", "node::listener::reach"),
    ("node::metrics::count::losses", "node::count::losses"),
    ("node::trace::export", "node::metrics::trail::export"),
    ("raft_store::propose::forward", "raft_store::forward"),
    ("raft_store::propose::proposer", "raft_store::proposer"),
    ("raft_store::raft::leadership", "raft_store::leadership"),
    (
        "raft_store::raft::send_snapshot",
        "raft_store::snapshot::outgoing",
    ),
    ("raft_store::raft::service", "raft_store::service"),
    (
        "raft_store::raft::service::appends",
        "raft_store::service::appends",
    ),
    ("raft_store::raft::shard", "raft_store::shard"),
    ("raft_store::raft::shards", "raft_store::shards"),
    (
        "raft_store::raft::shards::housekeeping",
        "raft_store::shards::upkeep",
    ),
    (
        "raft_store::raft::shards::identify_response",
        "raft_store::shards::introduction",
    ),
    (
        "raft_store::raft::shards::reconfigure",
        "raft_store::shards::exchange",
    ),
    (
        "raft_store::replica::clock::kept",
        "raft_store::clock::kept",
    ),
    (
        "raft_store::replica::snapshot::incoming",
        "raft_store::snapshot::incoming",
    ),
    ("raft_store::storage::log_store", "raft_store::log_store"),
    ("raft_store::storage::log_writer", "raft_store::log_writer"),
    (
        "raft_store::transport::connections",
        "raft_store::connections",
    ),
    ("raft_store::transport::dialer", "raft_store::dialer"),
    (
        "raft_store::transport::local_history",
        "raft_store::history::local",
    ),
    ("raft_store::transport::security", "raft_store::security"),
    (
        "raft_store::transport::security::refusals",
        "raft_store::security::refusals",
    ),
    (
        "node::authentication::first_user",
        "node::cluster::settings",
    ),
    ("node::resources::progress", "node::cluster::progress"),
    (
        "node::resources::responsiveness",
        "node::cluster::responsiveness",
    ),
    ("node::membership::histories", "node::cluster::histories"),
    ("node::membership::members", "node::cluster::members"),
    (
        "node::authentication::login_sharing",
        "node::cluster::login_sharing",
    ),
    (
        "node::authentication::provider_keys",
        "node::cluster::provider_keys",
    ),
    (
        "node::jobs::groups::stalls",
        "node::cluster::groups::stalls",
    ),
    ("node::jobs::groups::start", "node::cluster::groups::start"),
    ("node::jobs::queue_limits", "node::cluster::queue_limits"),
    ("node::jobs::steps", "node::cluster::steps"),
];

/// Returns the log target of a module.
pub(super) fn target_of(module: &str) -> &str {
    let kept = KEPT.iter().find(|(path, _)| *path == module);
    kept.map_or(module, |(_, target)| target)
}

/// Filters log events by level and released target, and applies the rate limit.
#[derive(Debug)]
pub(crate) struct ByTarget(pub(crate) Targets);

impl ByTarget {
    fn passes(&self, metadata: &Metadata<'_>) -> bool {
        self.0
            .would_enable(target_of(metadata.target()), metadata.level())
    }
}

impl<S: Subscriber> Layer<S> for ByTarget {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.passes(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.passes(metadata)
    }

    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        // An operator who enables `debug` for a target gets all of its lines.
        let metadata = event.metadata();
        let target = target_of(metadata.target());
        *metadata.level() >= Level::DEBUG
            || self.0.would_enable(target, &Level::DEBUG)
            || logging::admits(event)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Layer::<S>::max_level_hint(&self.0)
    }
}

/// Wraps an event formatter, and replaces the module path with the released target.
#[derive(Debug)]
pub(crate) struct WithTarget<F>(pub(crate) F);

impl<S, N, F> FormatEvent<S, N> for WithTarget<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let module = event.metadata().target();
        let target = target_of(module);
        if target == module {
            return self.0.format_event(context, writer, event);
        }
        let mut line = String::new();
        self.0
            .format_event(context, Writer::new(&mut line), event)?;
        // The target comes after the fields in JSON, and before them in text.
        let in_json = format!("\"target\":\"{module}\"");
        match line.rsplit_once(&in_json) {
            Some((before, after)) => {
                write!(writer, "{before}\"target\":\"{target}\"{after}")
            }
            None => writer.write_str(&line.replacen(module, target, 1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::fmt::MakeWriter;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;
    use crate::config::logging::filter;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl MakeWriter<'_> for Lines {
        type Writer = Self;

        fn make_writer(&self) -> Self {
            self.clone()
        }
    }

    /// Logs from three modules, one of which has moved, and returns the output at `level`.
    fn written(level: &str, is_json: bool) -> String {
        let lines = Lines::default();
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(lines.clone())
            .without_time()
            .with_ansi(false);
        let registry = tracing_subscriber::registry().with(ByTarget(filter(level).unwrap()));
        let log = || {
            tracing::info!(target: "node::connection::connect", about = "node::connection::connect", "one");
            tracing::info!(target: "node::connection::arrival", "two");
            tracing::info!(target: "node::connection", "three");
        };
        if is_json {
            let json = layer.json().flatten_event(true);
            let subscriber = registry.with(json.map_event_format(WithTarget));
            tracing::subscriber::with_default(subscriber, log);
        } else {
            let subscriber = registry.with(layer.map_event_format(WithTarget));
            tracing::subscriber::with_default(subscriber, log);
        }
        let written = lines.0.lock().unwrap().clone();
        String::from_utf8(written).unwrap()
    }

    #[test]
    fn a_moved_module_keeps_its_released_target() {
        let one = " INFO node::connect: one about=\"node::connection::connect\"\n";
        assert_eq!(
            written("off,holdfast::connect=info", false).lines().count(),
            3
        );
        assert_eq!(
            written("off,holdfast::connection=info", false)
                .matches("connect:")
                .count(),
            0
        );
        assert!(
            written("info", false).starts_with(one),
            "{}",
            written("info", false)
        );
        let json: Vec<String> = written("info", true).lines().map(str::to_owned).collect();
        assert_eq!(json.len(), 3);
        let first: serde_json::Value = serde_json::from_str(&json[0]).unwrap();
        assert_eq!(first["target"], "node::connect");
        assert_eq!(first["about"], "node::connection::connect");
    }
}
