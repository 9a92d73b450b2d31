//! `holdfast groups`: the backlogs of shared subscriptions, and declared groups.

use clap::{Args, Subcommand};

use super::api::{ApiArguments, Document, query};
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{OutputFormat, cell, counted, print_result, printable, table, yes_no};
use super::{CliError, example};
use crate::api::groups::{Group, GroupChanged, GroupMember, GroupPage, MemberState, NewGroup};
use crate::config::parse_size;

const PATH: &str = "/api/v1/groups";

/// Arguments of `holdfast groups`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast groups list"))]
pub(super) struct GroupsArguments {
    #[command(subcommand)]
    command: GroupsCommand,
}

#[derive(Debug, Subcommand)]
enum GroupsCommand {
    /// List the shared subscriptions with their backlogs.
    #[command(after_help = example("holdfast groups list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Show the members of a shared subscription.
    #[command(after_help = example("holdfast groups show '$share/workers/jobs/#'"))]
    Show {
        #[command(flatten)]
        api: ApiArguments,
        /// Filter of the group, with its `$share/` prefix.
        filter: String,
    },
    /// Declare a group, or replace its declaration.
    ///
    /// A declared group keeps its queue of QoS 1 and 2 messages while it has no members.
    #[command(after_help = example("holdfast groups declare '$share/workers/jobs/#' --max-bytes 500MiB"))]
    Declare {
        #[command(flatten)]
        api: ApiArguments,
        /// Filter of the group, with its `$share/` prefix.
        filter: String,
        /// Maximum number of queued messages; `limits.queue_max_messages` also applies.
        #[arg(long, value_name = "COUNT")]
        max_messages: Option<u32>,
        /// Maximum size of the queue; `limits.queue_max_bytes` also applies.
        #[arg(long, value_name = "SIZE", value_parser = size)]
        max_bytes: Option<u64>,
        /// Topic for the messages that keep failing, or that no member may receive.
        #[arg(long, value_name = "TOPIC")]
        dead_letter_topic: Option<String>,
        /// Failed deliveries after which a message goes to that topic; 20 by default.
        #[arg(long, value_name = "COUNT", requires = "dead_letter_topic")]
        max_deliveries: Option<u32>,
    },
    /// Remove the declaration of a group.
    ///
    /// The group then ends with its last member, and its remaining messages are dropped.
    #[command(after_help = example("holdfast groups remove '$share/workers/jobs/#'"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        /// Filter of the group, with its `$share/` prefix.
        filter: String,
    },
}

impl Page for GroupPage {
    type Entry = Group;
    const FIELD: &str = "groups";
    const HEADINGS: &[&str] = &[
        "GROUP",
        "DECLARED",
        "MESSAGES",
        "OLDEST (S)",
        "CONNECTED",
        "STALLED",
    ];

    fn split(self) -> (Vec<Group>, Remainder) {
        let remainder = Remainder {
            incomplete: self.incomplete,
            next_cursor: self.next_cursor,
        };
        (self.groups, remainder)
    }

    fn row(group: &Group) -> Vec<String> {
        let stalled = group
            .members
            .iter()
            .filter(|it| it.state == MemberState::Stalled);
        vec![
            group.filter.clone(),
            yes_no(group.declared.is_some()),
            group.messages.to_string(),
            cell(group.oldest_age_s),
            group.members_connected.to_string(),
            stalled.count().to_string(),
        ]
    }
}

/// Runs `holdfast groups …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn groups(arguments: &GroupsArguments, format: OutputFormat) -> Result<(), CliError> {
    let path_of = |filter: &String| format!("{PATH}{}", query(&[("filter", Some(filter.clone()))]));
    match &arguments.command {
        GroupsCommand::List { api, list } => {
            let groups = List {
                api: &api.api()?,
                path: PATH,
                parameters: &[],
            };
            return groups.print::<GroupPage>(list, format);
        }
        GroupsCommand::Show { api, filter } => {
            let page: Document<GroupPage> = api.api()?.get(&path_of(filter))?;
            let text = page.groups.first().map(describe);
            let absent = || format!("{} has no members and is not declared", printable(filter));
            print_result(format, &page, &text.unwrap_or_else(absent));
        }
        GroupsCommand::Declare {
            api,
            filter,
            max_messages,
            max_bytes,
            dead_letter_topic,
            max_deliveries,
        } => {
            let group = NewGroup {
                filter: filter.clone(),
                max_messages: *max_messages,
                max_bytes: *max_bytes,
                dead_letter_topic: dead_letter_topic.clone(),
                max_deliveries: *max_deliveries,
            };
            let changed: Document<GroupChanged> = api.api()?.post(PATH, &group)?;
            print_result(format, &changed, &format!("declared {}", printable(filter)));
        }
        GroupsCommand::Remove { api, filter } => {
            let changed: Document<GroupChanged> = api.api()?.delete(&path_of(filter))?;
            let mut text = format!("{} is no longer declared", printable(filter));
            if changed.parsed.dropped > 0 {
                let dropped = counted(changed.parsed.dropped, "message");
                text = format!("{text}. It had no member, and has ended with {dropped} dropped");
            }
            print_result(format, &changed, &text);
        }
    }
    Ok(())
}

fn describe(group: &Group) -> String {
    let row = |member: &GroupMember| {
        vec![
            member.client_id.clone(),
            member.state.to_string(),
            cell(member.node),
            yes_no(member.is_persistent),
            member.messages.to_string(),
        ]
    };
    let members: Vec<Vec<String>> = group.members.iter().map(row).collect();
    let summary = table(GroupPage::HEADINGS, &[GroupPage::row(group)]);
    let limits = group.declared.map(|it| {
        format!(
            "\nmax messages: {}, max bytes: {}",
            cell(it.max_messages),
            cell(it.max_bytes)
        )
    });
    let members = table(
        &["MEMBER", "STATE", "NODE", "PERSISTENT", "MESSAGES"],
        &members,
    );
    let dead_letters = group.dead_letter_topic.as_ref().map(|topic| {
        format!(
            "\ndead-letter topic: {}, max deliveries: {}",
            printable(topic),
            cell(group.max_deliveries)
        )
    });
    format!(
        "{summary}{}{}\n\n{members}",
        limits.unwrap_or_default(),
        dead_letters.unwrap_or_default()
    )
}

fn size(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("expected a size, such as 500MiB")
}
