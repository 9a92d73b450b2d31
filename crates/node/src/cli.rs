//! The command line: what can be asked for. Commands that ask a node are clients of its admin API.

mod api;
mod backup;
mod check;
mod compare;
mod config;
mod drain;
mod execute;
mod hash_password;
mod import;
mod list;
mod members;
mod monitor;
mod mqtt;
mod output;
mod recover;
mod retained;
mod rules;
mod run;
mod sessions;
mod status;
mod tls;
mod trace;
mod trust;
mod upgrade;
mod users;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

pub(crate) use self::backup::{BackupArguments, backup};
pub(crate) use self::check::{CheckArguments, check};
pub(crate) use self::compare::{CompareArguments, compare};
pub(crate) use self::config::{ConfigArguments, config};
pub(crate) use self::drain::{DrainArguments, UndrainArguments, drain, undrain};
pub use self::execute::main;
pub(crate) use self::hash_password::{HashPasswordArguments, hash_password};
pub(crate) use self::import::{ImportArguments, import};
pub(crate) use self::members::{MembersArguments, members};
pub(crate) use self::monitor::{
    AlertsArguments, EventsArguments, LogArguments, alerts, events, log,
};
pub(crate) use self::mqtt::{PublishArguments, SubscribeArguments, publish, subscribe};
pub(crate) use self::recover::{RecoverArguments, recover};
pub(crate) use self::retained::{RetainedArguments, retained};
pub(crate) use self::rules::{RulesArguments, rules};
pub(crate) use self::run::RunArguments;
pub(crate) use self::sessions::{
    SessionsArguments, SubscriptionsArguments, TopicsArguments, sessions, subscriptions, topics,
};
pub(crate) use self::status::{
    HealthcheckArguments, LeaderArguments, StatusArguments, healthcheck, leader, status,
};
pub(crate) use self::tls::{TlsArguments, tls};
pub(crate) use self::trace::{TraceArguments, trace};
pub(crate) use self::upgrade::{UpgradeArguments, upgrade};
pub(crate) use self::users::{UsersArguments, users};
use crate::base::version;
use crate::error::StartError;

/// A clustered MQTT broker that neither loses nor repeats messages when a node dies.
///
/// Without a command: one durable node on 127.0.0.1:1883.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = version::VERSION, after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Answer in JSON, where there is an answer.
    #[arg(long, global = true)]
    json: bool,
}

const EXIT_CODES: &str =
    "Exit codes: 0 ok, 1 failed, 2 usage or configuration, 3 cannot reach a node, 4 no quorum.";

/// What stands below the flags in the help of a command.
fn example(command: &str) -> String {
    format!("Example: {command}\n\n{EXIT_CODES}")
}

/// The commands of `holdfast`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one node in the foreground.
    Run(RunArguments),
    /// Run a cluster on this machine, to try it: one process per node, Ctrl-C stops it.
    Demo(DemoArguments),
    /// Look at a configuration without starting anything, or write an example.
    Config(ConfigArguments),
    /// Show the cluster: nodes, leaders, sessions.
    Status(StatusArguments),
    /// List the nodes of the cluster.
    Members(MembersArguments),
    /// Move the leaderships of shards.
    Leader(LeaderArguments),
    /// Empty a node of clients and leaderships, before it is stopped.
    Drain(DrainArguments),
    /// Let a drained node serve again.
    Undrain(UndrainArguments),
    /// Verify a data folder while no node uses it.
    Check(CheckArguments),
    /// Clients and their sessions.
    Sessions(SessionsArguments),
    /// Subscriptions of all clients.
    Subscriptions(SubscriptionsArguments),
    /// Who would get a message.
    Topics(TopicsArguments),
    /// Messages that new subscribers get.
    Retained(RetainedArguments),
    /// Publish one message to a topic.
    Publish(PublishArguments),
    /// Print messages as they come.
    Subscribe(SubscribeArguments),
    /// Certificates of a node.
    Tls(TlsArguments),
    /// List what somebody should look at now.
    Alerts(AlertsArguments),
    /// Print what happens in the cluster, as it happens.
    Events(EventsArguments),
    /// How much a node logs.
    Log(LogArguments),
    /// Users that all nodes know.
    Users(UsersArguments),
    /// Who may publish and subscribe where, on all nodes.
    Rules(RulesArguments),
    /// Turn a password into a line of a credentials file.
    HashPassword(HashPasswordArguments),
    /// Say whether a node is well, for health checks of containers.
    Healthcheck(HealthcheckArguments),
    /// Print completions for a shell.
    Completions(CompletionsArguments),
    /// Say which version this is.
    Version(VersionArguments),
    /// Bring an installation of mosquitto along.
    Import(ImportArguments),
    /// Find out where a message is.
    Trace(TraceArguments),
    /// Compare the copies that the nodes have of all data.
    Compare(CompareArguments),
    /// Save all that a cluster stores in a file, and make a cluster of it.
    Backup(BackupArguments),
    /// The way out of a lost majority: one node's data becomes a cluster of its own.
    Recover(RecoverArguments),
    /// Show or finalize an upgrade of the cluster.
    Upgrade(UpgradeArguments),
}

