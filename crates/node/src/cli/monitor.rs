//! `holdfast alerts`, `events` and `log`: what a cluster has to say, and how much of it.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::ApiArguments;
use super::output::{cell, table};
use super::{AnswerFormat, example, say};
use crate::error::StartError;

/// Flags of `holdfast alerts`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast alerts"))]
pub(crate) struct AlertsArguments {
    #[command(flatten)]
    api: ApiArguments,
}

/// Flags of `holdfast events`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast events --json"))]
pub(crate) struct EventsArguments {
    #[command(flatten)]
    api: ApiArguments,
}

/// Flags of `holdfast log`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast log level debug"))]
pub(crate) struct LogArguments {
    #[command(subcommand)]
    command: LogCommand,
}

#[derive(Debug, Subcommand)]
enum LogCommand {
    /// Show how much a node logs, or change it until the node starts again.
    #[command(after_help = example("holdfast log level info,holdfast::raft=debug"))]
    Level {
        #[command(flatten)]
        api: ApiArguments,
        /// error, warn, info, debug or trace; also by target.
        level: Option<String>,
    },
}

/// Carries out `holdfast alerts`.
///
/// # Errors
/// The node cannot be reached or refuses.
pub(crate) fn alerts(arguments: &AlertsArguments, format: AnswerFormat) -> Result<(), StartError> {
    let answer = arguments.api.api()?.get("/api/v1/alerts")?;
    if format == AnswerFormat::Json {
        say(&answer.to_string());
        return Ok(());
    }
    let alerts = answer.get("alerts").and_then(Value::as_array);
    let rows: Vec<Vec<String>> = alerts
        .into_iter()
        .flatten()
        .map(|alert| {
            ["severity", "name", "node", "detail"]
                .map(|member| cell(alert.get(member)))
                .to_vec()
        })
        .collect();
    if rows.is_empty() {
        say("no alerts");
    } else {
        say(&table(&["SEVERITY", "ALERT", "NODE", "WHAT"], &rows));
    }
    Ok(())
}

/// Carries out `holdfast events`: prints what happens, until it is stopped or the node is.
///
/// # Errors
/// The node cannot be reached, refuses, or went away.
pub(crate) fn events(arguments: &EventsArguments, format: AnswerFormat) -> Result<(), StartError> {
    let mut kind = String::new();
    // Server-sent events: a line with the kind, then one with the data.
    arguments.api.api()?.follow("/api/v1/events", |line| {
        if let Some(event) = line.strip_prefix("event:") {
            event.trim().clone_into(&mut kind);
        } else if let Some(data) = line.strip_prefix("data:") {
            match format {
                AnswerFormat::Text => say(&format!("{kind} {}", data.trim())),
                AnswerFormat::Json => {
                    let data: Value = serde_json::from_str(data).unwrap_or_default();
                    say(&json!({ "event": kind, "data": data }).to_string());
                }
            }
        }
    })
}

/// Carries out `holdfast log …`.
///
/// # Errors
/// The node cannot be reached or refuses.
pub(crate) fn log(arguments: &LogArguments, format: AnswerFormat) -> Result<(), StartError> {
    let LogCommand::Level { api, level } = &arguments.command;
    let api = api.api()?;
    let level = match level {
        Some(level) => api
            .put("/api/v1/log/level", &json!({ "level": level }))?
            .get("level")
            .cloned(),
        None => api.get("/api/v1/config")?.get("log_level").cloned(),
    };
    match format {
        AnswerFormat::Text => say(&cell(level.as_ref())),
        AnswerFormat::Json => say(&json!({ "level": level }).to_string()),
    }
    Ok(())
}
