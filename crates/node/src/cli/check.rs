//! `holdfast check`: verifies the data directory of a stopped node.

use std::path::PathBuf;

use clap::Args;
use raft_store::NodeId;
use raft_store::storage::db::Owner;
use serde::Serialize;

use super::output::{OutputFormat, cell, print_result, size, table};
use super::{CliError, Failure, example};
use crate::base::data_dir::DataDir;

/// Arguments of `holdfast check`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast check /var/lib/holdfast"))]
pub(super) struct CheckArguments {
    /// Data directory (`node.data_dir`) of the stopped node.
    dir: PathBuf,
}

/// The `--json` output of `holdfast check`.
#[derive(Serialize)]
struct Report<'a> {
    ok: bool,
    cluster: &'a str,
    node: u16,
    shards: Vec<ShardReport>,
}

#[derive(Serialize)]
struct ShardReport {
    shard: u16,
    applied_index: Option<u64>,
    digest: String,
    sessions: usize,
    rows: u64,
    row_bytes: u64,
    log_first_index: Option<u64>,
    log_last_index: Option<u64>,
}

/// Runs `holdfast check DIR`.
///
/// # Errors
/// The directory is in use, is not a Holdfast data directory, or is corrupt.
pub(super) fn check(arguments: &CheckArguments, format: OutputFormat) -> Result<(), CliError> {
    let (data_dir, identity) = DataDir::open_existing(&arguments.dir)?;
    let owner = Owner {
        cluster: identity.cluster.clone(),
        node: NodeId(identity.node),
        shards: identity.shards,
    };
    let verified = raft_store::verify(data_dir.path(), &owner);
    data_dir.return_to_owner();
    let shards: Vec<ShardReport> = verified
        .map_err(Failure::CorruptDataDir)?
        .iter()
        .map(|shard| ShardReport {
            shard: shard.shard.0,
            applied_index: shard.applied_index,
            digest: format!("{:016x}", shard.digest),
            sessions: shard.sessions,
            rows: shard.rows,
            row_bytes: shard.row_bytes,
            log_first_index: shard.log.map(|(first, _)| first),
            log_last_index: shard.log.map(|(_, last)| last),
        })
        .collect();
    let rows: Vec<Vec<String>> = shards
        .iter()
        .map(|shard| {
            vec![
                shard.shard.to_string(),
                cell(shard.applied_index),
                shard.digest.clone(),
                shard.sessions.to_string(),
                shard.rows.to_string(),
                size(shard.row_bytes),
                cell(shard.log_first_index),
                cell(shard.log_last_index),
            ]
        })
        .collect();
    let headings = [
        "SHARD",
        "APPLIED",
        "HASH",
        "SESSIONS",
        "ROWS",
        "SIZE",
        "FIRST INDEX",
        "LAST INDEX",
    ];
    let is_behind = |shard: &ShardReport| shard.applied_index < shard.log_last_index;
    let note = match shards.iter().any(is_behind) {
        true => "\nThe counts omit the log entries after APPLIED, which the next start replays.",
        false => "",
    };
    let report = Report {
        ok: true,
        cluster: &identity.cluster,
        node: identity.node,
        shards,
    };
    let text = format!(
        "ok: node {} of cluster {}\n{}{note}",
        report.node,
        report.cluster,
        table(&headings, &rows)
    );
    print_result(format, &report, &text);
    Ok(())
}
