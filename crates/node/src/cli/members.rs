//! `holdfast members`: the nodes of the cluster, and those that come and go.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::{Api, ApiArguments};
use super::output::cell;
use super::{AnswerFormat, example, say, status};
use crate::error::StartError;

/// How often the cluster is asked how far a change is.
const LOOK_PERIOD: Duration = Duration::from_millis(300);

/// Flags of `holdfast members`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast members list"))]
pub(crate) struct MembersArguments {
    #[command(subcommand)]
    command: MembersCommand,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// List the nodes of the cluster, and how far those are that join or leave.
    #[command(after_help = example("holdfast members list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
    },
    /// Let nodes join, or a stopped one come back at another address. Start them afterwards, with an
    /// empty data folder and the others in cluster.peers.
    #[command(after_help = example("holdfast members add 4@node-4:7400 5@node-5:7400"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// Each as in cluster.peers.
        #[arg(required = true, value_name = "ID@HOST:PORT")]
        members: Vec<String>,
        /// Return only when they have all data and serve, or after so many seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u32,
    },
    /// Send nodes away: their clients go to the others, and the cluster forgets them. Their data
    /// folders are of no use afterwards.
    #[command(after_help = example("holdfast members remove 5"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        #[arg(required = true, value_name = "ID")]
        nodes: Vec<u16>,
        /// Return when they are gone, or after so many seconds.
        #[arg(long, value_name = "SECONDS", default_value_t = 180)]
        wait: u32,
    },
    /// Nothing to do: a node that was added votes as soon as it has all data.
    #[command(after_help = example("holdfast members promote 4"))]
    Promote {
        #[command(flatten)]
        api: ApiArguments,
        #[arg(value_name = "ID")]
        node: u16,
    },
}

/// Carries out `holdfast members …`.
///
/// # Errors
/// The node cannot be reached or refuses, or the change takes longer than was waited for.
pub(crate) fn members(
    arguments: &MembersArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    match &arguments.command {
        MembersCommand::List { api } => status::members(api, format),
        MembersCommand::Add { api, members, wait } => add(&api.api()?, members, *wait, format),
        MembersCommand::Remove { api, nodes, wait } => remove(&api.api()?, nodes, *wait, format),
        MembersCommand::Promote { api, node } => {
            let found = standing(&api.api()?, *node)?;
            let found = found.ok_or_else(|| unknown(*node))?;
            tell(format, *node, &found, &found);
            Ok(())
        }
    }
}

fn add(api: &Api, members: &[String], wait: u32, format: AnswerFormat) -> Result<(), StartError> {
    api.post("/api/v1/cluster/members", &json!({ "members": members }))?;
    for member in members {
        let node = member
            .split('@')
            .next()
            .and_then(|id| id.parse().ok())
            .unwrap_or(0);
        if wait == 0 {
            let text = format!(
                "node {node} may join: start it with an empty data folder; `holdfast members list` shows how far it is"
            );
            tell(format, node, "joins", &text);
            continue;
        }
        wait_for(api, node, wait, |standing| standing == Some("member"))?;
        tell(format, node, "member", &format!("node {node} is a member"));
    }
    Ok(())
}

fn remove(api: &Api, nodes: &[u16], wait: u32, format: AnswerFormat) -> Result<(), StartError> {
    for node in nodes {
        api.delete(&format!("/api/v1/cluster/members/{node}"))?;
    }
    for node in nodes {
        if wait == 0 {
            tell(format, *node, "leaves", &format!("node {node} leaves"));
            continue;
        }
        wait_for(api, *node, wait, |standing| standing.is_none())?;
        let text = format!("node {node} is no member any more: stop it, and empty its data folder");
        tell(format, *node, "removed", &text);
    }
    Ok(())
}

fn tell(format: AnswerFormat, node: u16, membership: &str, text: &str) {
    match format {
        AnswerFormat::Json => {
            say(&json!({ "node": node, "membership": membership }).to_string());
        }
        AnswerFormat::Text => say(text),
    }
}

fn unknown(node: u16) -> StartError {
    StartError::Refused(format!("there is no node {node}"))
}

/// Whether a node joins, is a member or leaves; `None`: there is no such node.
fn standing(api: &Api, node: u16) -> Result<Option<String>, StartError> {
    let cluster = api.get("/api/v1/cluster")?;
    let nodes = cluster.get("nodes").and_then(Value::as_array);
    let mut nodes = nodes.into_iter().flatten();
    let found = nodes.find(|found| found.get("id") == Some(&json!(node)));
    let standing = found.map(|found| cell(found.get("membership")));
    // A node that leaves does not hear of the last step.
    let is_asked = cluster.get("asked") == Some(&json!(node));
    Ok(standing.filter(|standing| !(is_asked && standing == "removed")))
}

fn wait_for(
    api: &Api,
    node: u16,
    seconds: u32,
    is_so: impl Fn(Option<&str>) -> bool,
) -> Result<(), StartError> {
    let deadline = Instant::now() + Duration::from_secs(seconds.into());
    loop {
        // The node that was asked may be the one that leaves, or no leader be there for a moment.
        let standing = standing(api, node);
        if let Ok(standing) = &standing
            && is_so(standing.as_deref())
        {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let standing = standing?.unwrap_or_else(|| "unknown".to_owned());
            return Err(StartError::Refused(format!(
                "after {seconds} s node {node} is at: {standing}. It goes on by itself; `holdfast members list` shows \
                 what it waits for"
            )));
        }
        std::thread::sleep(LOOK_PERIOD);
    }
}
