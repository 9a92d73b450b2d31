//! `holdfast sessions` and `subscriptions`: clients and their subscriptions.

use clap::{Args, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::api::{Api, ApiArguments, Document, escaped, query};
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{MISSING, OutputFormat, cell, counted, print_result, table, yes_no};
use super::{CliError, Failure, UsageError, example};
use crate::api::clients::{Client, ClientDetails, ClientPage, Kicked};
use crate::api::sessions::{SessionEnded, Subscription, SubscriptionPage};

const CLIENTS_PATH: &str = "/api/v1/clients";

/// Arguments of `holdfast sessions`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast sessions list --filter connected=false"))]
pub(super) struct SessionsArguments {
    #[command(subcommand)]
    command: SessionsCommand,
}

#[derive(Debug, Subcommand)]
enum SessionsCommand {
    /// List clients that are connected or have a session, ordered by client ID.
    #[command(after_help = example("holdfast sessions list --filter 'client=sensor-*,user=alice,connected=true'"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Comma-separated conditions that must all match.
        ///
        /// The conditions are `client=PATTERN`, `user=PATTERN` (empty for anonymous clients),
        /// `node=ID`, `connected=true|false`, `queued=COUNT` (at least this many queued messages)
        /// and `offline=SECONDS` (disconnected for at least this long).
        /// The sessions of declared groups, bridges and sinks match only if the `client` pattern starts
        /// with `$admin`, `$bridge` or `$sink`.
        #[arg(long, value_name = "CONDITIONS")]
        filter: Option<String>,
        /// Sort all matching clients by this value, largest first.
        #[arg(long, value_name = "COLUMN")]
        sort: Option<SortBy>,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show a client's connection, session, queue size and subscriptions.
    #[command(after_help = example("holdfast sessions show sensor-7"))]
    Show {
        #[command(flatten)]
        api: ApiArguments,
        /// ID of the client.
        id: String,
    },
    /// Disconnect a client, or all clients that match a filter.
    #[command(after_help = example("holdfast sessions kick --filter 'client=old-*,offline=86400' --purge"))]
    Kick {
        #[command(flatten)]
        api: ApiArguments,
        /// ID of the client.
        #[arg(required_unless_present = "filter", conflicts_with = "filter")]
        id: Option<String>,
        /// Disconnect all clients that match these conditions, as in `sessions list`.
        #[arg(long, value_name = "CONDITIONS")]
        filter: Option<String>,
        /// Also delete the session, including its queued messages.
        #[arg(long)]
        purge: bool,
    },
}

/// Arguments of `holdfast subscriptions`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast subscriptions list --topic sensors/7/temperature"))]
pub(super) struct SubscriptionsArguments {
    #[command(subcommand)]
    command: SubscriptionsCommand,
}

#[derive(Debug, Subcommand)]
enum SubscriptionsCommand {
    /// List subscriptions, ordered by client ID.
    #[command(after_help = example("holdfast subscriptions list --client 'sensor-*'"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        /// Show only subscriptions that match this topic name.
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
        /// Show only subscriptions of clients whose ID matches this pattern; `*` is a wildcard.
        #[arg(long, value_name = "PATTERN")]
        client: Option<String>,
        #[command(flatten)]
        list: ListArguments,
    },
}

/// The values that `sessions list` can sort by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SortBy {
    /// Number of queued messages.
    Queued,
    /// Total size of the queued messages.
    QueuedBytes,
    /// Time since the client disconnected.
    Offline,
}

/// The `--json` output of `sessions show`.
#[derive(Serialize)]
struct ClientReport {
    client: Document<ClientDetails>,
    #[serde(flatten)]
    subscriptions: Subscriptions,
}

/// The entries of a [`SubscriptionPage`], with their original JSON.
#[derive(Serialize, Deserialize)]
struct Subscriptions {
    subscriptions: Vec<Document<Subscription>>,
    #[serde(default, skip_serializing)]
    next_cursor: Option<String>,
}

/// The `--json` output of `sessions kick --filter`.
#[derive(Serialize)]
struct KickReport {
    done: usize,
    failed: usize,
}

impl SortBy {
    fn key(self, client: &Client) -> u64 {
        let Some(session) = &client.session else {
            return 0;
        };
        match self {
            Self::Queued => u64::try_from(session.queued).unwrap_or(u64::MAX),
            Self::QueuedBytes => session.queued_bytes,
            Self::Offline => session.offline_s.unwrap_or(0),
        }
    }
}

