//! `holdfast retained`: lists, shows and deletes retained messages.

use clap::{Args, Subcommand};
use serde::Serialize;

use super::api::{Api, ApiArguments, Document, escaped, query};
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{
    OutputFormat, cell, counted, print_exact, print_json, print_result, print_to_stderr,
};
use super::{CliError, example};
use crate::api::messages::{Cleared, Retained, RetainedMessage, RetainedPage};

const PATH: &str = "/api/v1/retained";

/// Arguments of `holdfast retained`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast retained list 'sensors/#'"))]
pub(super) struct RetainedArguments {
    #[command(subcommand)]
    command: RetainedCommand,
}

#[derive(Debug, Subcommand)]
enum RetainedCommand {
    /// List retained messages, ordered by topic.
    #[command(after_help = example("holdfast retained list 'sensors/+/temperature'"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic filter; defaults to all topics that do not start with `$`.
        filter: Option<String>,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Print the payload of a retained message.
    ///
    /// A payload that is not valid UTF-8 is printed in Base64. `--json` also shows the properties.
    #[command(after_help = example("holdfast retained get sensors/7/temperature"))]
    Get {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic name of the message.
        topic: String,
    },
    /// Delete a retained message, or all that match a filter.
    #[command(after_help = example("holdfast retained delete --filter 'sensors/7/#'"))]
    Delete {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic name of the message.
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        topic: Option<String>,
        /// Delete all retained messages that match this topic filter.
        #[arg(long, value_name = "FILTER")]
        filter: Option<String>,
    },
}

/// The `--json` output of `retained delete`.
#[derive(Serialize)]
struct Deleted {
    cleared: usize,
}

impl Page for RetainedPage {
    type Entry = Retained;
    const FIELD: &str = "retained";
    const HEADINGS: &[&str] = &["TOPIC", "QOS", "BYTES", "EXPIRES IN (S)"];

    fn split(self) -> (Vec<Retained>, Remainder) {
        let remainder = Remainder {
            incomplete: Vec::new(),
            next_cursor: self.next_cursor,
        };
        (self.retained, remainder)
    }

    fn row(message: &Retained) -> Vec<String> {
        vec![
            message.topic.clone(),
            message.qos.to_string(),
            message.payload_bytes.to_string(),
            cell(message.expires_in_s),
        ]
    }
}

/// Runs `holdfast retained …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn retained(
    arguments: &RetainedArguments,
    format: OutputFormat,
) -> Result<(), CliError> {
    match &arguments.command {
        RetainedCommand::List { api, filter, list } => {
            let retained = List {
                api: &api.api()?,
                path: PATH,
                parameters: &[("filter", filter.clone())],
            };
            retained.print::<RetainedPage>(list, format)
        }
        RetainedCommand::Get { api, topic } => {
            let path = format!("{PATH}/{}", escaped(topic));
            let message: Document<RetainedMessage> = api.api()?.get(&path)?;
            let payload = message.payload.as_ref().or(message.payload_base64.as_ref());
            match format {
                OutputFormat::Text => print_exact(&cell(payload)),
                OutputFormat::Json => print_json(&message),
            }
            Ok(())
        }
        RetainedCommand::Delete { api, topic, filter } => {
            let path = match topic {
                Some(topic) => format!("{PATH}/{}", escaped(topic)),
                None => format!("{PATH}{}", query(&[("filter", filter.clone())])),
            };
            let cleared = delete_all(&api.api()?, &path)?;
            let text = format!("deleted {}", counted(cleared, "retained message"));
            print_result(format, &Deleted { cleared }, &text);
            Ok(())
        }
    }
}

/// Repeats a `DELETE` until no matching message is left, and returns the number deleted.
fn delete_all(api: &Api, path: &str) -> Result<usize, CliError> {
    let (mut total, mut next) = (0_usize, path.to_owned());
    loop {
        let Cleared {
            cleared,
            more,
            next_cursor,
        } = api.delete(&next)?;
        total = total.saturating_add(cleared);
        match next_cursor {
            Some(cursor) if more => next = format!("{path}&cursor={}", escaped(&cursor)),
            None if more && cleared > 0 => {}
            Some(_) | None => return Ok(total),
        }
        print_to_stderr(&format!("deleted {total} so far"));
    }
}
