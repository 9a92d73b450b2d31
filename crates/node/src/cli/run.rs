//! `holdfast run`, and the options that select a configuration.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;

use super::example;
use crate::base::version;
use crate::config::{self, Config, Loaded, Override, Sources};
use crate::error::StartError;

const HEADING: &str = "Configuration options";

/// Arguments of `holdfast run`.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = example("holdfast run --config /etc/holdfast/holdfast.toml"))]
pub(super) struct RunArguments {
    #[command(flatten)]
    sources: SourceArguments,
    /// Stop when standard input is closed, so that the node exits with its parent process.
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

/// The options that select and override a configuration.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct SourceArguments {
    /// Path of the TOML configuration file.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    config: Option<PathBuf>,
    /// Override a configuration key, as in `--set mqtt.receive_maximum=200`; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value, help_heading = HEADING)]
    set: Vec<(String, String)>,
    /// ID of this node (`node.id`).
    #[arg(long, value_name = "ID", conflicts_with = "node_id_from_hostname", help_heading = HEADING)]
    node_id: Option<String>,
    /// Derive the node ID from the hostname: its trailing number plus one.
    #[arg(long, help_heading = HEADING)]
    node_id_from_hostname: bool,
}

impl RunArguments {
    /// Loads the configuration from the file, the environment and the command line.
    ///
    /// # Errors
    /// [`StartError::Config`] if the configuration is invalid.
    pub(super) fn load(&self) -> Result<Loaded, StartError> {
        self.sources.load()
    }

    /// Logs the version and the configuration source, as the first line of the node's log.
    pub(super) fn log_start(&self, config: &Config) {
        let file = self.sources.config.as_deref();
        let file = file.map_or_else(|| "none: defaults".into(), Path::to_string_lossy);
        tracing::info!(
            version = version::VERSION,
            revision = version::REVISION,
            node = config.node.id,
            cluster = config.cluster.name,
            members = config.cluster.peers.len().max(1),
            configuration = %file,
            data_dir = %config.node.data_dir.display(),
            "starting"
        );
    }

    /// With `--exit-with-stdin`, starts a thread that stops this process when standard input is
    /// closed. The kernel closes the pipe when the parent process dies.
    pub(super) fn watch_stdin(&self) {
        if self.exit_with_stdin {
            std::thread::spawn(stop_when_stdin_ends);
        }
    }
}

/// Time allowed for a graceful shutdown after the parent process has died.
const ORPHAN_STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

fn stop_when_stdin_ends() {
    // A read error counts as the end of the input.
    io::copy(&mut io::stdin(), &mut io::sink()).ok();
    let own = rustix::process::getpid();
    // Try a graceful shutdown through the SIGTERM handler before exiting forcibly.
    rustix::process::kill_process(own, rustix::process::Signal::TERM).ok();
    std::thread::sleep(ORPHAN_STOP_TIMEOUT);
    config::logging::flush();
    std::process::exit(1);
}

impl SourceArguments {
    /// Returns whether `--config` was specified.
    pub(super) fn has_file(&self) -> bool {
        self.config.is_some()
    }

    pub(super) fn load(&self) -> Result<Loaded, StartError> {
        let mut overrides: Vec<Override> = self
            .set
            .iter()
            .map(|(key, value)| Override {
                key: key.clone(),
                value: value.clone(),
                flag: format!("--set {key}={value}"),
            })
            .collect();
        let id = |value: &str, flag: String| Override {
            key: "node.id".to_owned(),
            value: value.to_owned(),
            flag,
        };
        if let Some(node_id) = &self.node_id {
            overrides.push(id(node_id, format!("--node-id {node_id}")));
        }
        if self.node_id_from_hostname {
            overrides.push(id(
                config::FROM_HOSTNAME,
                "--node-id-from-hostname".to_owned(),
            ));
        }
        Ok(Loaded::load(&Sources::of_process(
            self.config.clone(),
            overrides,
        ))?)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected KEY=VALUE, such as mqtt.receive_maximum=200")]
struct InvalidOverride;

/// Splits a `KEY=VALUE` argument.
fn key_and_value(text: &str) -> Result<(String, String), InvalidOverride> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        Some(_) | None => Err(InvalidOverride),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_flag_needs_a_key_and_a_value() {
        assert_eq!(
            key_and_value("a.b=c=d"),
            Ok(("a.b".to_owned(), "c=d".to_owned()))
        );
        assert_eq!(key_and_value("a="), Ok(("a".to_owned(), String::new())));
        assert!(key_and_value("a.b").is_err());
        assert!(key_and_value("=c").is_err());
    }
}