impl Page for ClientPage {
    type Entry = Client;
    const FIELD: &str = "clients";
    const HEADINGS: &[&str] = &[
        "CLIENT",
        "USER",
        "CONNECTED",
        "NODE",
        "ADDRESS",
        "QUEUED",
        "IN FLIGHT",
    ];

    fn split(self) -> (Vec<Client>, Remainder) {
        let remainder = Remainder {
            incomplete: self.incomplete,
            next_cursor: self.next_cursor,
        };
        (self.clients, remainder)
    }

    fn row(client: &Client) -> Vec<String> {
        let (connection, session) = (client.connection.as_ref(), client.session.as_ref());
        vec![
            client.client_id.clone(),
            cell(client.user.as_ref()),
            yes_no(client.connected),
            cell(client.node),
            cell(connection.map(|connection| &connection.address)),
            cell(session.map(|session| session.queued)),
            cell(session.map(|session| session.in_flight)),
        ]
    }
}

impl Page for SubscriptionPage {
    type Entry = Subscription;
    const FIELD: &str = "subscriptions";
    const HEADINGS: &[&str] = &["CLIENT", "FILTER", "QOS", "PERSISTENT"];

    fn split(self) -> (Vec<Subscription>, Remainder) {
        let remainder = Remainder {
            incomplete: self.incomplete,
            next_cursor: self.next_cursor,
        };
        (self.subscriptions, remainder)
    }

    fn row(subscription: &Subscription) -> Vec<String> {
        vec![
            subscription.client_id.clone(),
            subscription.filter.clone(),
            subscription.qos.to_string(),
            yes_no(subscription.stored),
        ]
    }
}

/// Runs `holdfast sessions …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn sessions(
    arguments: &SessionsArguments,
    format: OutputFormat,
) -> Result<(), CliError> {
    match &arguments.command {
        SessionsCommand::List {
            api,
            filter,
            sort,
            list,
        } => {
            let clients = List {
                api: &api.api()?,
                path: CLIENTS_PATH,
                parameters: &[("filter", filter.clone())],
            };
            match sort {
                None => clients.print::<ClientPage>(list, format),
                Some(by) => {
                    clients.print_largest::<ClientPage>(list, |client| by.key(client), format)
                }
            }
        }
        SessionsCommand::Show { api, id } => show(&api.api()?, id, format),
        SessionsCommand::Kick {
            api,
            id,
            filter,
            purge,
        } => match id {
            Some(id) => kick_one(&api.api()?, id, *purge, format),
            None => kick_all(api, filter.as_deref().unwrap_or_default(), *purge, format),
        },
    }
}

fn disconnect(api: &Api, id: &str) -> Result<Document<Kicked>, CliError> {
    api.delete(&format!("{CLIENTS_PATH}/{}", escaped(id)))
}

fn delete_session(api: &Api, id: &str) -> Result<Document<SessionEnded>, CliError> {
    api.delete(&format!("/api/v1/sessions/{}", escaped(id)))
}

fn kick_one(api: &Api, id: &str, purge: bool, format: OutputFormat) -> Result<(), CliError> {
    if purge {
        print_result(format, &delete_session(api, id)?, "session deleted");
        return Ok(());
    }
    let kicked = disconnect(api, id)?;
    let text = if kicked.closed {
        "connection closed"
    } else {
        "connection is being closed"
    };
    print_result(format, &kicked, text);
    Ok(())
}

/// Returns for how long a client must have been offline, if a filter matches only such clients.
fn offline_min_s(filter: &str) -> Option<u64> {
    let of_condition = |condition: &str| match condition.split_once('=')? {
        ("offline", seconds) => seconds.parse().ok(),
        ("connected", "false") => Some(0),
        _ => None,
    };
    filter.split(',').filter_map(of_condition).max()
}

/// Returns whether a client that was listed as offline has connected since, which can be minutes ago.
fn has_returned(api: &Api, id: &str, offline_min_s: Option<u64>) -> Result<bool, CliError> {
    let Some(offline_min_s) = offline_min_s else {
        return Ok(false);
    };
    let details: Document<ClientDetails> = api.get(&format!("{CLIENTS_PATH}/{}", escaped(id)))?;
    let offline_s = details.client.session.as_ref().and_then(|it| it.offline_s);
    Ok(details.client.connected || offline_s.is_some_and(|seconds| seconds < offline_min_s))
}

