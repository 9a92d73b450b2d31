//! `holdfast topics`: which topics exist, what is published on them, and who receives it.

use clap::{Args, Subcommand};

use super::activity::rate_cells;
use super::api::{Api, ApiArguments};
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{OutputFormat, print_diagnostic, print_line, printable, yes_no};
use super::{CliError, example};
use crate::api::activity::{NewTail, TailedMessage, TopicBranch, TopicPage};
use crate::api::sessions::SubscriptionPage;

/// Arguments of `holdfast topics`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast topics match sensors/7/temperature"))]
pub(super) struct TopicsArguments {
    #[command(subcommand)]
    command: TopicsCommand,
}

#[derive(Debug, Subcommand)]
enum TopicsCommand {
    /// List one level of the topics that have a retained message or recent traffic.
    ///
    /// The counts of a topic include all topics below it.
    #[command(after_help = example("holdfast topics list sensors"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic whose children are listed; without it, the first level.
        parent: Option<String>,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Print the messages that are published on a topic filter, until interrupted.
    ///
    /// Needs an admin token instead of MQTT credentials. Prints the first 1 KiB of each payload.
    #[command(after_help = example("holdfast topics tail 'sensors/#'"))]
    Tail {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic filter to follow.
        filter: String,
    },
    /// List the subscriptions that would receive a message on a topic.
    #[command(after_help = example("holdfast topics match sensors/7/temperature"))]
    Match {
        #[command(flatten)]
        api: ApiArguments,
        /// Topic name to match.
        topic: String,
        #[command(flatten)]
        list: ListArguments,
    },
}

impl Page for TopicPage {
    type Entry = TopicBranch;
    const FIELD: &str = "topics";
    const HEADINGS: &[&str] = &["TOPIC", "CHILDREN", "RETAINED", "MESSAGES/S", "BYTES/S"];

    fn split(self) -> (Vec<TopicBranch>, Remainder) {
        if !self.is_exact {
            print_diagnostic("too many retained messages to count in time: the list is incomplete");
        }
        let remainder = Remainder {
            incomplete: self.incomplete,
            next_cursor: self.next_cursor,
        };
        (self.topics, remainder)
    }

    fn row(entry: &TopicBranch) -> Vec<String> {
        let [messages, bytes] = rate_cells(entry.rate);
        vec![
            entry.topic.clone(),
            yes_no(entry.has_children),
            entry.retained.to_string(),
            messages,
            bytes,
        ]
    }
}

/// Runs `holdfast topics …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn topics(arguments: &TopicsArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        TopicsCommand::List { api, parent, list } => {
            let level = List {
                api: &api.api()?,
                path: "/api/v1/topics",
                parameters: &[("parent", parent.clone())],
            };
            level.print::<TopicPage>(list, format)
        }
        TopicsCommand::Tail { api, filter } => tail(&api.api()?, filter, format),
        TopicsCommand::Match { api, topic, list } => {
            let matching = List {
                api: &api.api()?,
                path: "/api/v1/topics/match",
                parameters: &[("topic", Some(topic.clone()))],
            };
            matching.print::<SubscriptionPage>(list, format)
        }
    }
}

fn tail(api: &Api, filter: &str, format: OutputFormat) -> Result<(), CliError> {
    let body = NewTail {
        filter: filter.to_owned(),
    };
    api.post_for_lines("/api/v1/topics/tail", &body, |line| {
        let Some(data) = line.strip_prefix("data:").map(str::trim) else {
            return Ok(());
        };
        let TailedMessage {
            at,
            topic,
            preview,
            missed,
            ..
        } = serde_json::from_str(data)?;
        if missed > 0 {
            print_diagnostic(&format!(
                "warning: skipped {missed} messages, because the output was read too slowly"
            ));
        }
        match format {
            OutputFormat::Text => print_line(&printable(&format!("{at} {topic} {preview}"))),
            OutputFormat::Json => {
                super::output::print_json(&serde_json::from_str::<serde_json::Value>(data)?)
            }
        }
        Ok(())
    })?;
    Err(CliError::Io {
        action: "follow",
        target: filter.to_owned(),
        source: std::io::Error::other(
            "the node is stopping or has lost its quorum; use another node",
        ),
    })
}
