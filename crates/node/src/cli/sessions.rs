//! `holdfast sessions`, `subscriptions`, `topics`: who is there, and who gets what.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::{ApiArguments, escaped};
use super::list::{List, ListArguments, SortBy};
use super::output::{cell, table};
use super::{AnswerFormat, example, say};
use crate::error::StartError;

/// Flags of `holdfast sessions`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast sessions list --filter connected=false"))]
pub(crate) struct SessionsArguments {
    #[command(subcommand)]
    command: SessionsCommand,
}

#[derive(Debug, Subcommand)]
enum SessionsCommand {
    /// List clients that are connected or have a session, in the order of their ids.
    #[command(after_help = example("holdfast sessions list --filter 'client=sensor-*,user=alice,connected=true'"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Conditions that must hold: client=PATTERN, user=PATTERN (nothing: no user name), node=ID, connected=true|false, queued=COUNT (so many messages wait, or more), offline=SECONDS (not connected for so long, or longer); with commas between.
        #[arg(long, value_name = "CONDITIONS")]
        filter: Option<String>,
        /// The largest first, of all that fit the filter.
        #[arg(long, value_name = "COLUMN")]
        sort: Option<SortBy>,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show one client: its connection, its session, its subscriptions and what waits for it.
    #[command(after_help = example("holdfast sessions show sensor-7"))]
    Show {
        #[command(flatten)]
        api: ApiArguments,
        /// The client identifier to look for.
        id: String,
    },
    /// Close the connection of a client, or of all that fit a filter.
    #[command(after_help = example("holdfast sessions kick --filter 'client=old-*,offline=86400' --purge"))]
    Kick {
        #[command(flatten)]
        api: ApiArguments,
        /// The client identifier to look for.
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        id: Option<String>,
        /// All clients that fit these conditions, which are those of `sessions list`.
        #[arg(long, value_name = "CONDITIONS")]
        filter: Option<String>,
        /// Also end its session, with all that waits in it.
        #[arg(long)]
        purge: bool,
    },
}

/// Flags of `holdfast subscriptions`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast subscriptions list --topic sensors/7/temperature"))]
pub(crate) struct SubscriptionsArguments {
    #[command(subcommand)]
    command: SubscriptionsCommand,
}

#[derive(Debug, Subcommand)]
enum SubscriptionsCommand {
    /// List subscriptions, in the order of client identifiers.
    #[command(after_help = example("holdfast subscriptions list --client 'sensor-*'"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Only those that match this topic name.
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
        /// Only those of clients like this; * stands for anything.
        #[arg(long, value_name = "PATTERN")]
        client: Option<String>,
        #[command(flatten)]
        list: ListArguments,
    },
}

/// Flags of `holdfast topics`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast topics match sensors/7/temperature"))]
pub(crate) struct TopicsArguments {
    #[command(subcommand)]
    command: TopicsCommand,
}

#[derive(Debug, Subcommand)]
enum TopicsCommand {
    /// List the subscriptions that a message on a topic would go to.
    #[command(after_help = example("holdfast topics match sensors/7/temperature"))]
    Match {
        #[command(flatten)]
        api: ApiArguments,
        /// The topic name of the message.
        topic: String,
        #[command(flatten)]
        list: ListArguments,
    },
}

/// Carries out `holdfast sessions …`.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(crate) fn sessions(
    arguments: &SessionsArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    match &arguments.command {
        SessionsCommand::List {
            api,
            filter,
            sort,
            list,
        } => {
            let parameters = [("filter", filter.clone())];
            match sort {
                None => CLIENTS.print(api, &parameters, list, format),
                Some(by) => CLIENTS.print_largest(api, &parameters, (list, *by), format),
            }
        }
        SessionsCommand::Show { api, id } => show(api, id, format),
        SessionsCommand::Kick {
            api,
            id,
            filter,
            purge,
        } => match id {
            Some(id) => kick_one(api, id, *purge, format),
            None => kick_all(api, filter.as_deref().unwrap_or_default(), *purge, format),
        },
    }
}

/// Where a client is closed, or its session ended.
fn kick_path(id: &str, purge: bool) -> String {
    let what = if purge { "sessions" } else { "clients" };
    format!("/api/v1/{what}/{}", escaped(id))
}

fn kick_one(
    api: &ApiArguments,
    id: &str,
    purge: bool,
    format: AnswerFormat,
) -> Result<(), StartError> {
    let answer = api.api()?.delete(&kick_path(id, purge))?;
    match format {
        AnswerFormat::Json => say(&answer.to_string()),
        AnswerFormat::Text if purge => say("the session has ended"),
        AnswerFormat::Text if answer.get("closed") == Some(&json!(true)) => {
            say("the connection is closed");
        }
        AnswerFormat::Text => say("the connection is being closed"),
    }
    Ok(())
}

