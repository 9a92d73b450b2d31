//! `holdfast members`: lists, adds and removes the nodes of a cluster.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::api::{Api, ApiArguments, Document};
use super::duration::seconds;
use super::output::{OutputFormat, print_result};
use super::status::node_table;
use super::{CliError, Failure, example};
use crate::api::cluster::{
    Cluster, MemberRemoved, MembersAdded, Membership, NewMembers, NodeSummary,
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Arguments of `holdfast members`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast members list"))]
pub(super) struct MembersArguments {
    #[command(subcommand)]
    command: MembersCommand,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// List the members, including the progress of joining and leaving nodes.
    #[command(after_help = example("holdfast members list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
    },
    /// Add nodes to the cluster, or change the address of a stopped member.
    ///
    /// Afterward, start each new node with an empty data directory and with the other members in
    /// `cluster.peers`.
    #[command(after_help = example("holdfast members add 4@node-4:7400 5@node-5:7400"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// Nodes to add, in the format of `cluster.peers`.
        #[arg(required = true, value_name = "ID@HOST:PORT")]
        members: Vec<String>,
        /// Maximum time to wait for each node to catch up and serve clients; 0 returns immediately.
        #[arg(long, value_name = "DURATION", default_value = "0", value_parser = seconds)]
        wait: u32,
    },
    /// Remove nodes from the cluster.
    ///
    /// Their clients move to the remaining nodes. The data directory of a removed node cannot be
    /// used again.
    #[command(after_help = example("holdfast members remove 5"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        /// IDs of the nodes to remove.
        #[arg(required = true, value_name = "ID")]
        nodes: Vec<u16>,
        /// Maximum time to wait for each node to leave; 0 returns immediately.
        #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = seconds)]
        wait: u32,
    },
    /// Show the membership state of a node (promotion is automatic).
    ///
    /// This command changes nothing: a new node becomes a voter as soon as it has caught up.
    #[command(after_help = example("holdfast members promote 4"))]
    Promote {
        #[command(flatten)]
        api: ApiArguments,
        /// ID of the node.
        #[arg(value_name = "ID")]
        node: u16,
    },
}

/// The members in a [`Cluster`], with their original JSON.
#[derive(Deserialize)]
struct Members {
    nodes: Vec<Document<NodeSummary>>,
}

/// One line of the `--json` output of `members add`, `remove` and `promote`.
#[derive(Serialize)]
struct MemberReport {
    node: u16,
    membership: Membership,
}

/// Runs `holdfast members …`.
///
/// # Errors
/// The request fails, or the change does not complete within `--wait`.
pub(super) fn members(arguments: &MembersArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        MembersCommand::List { api } => {
            let Members { nodes } = api.api()?.get("/api/v1/cluster")?;
            let text = node_table(nodes.iter().map(|node| &node.parsed));
            print_result(format, &nodes, &text);
            Ok(())
        }
        MembersCommand::Add { api, members, wait } => add(&api.api()?, members, *wait, format),
        MembersCommand::Remove { api, nodes, wait } => remove(&api.api()?, nodes, *wait, format),
        MembersCommand::Promote { api, node } => {
            let node = *node;
            let membership = membership(&api.api()?, node)?;
            let membership = membership.ok_or(Failure::NoSuchMember { node })?;
            let text = match &membership {
                Membership::Joining => format!(
                    "node {node} is joining; it becomes a voter automatically when it has caught up"
                ),
                Membership::Member => format!("node {node} is a member"),
                Membership::Removed => format!("node {node} was removed"),
                Membership::Leaving | Membership::Unknown(_) => {
                    format!("node {node} is {membership}")
                }
            };
            print_result(format, &MemberReport { node, membership }, &text);
            Ok(())
        }
    }
}

fn add(api: &Api, members: &[String], wait_s: u32, format: OutputFormat) -> Result<(), CliError> {
    let request = NewMembers {
        members: members.to_vec(),
    };
    api.post::<MembersAdded>("/api/v1/cluster/members", &request)?;
    for member in members {
        let node = member
            .split('@')
            .next()
            .and_then(|id| id.parse().ok())
            .unwrap_or(0);
        if wait_s > 0 {
            wait_for(api, node, Some(&Membership::Member), wait_s)?;
        }
        // An existing member must keep its data directory. The change has succeeded, even if this
        // query fails.
        let is_member = wait_s > 0 || matches!(membership(api, node), Ok(Some(Membership::Member)));
        let (membership, text) = if is_member {
            (Membership::Member, format!("node {node} is a member"))
        } else {
            let text = format!(
                "node {node} is joining: start it with an empty data directory, and run \
                 `holdfast members list` to see its progress"
            );
            (Membership::Joining, text)
        };
        print_result(format, &MemberReport { node, membership }, &text);
    }
    Ok(())
}

fn remove(api: &Api, nodes: &[u16], wait_s: u32, format: OutputFormat) -> Result<(), CliError> {
    let mut accepted = Vec::new();
    for &node in nodes {
        if let Err(error) = api.delete::<MemberRemoved>(&format!("/api/v1/cluster/members/{node}"))
        {
            // The earlier removals continue, so the operator must learn about them.
            report_removals(api, &accepted, 0, format)?;
            return Err(error);
        }
        accepted.push(node);
    }
    report_removals(api, &accepted, wait_s, format)
}

/// Prints the state of each node, after waiting up to `wait_s` for the node to leave.
fn report_removals(
    api: &Api,
    nodes: &[u16],
    wait_s: u32,
    format: OutputFormat,
) -> Result<(), CliError> {
    for &node in nodes {
        let (membership, text) = if wait_s == 0 {
            (Membership::Leaving, format!("node {node} is leaving"))
        } else {
            wait_for(api, node, None, wait_s)?;
            let text = format!("node {node} was removed: stop it and delete its data directory");
            (Membership::Removed, text)
        };
        print_result(format, &MemberReport { node, membership }, &text);
    }
    Ok(())
}

/// Returns the membership state of `node`, or `None` if it is not in the cluster.
fn membership(api: &Api, node: u16) -> Result<Option<Membership>, CliError> {
    let cluster: Cluster = api.get("/api/v1/cluster")?;
    let found = cluster.nodes.into_iter().find(|found| found.id == node);
    let membership = found.map(|found| found.membership);
    // A removed node never receives the last step of its removal, so it still lists itself.
    let is_queried_node = cluster.asked == node;
    Ok(membership.filter(|state| !(is_queried_node && *state == Membership::Removed)))
}

/// Polls until [`membership`] returns `expected`.
fn wait_for(
    api: &Api,
    node: u16,
    expected: Option<&Membership>,
    timeout_s: u32,
) -> Result<(), CliError> {
    let deadline = Instant::now() + Duration::from_secs(timeout_s.into());
    loop {
        // Errors are retried: the queried node may be the one that leaves, or there may briefly be
        // no leader.
        let current = membership(api, node);
        if matches!(&current, Ok(current) if current.as_ref() == expected) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(CliError::Failed(Failure::MembershipTimeout {
                node,
                timeout_s,
                membership: current?,
            }));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
