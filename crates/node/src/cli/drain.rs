//! `holdfast drain` and `undrain`: take a node out of service, and return it.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::api::{Api, ApiArguments};
use super::duration::seconds;
use super::error::Rejection;
use super::output::{OutputFormat, print_result};
use super::{CliError, Failure, example};
use crate::api::Empty;
use crate::api::cluster::Cluster;
use crate::api::nodes::{DrainRequest, DrainStage, Draining, Node, QuorumCritical};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time allowed after `--timeout` for the node to close the remaining connections.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `holdfast drain`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast drain --timeout 60s"))]
pub(super) struct DrainArguments {
    #[command(flatten)]
    api: ApiArguments,
    /// ID of the node; defaults to the node at `--url`.
    #[arg(long, value_name = "ID")]
    node: Option<u16>,
    /// Time limit for moving clients off the node; the remaining connections are then closed.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = seconds)]
    timeout: u32,
    /// Drain even if a shard would lose its quorum without the node.
    #[arg(long)]
    force: bool,
    /// Only check whether the node can be stopped safely: exit with 0 if so, and 1 if not.
    #[arg(long, conflicts_with = "force")]
    check: bool,
}

/// Arguments of `holdfast undrain`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast undrain --node 2"))]
pub(super) struct UndrainArguments {
    #[command(flatten)]
    api: ApiArguments,
    /// ID of the node; defaults to the node at `--url`.
    #[arg(long, value_name = "ID")]
    node: Option<u16>,
}

/// The `--json` output of `drain` and `undrain`.
#[derive(Serialize)]
struct DrainReport {
    node: u16,
    drained: bool,
}

/// The `--json` output of `drain --check`.
#[derive(Serialize)]
struct CheckReport {
    node: u16,
    may_stop: bool,
}

/// Runs `holdfast drain`, and waits until the node has no clients.
///
/// # Errors
/// The request fails, the cluster needs the node for a quorum, or the drain is canceled or times
/// out.
pub(super) fn drain(arguments: &DrainArguments, format: OutputFormat) -> Result<(), CliError> {
    let api = arguments.api.api()?;
    let node = target_node(&api, arguments.node)?;
    if arguments.check {
        return check(&api, node, format);
    }
    let request = DrainRequest {
        timeout_s: Some(arguments.timeout),
        force: arguments.force,
    };
    api.post::<Draining>(&format!("/api/v1/nodes/{node}/drain"), &request)?;
    let limit = Duration::from_secs(arguments.timeout.into()).saturating_add(CLOSE_TIMEOUT);
    let deadline = Instant::now() + limit;
    loop {
        let stage = api.get::<Node>(&format!("/api/v1/nodes/{node}"))?.drain;
        if stage == DrainStage::Drained {
            break;
        }
        if stage == DrainStage::Serving {
            return Err(Failure::DrainCanceled { node }.into());
        }
        if Instant::now() >= deadline {
            return Err(Failure::DrainTimeout { node, stage }.into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let report = DrainReport {
        node,
        drained: true,
    };
    print_result(format, &report, &format!("node {node} is drained"));
    Ok(())
}

/// Fails if the cluster would lose its quorum without `node`.
fn check(api: &Api, node: u16, format: OutputFormat) -> Result<(), CliError> {
    let reason = match api.get(&format!("/api/v1/nodes/{node}/quorum-critical")) {
        Ok(QuorumCritical {
            critical: false, ..
        }) => {
            let report = CheckReport {
                node,
                may_stop: true,
            };
            print_result(
                format,
                &report,
                &format!("node {node} can be stopped safely"),
            );
            return Ok(());
        }
        Ok(QuorumCritical { critical: true, .. }) => format!("node {node} is needed for a quorum"),
        Err(
            CliError::Rejected(Rejection { problem, .. })
            | CliError::NoQuorum(Rejection { problem, .. }),
        ) if problem.critical == Some(true) => problem.detail,
        Err(error) => return Err(error),
    };
    Err(Failure::QuorumCritical { reason }.into())
}

/// Runs `holdfast undrain`.
///
/// # Errors
/// The node is unreachable or rejects the request.
pub(super) fn undrain(arguments: &UndrainArguments, format: OutputFormat) -> Result<(), CliError> {
    let api = arguments.api.api()?;
    let node = target_node(&api, arguments.node)?;
    api.post::<Draining>(&format!("/api/v1/nodes/{node}/undrain"), &Empty {})?;
    let report = DrainReport {
        node,
        drained: false,
    };
    print_result(format, &report, &format!("node {node} is back in service"));
    Ok(())
}

/// Returns `node` if it is set, and otherwise the ID of the node at `--url`.
fn target_node(api: &Api, node: Option<u16>) -> Result<u16, CliError> {
    match node {
        Some(node) => Ok(node),
        None => Ok(api.get::<Cluster>("/api/v1/cluster")?.asked),
    }
}