fn kick_all(
    api: &ApiArguments,
    filter: &str,
    purge: bool,
    format: AnswerFormat,
) -> Result<(), StartError> {
    if filter.trim().is_empty() {
        let problem = "--filter is empty, which would be every client: name them with client=*";
        return Err(StartError::Usage(problem.to_owned()));
    }
    let api = api.api()?;
    // Who has a session and no connection has nothing to close.
    let filter = if purge {
        filter.to_owned()
    } else {
        format!("{filter},connected=true")
    };
    let mut clients = Vec::new();
    let page = (CLIENTS.key, usize::MAX, None);
    api.pages(CLIENTS.path, &[("filter", Some(filter))], page, |client| {
        clients.extend(
            client
                .get("client_id")
                .and_then(Value::as_str)
                .map(str::to_owned),
        );
    })?;
    let mut failed = 0_usize;
    let mut why = None;
    for id in &clients {
        if let Err(error) = api.delete(&kick_path(id, purge)) {
            failed = failed.saturating_add(1);
            why = Some(format!("{id}: {error}"));
        }
    }
    let done = clients.len().saturating_sub(failed);
    match format {
        AnswerFormat::Json => say(&json!({ "done": done, "failed": failed }).to_string()),
        AnswerFormat::Text if purge => say(&format!("{done} sessions have ended")),
        AnswerFormat::Text => say(&format!("{done} connections are closed")),
    }
    match why {
        None => Ok(()),
        Some(why) => Err(StartError::Refused(format!("{failed} were not: {why}"))),
    }
}

/// Carries out `holdfast subscriptions …`.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(crate) fn subscriptions(
    arguments: &SubscriptionsArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    let SubscriptionsCommand::List {
        api,
        topic,
        client,
        list,
    } = &arguments.command;
    let parameters = [("topic", topic.clone()), ("client", client.clone())];
    SUBSCRIPTIONS.print(api, &parameters, list, format)
}

/// Carries out `holdfast topics …`.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(crate) fn topics(arguments: &TopicsArguments, format: AnswerFormat) -> Result<(), StartError> {
    let TopicsCommand::Match { api, topic, list } = &arguments.command;
    let matching = List {
        path: "/api/v1/topics/match",
        ..SUBSCRIPTIONS
    };
    matching.print(api, &[("topic", Some(topic.clone()))], list, format)
}

const CLIENTS: List = List {
    path: "/api/v1/clients",
    key: "clients",
    headings: &[
        "CLIENT",
        "USER",
        "CONNECTED",
        "NODE",
        "ADDRESS",
        "QUEUED",
        "IN FLIGHT",
    ],
    row: client_row,
};

const SUBSCRIPTIONS: List = List {
    path: "/api/v1/subscriptions",
    key: "subscriptions",
    headings: &["CLIENT", "FILTER", "QOS", "STORED"],
    row: subscription_row,
};

fn client_row(client: &Value) -> Vec<String> {
    let inner = |outer: &str, member: &str| cell(client.get(outer).and_then(|it| it.get(member)));
    vec![
        cell(client.get("client_id")),
        cell(client.get("user")),
        cell(client.get("connected")),
        cell(client.get("node")),
        inner("connection", "address"),
        inner("session", "queued"),
        inner("session", "in_flight"),
    ]
}

fn subscription_row(subscription: &Value) -> Vec<String> {
    ["client_id", "filter", "qos", "stored"]
        .map(|member| cell(subscription.get(member)))
        .to_vec()
}

fn show(api: &ApiArguments, id: &str, format: AnswerFormat) -> Result<(), StartError> {
    let api = api.api()?;
    let id = escaped(id);
    let client = api.get(&format!("/api/v1/clients/{id}"))?;
    let subscriptions = api.get(&format!("/api/v1/sessions/{id}/subscriptions"))?;
    if format == AnswerFormat::Json {
        let subscriptions = subscriptions.get("subscriptions");
        say(&json!({ "client": client, "subscriptions": subscriptions }).to_string());
        return Ok(());
    }
    let mut rows = Vec::new();
    let mut add = |prefix: &str, value: Option<&Value>| {
        for (name, value) in value.and_then(Value::as_object).into_iter().flatten() {
            if !value.is_object() && name != "incomplete" {
                rows.push(vec![format!("{prefix}{name}"), cell(Some(value))]);
            }
        }
    };
    add("", Some(&client));
    add("session.", client.get("session"));
    add("connection.", client.get("connection"));
    add("losses.", client.get("losses"));
    let entries = subscriptions.get("subscriptions").and_then(Value::as_array);
    let subscribed: Vec<Vec<String>> = entries
        .into_iter()
        .flatten()
        .map(subscription_row)
        .collect();
    say(&table(&["WHAT", "VALUE"], &rows));
    say("");
    say(&table(SUBSCRIPTIONS.headings, &subscribed));
    Ok(())
}
