//! The targets of the audit log, and its lines about reloads. `admin::audit` records requests.
//!
//! Every target starts with [`TARGET`], so one filter directive applies to all of them.

/// The result of each request that may change state. Consumers rely on one line per request, so
/// every other kind of line has its own target.
pub(crate) const TARGET: &str = "holdfast::audit";
/// A request that is about to be executed.
pub(crate) const START_TARGET: &str = "holdfast::audit::start";
/// The end of a backup download.
pub(crate) const DOWNLOAD_TARGET: &str = "holdfast::audit::download";
/// A change to the configuration or the credentials of this node.
pub(crate) const RELOAD_TARGET: &str = "holdfast::audit::reload";
/// All targets of the audit log.
pub(crate) const TARGETS: [&str; 4] = [TARGET, START_TARGET, DOWNLOAD_TARGET, RELOAD_TARGET];

/// The cause of a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The process received SIGHUP.
    Signal,
    /// A watched file changed.
    File,
    /// A caller of the admin API requested it.
    Api,
}

impl Trigger {
    fn name(self) -> &'static str {
        match self {
            Self::Signal => "signal",
            Self::File => "file",
            Self::Api => "api",
        }
    }
}

/// Records an attempt to reload the files of the config key or section `what`.
pub(crate) fn files_reloaded<T, E>(trigger: Trigger, what: &str, result: &Result<T, E>) {
    let (trigger, applied) = (trigger.name(), result.is_ok());
    tracing::info!(target: RELOAD_TARGET, trigger, what, applied, "reload");
}

/// Records an attempt to reload the configuration. `changed` lists the keys that took effect, and
/// is `None` if the configuration was rejected.
pub(crate) fn config_reloaded(trigger: Trigger, changed: Option<&[String]>) {
    let (trigger, applied) = (trigger.name(), changed.is_some());
    let changed = changed.unwrap_or_default().join(", ");
    tracing::info!(target: RELOAD_TARGET, trigger, what = "config", applied, changed, "reload");
}
