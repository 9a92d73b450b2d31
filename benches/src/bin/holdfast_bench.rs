//! `holdfast-bench`: runs the benchmark suite against Mosquitto and NATS.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use benches::broker::end_with_this_process;
use benches::error::LoadError;
use benches::picture::draw;
use benches::suite::{Part, Suite, SuitePlan};
use benches::table::{Grade, markdown};
use clap::{Parser, ValueEnum};
use codec::ProtocolVersion;

/// Benchmark Holdfast against Mosquitto and NATS, and print the table of docs/performance.md.
#[derive(Debug, Parser)]
#[command(name = "holdfast-bench")]
struct Arguments {
    /// Path of the holdfast binary.
    #[arg(long, env = "HOLDFAST_BIN")]
    binary: PathBuf,
    /// Working directory for the brokers; its contents are deleted.
    #[arg(long)]
    dir: PathBuf,
    /// Run five 10 s rounds (about 40 minutes) instead of three 3 s rounds (about 10 minutes).
    #[arg(long)]
    long: bool,
    /// Parts to run (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Protocol version.
    #[arg(long, value_enum, default_value = "5.0")]
    mqtt: Version,
    /// Output file for all measurements, as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Output file for the rate sweep chart, as SVG.
    #[arg(long)]
    picture: Option<PathBuf>,
    /// Fail if a workload misses its limit.
    #[arg(long)]
    check: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Version {
    #[value(name = "3.1.1")]
    V311,
    #[value(name = "5.0")]
    V5,
}

impl Arguments {
    fn plan(&self) -> SuitePlan {
        let long = self.long;
        SuitePlan {
            binary: self.binary.clone(),
            dir: self.dir.clone(),
            rounds: if long { 5 } else { 3 },
            warm_up: Duration::from_secs(if long { 2 } else { 1 }),
            duration: Duration::from_secs(if long { 10 } else { 3 }),
            kills: if long { 6 } else { 2 },
            idle_connections: 5_000,
            version: match self.mqtt {
                Version::V311 => ProtocolVersion::V311,
                Version::V5 => ProtocolVersion::V5,
            },
            only: self.only.clone(),
        }
    }
}

#[expect(clippy::print_stdout, reason = "what this program is for")]
fn say(line: &str) {
    println!("{line}");
}

/// Whether all went well.
fn execute(arguments: &Arguments) -> Result<bool, LoadError> {
    end_with_this_process()?;
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    say(&format!("load before: {}", load.trim()));
    let suite = Suite::run(&arguments.plan(), &say)?;
    say("");
    say(&markdown(&suite.rows));
    for violation in &suite.violations {
        say(&format!("VIOLATION: {violation}"));
    }
    if let Some(path) = &arguments.json {
        let text = serde_json::to_string_pretty(&suite);
        let text = text.map_err(|error| LoadError::Protocol(error.to_string()))?;
        fs::write(path, text).map_err(LoadError::io(path.to_string_lossy()))?;
    }
    if let Some(path) = &arguments.picture
        && !suite.sweep.is_empty()
    {
        draw(&suite.sweep, path)?;
        say(&format!("picture: {}", path.display()));
    }
    let missed = suite.rows.iter().any(|row| row.grade() == Grade::Missed);
    Ok(suite.violations.is_empty() && !(arguments.check && missed))
}

#[expect(clippy::print_stderr, reason = "a command line program")]
fn main() -> ExitCode {
    match execute(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("holdfast-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