/// Flags of `holdfast demo`.
#[derive(Debug, Clone, Args)]
#[command(after_help = example("holdfast demo --nodes 3 --ephemeral"))]
pub(crate) struct DemoArguments {
    /// How many nodes to start.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(crate) nodes: u8,
    /// Where configuration, data and logs of the nodes go; kept for the next time.
    #[arg(long, default_value = "./holdfast-demo", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Use a temporary folder instead, and remove it at the end.
    #[arg(long, conflicts_with = "dir")]
    pub(crate) ephemeral: bool,
    /// MQTT port of the first node; the others follow.
    #[arg(long, default_value_t = 1883, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) mqtt_port: u16,
    /// Port of the first node for the other nodes.
    #[arg(long, default_value_t = 7401, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) cluster_port: u16,
    /// Port of the first node for health and metrics.
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) admin_port: u16,
}

/// Flags of `holdfast completions`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast completions bash > /etc/bash_completion.d/holdfast"))]
pub(crate) struct CompletionsArguments {
    /// For which shell to print completions.
    shell: Shell,
}

/// Flags of `holdfast version`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast version --json"))]
pub(crate) struct VersionArguments {}

impl Arguments {
    /// The command; `run` when none was given.
    pub(crate) fn command(self) -> (Command, AnswerFormat) {
        let format = if self.json {
            AnswerFormat::Json
        } else {
            AnswerFormat::Text
        };
        (
            self.command
                .unwrap_or_else(|| Command::Run(RunArguments::default())),
            format,
        )
    }
}

/// How a command answers on standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AnswerFormat {
    /// Text for people to read.
    Text,
    /// One JSON value, for programs.
    Json,
}

/// Carries out `holdfast completions`.
pub(crate) fn completions(arguments: &CompletionsArguments) {
    let mut script = Vec::new();
    // Its own method `command` is something else.
    let mut command = <Arguments as clap::CommandFactory>::command();
    clap_complete::generate(arguments.shell, &mut command, "holdfast", &mut script);
    io::stdout().write_all(&script).ok();
}

/// Carries out `holdfast version`.
pub(crate) fn print_version(format: AnswerFormat) {
    match format {
        AnswerFormat::Json => say(&version::as_json().to_string()),
        AnswerFormat::Text => say(&format!(
            "holdfast {} (revision {}, {})",
            version::VERSION,
            version::REVISION,
            version::RUSTC
        )),
    }
}

/// Prints a line for people. That nobody reads it (a closed pipe) is no error.
pub(crate) fn say(line: &str) {
    writeln!(io::stdout(), "{line}").ok();
}

/// Prints why the process ends, one line per problem, and gives its exit code.
pub(crate) fn report(error: &StartError) -> ExitCode {
    for line in error.to_string().lines() {
        writeln!(io::stderr(), "holdfast: {line}").ok();
    }
    ExitCode::from(error.exit_code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        <Arguments as clap::CommandFactory>::command().debug_assert();
    }

    #[test]
    fn no_command_means_run() {
        let (command, _) = Arguments::parse_from(["holdfast"]).command();
        assert!(matches!(command, Command::Run(_)));
    }

    #[test]
    fn every_command_has_an_example_and_its_exit_codes_in_its_help_and_takes_json() {
        fn walk(command: &clap::Command, path: &str, seen: &mut usize) {
            for inner in command
                .get_subcommands()
                .filter(|inner| inner.get_name() != "help")
            {
                let path = format!("{path} {}", inner.get_name());
                let help = inner.get_after_help().map(ToString::to_string);
                let help = help.unwrap_or_default();
                assert!(help.contains("Example: holdfast "), "{path}: {help:?}");
                assert!(help.contains("Exit codes: 0 ok"), "{path}: {help:?}");
                let has_json = inner
                    .get_arguments()
                    .any(|argument| argument.get_id() == "json");
                assert!(has_json, "{path}");
                *seen += 1;
                walk(inner, &path, seen);
            }
        }
        let mut command = <Arguments as clap::CommandFactory>::command();
        command.build();
        let mut seen = 0;
        walk(&command, "holdfast", &mut seen);
        assert!(seen > 20, "{seen} commands");
    }

    #[test]
    fn a_kept_folder_and_an_ephemeral_one_exclude_each_other() {
        assert!(
            Arguments::try_parse_from(["holdfast", "demo", "--dir", "x", "--ephemeral"]).is_err()
        );
        assert!(Arguments::try_parse_from(["holdfast", "demo", "--ephemeral"]).is_ok());
    }
}
