//! `holdfast bans`: the bans that are stored in the cluster.

use clap::{Args, Subcommand};

use super::api::{ApiArguments, Document, query};
use super::confirm::warn;
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{OutputFormat, cell, print_result, printable};
use super::{CliError, duration, example};
use crate::api::bans::{Ban, BanPage, BanRemoved, NewBan};

const PATH: &str = "/api/v1/bans";

/// Arguments of `holdfast bans`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast bans list"))]
pub(super) struct BansArguments {
    #[command(subcommand)]
    command: BansCommand,
}

#[derive(Debug, Subcommand)]
enum BansCommand {
    /// List the bans in force, apart from those in `auth.ban_file`.
    #[command(after_help = example("holdfast bans list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Ban a client, a user or a network, and close its connections.
    ///
    /// Returns when every node enforces the ban. Sessions and their queues are kept.
    #[command(after_help = example("holdfast bans add client:meter-7 --for 1h --reason 'floods telemetry'"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// `client:ID`, `user:NAME` or `net:NETWORK`. Names have no wildcards.
        target: String,
        /// Duration of the ban; without it, the ban is permanent.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::seconds)]
        for_s: Option<u32>,
        /// Note for other operators.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Remove a ban.
    #[command(after_help = example("holdfast bans remove client:meter-7"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        /// Target of the ban, as `bans list` shows it.
        target: String,
    },
}

impl Page for BanPage {
    type Entry = Ban;
    const FIELD: &str = "bans";
    const HEADINGS: &[&str] = &["TARGET", "EXPIRES", "CREATED", "BY", "REASON"];

    fn split(self) -> (Vec<Ban>, Remainder) {
        let remainder = Remainder {
            incomplete: Vec::new(),
            next_cursor: self.next_cursor,
        };
        (self.bans, remainder)
    }

    fn row(entry: &Ban) -> Vec<String> {
        vec![
            entry.target.clone(),
            cell(entry.expires.as_ref()),
            entry.created.clone(),
            entry.by.clone(),
            entry.reason.clone(),
        ]
    }
}

/// Runs `holdfast bans …`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn bans(arguments: &BansArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        BansCommand::List { api, list } => {
            let bans = List {
                api: &api.api()?,
                path: PATH,
                parameters: &[],
            };
            bans.print::<BanPage>(list, format)?;
        }
        BansCommand::Add {
            api,
            target,
            for_s,
            reason,
        } => {
            let ban = NewBan {
                target: target.clone(),
                reason: reason.clone(),
                for_s: *for_s,
            };
            let ban: Document<Ban> = api.api()?.post(PATH, &ban)?;
            let end = ban
                .expires
                .as_ref()
                .map_or_else(|| "permanently".to_owned(), |at| format!("until {at}"));
            print_result(
                format,
                &ban,
                &format!("banned {} {end}", printable(&ban.target)),
            );
            ban.warning.iter().for_each(|text| warn(text));
        }
        BansCommand::Remove { api, target } => {
            let path = format!("{PATH}{}", query(&[("target", Some(target.clone()))]));
            let removed: Document<BanRemoved> = api.api()?.delete(&path)?;
            print_result(
                format,
                &removed,
                &format!("removed the ban of {}", printable(&removed.removed)),
            );
        }
    }
    Ok(())
}
