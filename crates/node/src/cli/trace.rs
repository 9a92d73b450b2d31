//! `holdfast trace`: where a message is.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::{ApiArguments, escaped};
use super::drain::seconds;
use super::output::{cell, table};
use super::users::tell;
use super::{AnswerFormat, example, say};
use crate::error::StartError;

/// Flags of `holdfast trace`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast trace start --client sensor-7 --for 5m"))]
pub(crate) struct TraceArguments {
    #[command(subcommand)]
    command: TraceCommand,
}

#[derive(Debug, Subcommand)]
enum TraceCommand {
    /// From now on all nodes note each step of messages: received, stored, acknowledged, sent, taken, or why
    /// not.
    #[command(after_help = example("holdfast trace start --topic 'sensors/7/#' --for 5m"))]
    Start {
        #[command(flatten)]
        api: ApiArguments,
        /// What this client publishes and gets.
        #[arg(
            long,
            value_name = "ID",
            required_unless_present = "topic",
            conflicts_with = "topic"
        )]
        client: Option<String>,
        /// Messages on topics that match.
        #[arg(long, value_name = "FILTER")]
        topic: Option<String>,
        /// How long, in s or m.
        #[arg(long = "for", value_name = "DURATION", default_value = "5m", value_parser = seconds)]
        lasts: u32,
    },
    /// Print the steps that were noted, message by message.
    #[command(after_help = example("holdfast trace show 1f2e3d4c"))]
    Show {
        #[command(flatten)]
        api: ApiArguments,
        /// What `holdfast trace start` printed.
        id: String,
    },
    /// Note nothing any more.
    #[command(after_help = example("holdfast trace stop 1f2e3d4c"))]
    Stop {
        #[command(flatten)]
        api: ApiArguments,
        id: String,
    },
}

/// Carries out `holdfast trace …`.
///
/// # Errors
/// The node cannot be reached or refuses.
pub(crate) fn trace(arguments: &TraceArguments, format: AnswerFormat) -> Result<(), StartError> {
    let path = |id: &str| format!("/api/v1/trace/{}", escaped(id));
    match &arguments.command {
        TraceCommand::Start {
            api,
            client,
            topic,
            lasts,
        } => {
            let body = json!({ "client": client, "topic": topic, "for_s": lasts });
            let answer = api.api()?.post("/api/v1/trace", &body)?;
            let id = cell(answer.get("id"));
            tell(
                format,
                &answer,
                &format!("{id}\nsee the steps with: holdfast trace show {id}"),
            );
        }
        TraceCommand::Show { api, id } => {
            let answer = api.api()?.get(&path(id))?;
            match format {
                AnswerFormat::Json => say(&answer.to_string()),
                AnswerFormat::Text => say(&shown(&answer)),
            }
        }
        TraceCommand::Stop { api, id } => {
            let answer = api.api()?.delete(&path(id))?;
            tell(format, &answer, "stopped");
        }
    }
    Ok(())
}

/// The steps by message, in the order in which these were first seen.
fn shown(answer: &Value) -> String {
    let steps = answer.get("steps").and_then(Value::as_array);
    let steps: Vec<&Value> = steps.into_iter().flatten().collect();
    let mut messages: Vec<&Value> = Vec::new();
    for message in steps.iter().filter_map(|step| step.get("message")) {
        if !messages.contains(&message) {
            messages.push(message);
        }
    }
    let mut rows = Vec::new();
    for message in messages {
        let of_message = steps
            .iter()
            .filter(|step| step.get("message") == Some(message));
        for step in of_message {
            let members = [
                "at",
                "node",
                "step",
                "client_id",
                "packet_id",
                "topic",
                "detail",
            ];
            rows.push(members.map(|member| cell(step.get(member))).to_vec());
        }
        rows.push(vec![String::new(); 7]);
    }
    if rows.is_empty() {
        return "no message has come by since".to_owned();
    }
    rows.pop();
    let headings = ["AT", "NODE", "STEP", "CLIENT", "PACKET", "TOPIC", "DETAIL"];
    table(&headings, &rows)
}
