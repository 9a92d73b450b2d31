//! Which command does what: from the arguments to the exit code.

use std::process::ExitCode;

use clap::Parser as _;

use crate::cli::{
    AnswerFormat, Arguments, Command, DemoArguments, RunArguments, alerts, backup, check, compare,
    completions, config, drain, events, hash_password, healthcheck, import, leader, log, members,
    print_version, publish, recover, report, retained, rules, sessions, status, subscribe,
    subscriptions, tls, topics, trace, undrain, upgrade, users,
};
use crate::config::logging;
use crate::demo;
use crate::error::StartError;

/// What the command line asks for, from its arguments to the exit code.
pub fn main() -> ExitCode {
    let (command, format) = Arguments::parse().command();
    match carry_out(&command, format) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error),
    }
}

fn carry_out(command: &Command, format: AnswerFormat) -> Result<(), StartError> {
    match command {
        Command::Run(arguments) => run_node(arguments),
        Command::Demo(arguments) => run_demo(arguments),
        Command::Config(arguments) => config(arguments, format),
        Command::Status(arguments) => status(arguments, format),
        Command::Members(arguments) => members(arguments, format),
        Command::Upgrade(arguments) => upgrade(arguments, format),
        Command::Leader(arguments) => leader(arguments, format),
        Command::Drain(arguments) => drain(arguments, format),
        Command::Undrain(arguments) => undrain(arguments, format),
        Command::Check(arguments) => check(arguments, format),
        Command::Sessions(arguments) => sessions(arguments, format),
        Command::Subscriptions(arguments) => subscriptions(arguments, format),
        Command::Topics(arguments) => topics(arguments, format),
        Command::Retained(arguments) => retained(arguments, format),
        Command::Publish(arguments) => runtime()?.block_on(publish(arguments, format)),
        Command::Subscribe(arguments) => runtime()?.block_on(subscribe(arguments, format)),
        Command::Users(arguments) => users(arguments, format),
        Command::Rules(arguments) => rules(arguments, format),
        Command::HashPassword(arguments) => hash_password(arguments, format),
        Command::Tls(arguments) => tls(arguments, format),
        Command::Alerts(arguments) => alerts(arguments, format),
        Command::Events(arguments) => events(arguments, format),
        Command::Log(arguments) => log(arguments, format),
        Command::Healthcheck(arguments) => healthcheck(arguments, format),
        Command::Completions(arguments) => {
            completions(arguments);
            Ok(())
        }
        Command::Version(_) => {
            print_version(format);
            Ok(())
        }
        Command::Import(arguments) => runtime()?.block_on(import(arguments, format)),
        Command::Trace(arguments) => trace(arguments, format),
        Command::Backup(arguments) => runtime()?.block_on(backup(arguments, format)),
        Command::Compare(arguments) => compare(arguments, format),
        Command::Recover(arguments) => runtime()?.block_on(recover(arguments, format)),
    }
}

/// Runs one node until a signal stops it.
fn run_node(arguments: &RunArguments) -> Result<(), StartError> {
    let loaded = arguments.load()?;
    logging::init(&loaded.config.log);
    arguments.announce(&loaded.config);
    arguments.watch_stdin();
    let entries = loaded.entries.clone();
    let again = arguments.clone();
    let reread = Box::new(move || again.load());
    let runtime = runtime_with(loaded.config.node.worker_threads())?;
    let stopped = runtime.block_on(crate::run(loaded, reread));
    stopped.map_err(|error| error.located(&entries))?;
    tracing::info!("stopped");
    Ok(())
}

/// Runs a cluster of processes until a signal stops it.
fn run_demo(arguments: &DemoArguments) -> Result<(), StartError> {
    runtime()?.block_on(demo::run(arguments))
}

/// For a command, which does one thing at a time.
fn runtime() -> Result<tokio::runtime::Runtime, StartError> {
    runtime_with(1)
}

fn runtime_with(workers: usize) -> Result<tokio::runtime::Runtime, StartError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
        .map_err(|error| StartError::failed("cannot start the async runtime", error))
}