fn kick_all(
    api: &ApiArguments,
    filter: &str,
    purge: bool,
    format: OutputFormat,
) -> Result<(), CliError> {
    if filter.trim().is_empty() {
        return Err(UsageError::EmptyFilter.into());
    }
    let api = api.api()?;
    // An offline client has no connection to close.
    let filter = if purge {
        filter.to_owned()
    } else {
        format!("{filter},connected=true")
    };
    let offline_min_s = offline_min_s(&filter);
    let matching = List {
        api: &api,
        path: CLIENTS_PATH,
        parameters: &[("filter", Some(filter))],
    };
    let mut ids = Vec::new();
    matching
        .for_each::<ClientPage>(None, usize::MAX, |client| ids.push(client.parsed.client_id))?;
    let (mut done, mut failed) = (0_usize, 0_usize);
    let mut last_error = None;
    for id in ids {
        let error = match has_returned(&api, &id, offline_min_s) {
            Ok(true) => continue,
            Ok(false) if purge => delete_session(&api, &id).err(),
            Ok(false) => disconnect(&api, &id).err(),
            Err(error) => Some(error),
        };
        match error {
            None => done += 1,
            Some(error) => {
                failed += 1;
                last_error = Some((id, Box::new(error)));
            }
        }
    }
    let text = if purge {
        format!("deleted {}", counted(done, "session"))
    } else {
        format!("closed {}", counted(done, "connection"))
    };
    print_result(format, &KickReport { done, failed }, &text);
    match last_error {
        None => Ok(()),
        Some((client_id, source)) => Err(CliError::Failed(Failure::Kick {
            action: if purge {
                "delete the session of"
            } else {
                "disconnect"
            },
            failed,
            client_id,
            source,
        })),
    }
}

/// Runs `holdfast subscriptions …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn subscriptions(
    arguments: &SubscriptionsArguments,
    format: OutputFormat,
) -> Result<(), CliError> {
    let SubscriptionsCommand::List {
        api,
        topic,
        client,
        list,
    } = &arguments.command;
    let subscriptions = List {
        api: &api.api()?,
        path: "/api/v1/subscriptions",
        parameters: &[("topic", topic.clone()), ("client", client.clone())],
    };
    subscriptions.print::<SubscriptionPage>(list, format)
}

fn show(api: &Api, id: &str, format: OutputFormat) -> Result<(), CliError> {
    let id = escaped(id);
    let report = ClientReport {
        client: api.get(&format!("{CLIENTS_PATH}/{id}"))?,
        subscriptions: all_subscriptions(api, &format!("/api/v1/sessions/{id}/subscriptions"))?,
    };
    let details = &report.client.parsed;
    let fields = [
        field_rows("", details),
        field_rows("session.", &details.client.session),
        field_rows("connection.", &details.client.connection),
        field_rows("losses.", &details.client.losses),
    ];
    let subscriptions = report.subscriptions.subscriptions.iter();
    let subscriptions: Vec<Vec<String>> = subscriptions
        .map(|subscription| SubscriptionPage::row(subscription))
        .collect();
    let text = format!(
        "{}\n\n{}",
        table(&["FIELD", "VALUE"], &fields.concat()),
        table(SubscriptionPage::HEADINGS, &subscriptions)
    );
    print_result(format, &report, &text);
    Ok(())
}

/// Reads all pages of a session's subscriptions. The route has no `limit`.
fn all_subscriptions(api: &Api, path: &str) -> Result<Subscriptions, CliError> {
    let mut all: Subscriptions = api.get(path)?;
    while let Some(cursor) = all.next_cursor.take() {
        let page: Subscriptions =
            api.get(&format!("{path}{}", query(&[("cursor", Some(cursor))])))?;
        all.subscriptions.extend(page.subscriptions);
        all.next_cursor = page.next_cursor;
    }
    Ok(all)
}

/// Returns a row with the name and value of each scalar field of a struct.
fn field_rows(prefix: &str, fields: &impl Serialize) -> Vec<Vec<String>> {
    let Ok(Value::Object(fields)) = serde_json::to_value(fields) else {
        return Vec::new();
    };
    let row = |(name, value)| {
        let value = match value {
            Value::Null => MISSING.to_owned(),
            Value::Bool(value) => yes_no(value),
            Value::Number(number) => number.to_string(),
            Value::String(text) => text,
            Value::Array(_) | Value::Object(_) => return None,
        };
        Some(vec![format!("{prefix}{name}"), value])
    };
    fields.into_iter().filter_map(row).collect()
}
