//! `holdfast compare`: verifies that all replicas of each shard hold the same data.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::api::{Api, ApiArguments};
use super::duration::seconds;
use super::output::{OutputFormat, cell, print_result, table};
use super::{CliError, Failure, example};
use crate::api::Empty;
use crate::api::shards::{ComparisonResult, ComparisonStarted, Shards};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long a member may fail to respond during a comparison.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A member misses a comparison that it skips by installing a snapshot, so it is repeated.
const ATTEMPTS_MAX: usize = 3;

/// Arguments of `holdfast compare`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast compare"))]
pub(super) struct CompareArguments {
    #[command(flatten)]
    api: ApiArguments,
    /// Maximum time to wait for the result.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = seconds)]
    wait: u32,
}

/// The `--json` output of `holdfast compare`.
#[derive(Serialize)]
struct Report<'a> {
    copies: &'a [ReplicaResult],
}

/// The result of the last comparison for one node's replica of one shard.
#[derive(Debug, Serialize)]
struct ReplicaResult {
    shard: u16,
    node: u16,
    /// The highest log index at which any replica of the shard was hashed.
    index: u64,
    hash: Option<String>,
    result: ComparisonResult,
}

/// Runs `holdfast compare`.
///
/// # Errors
/// A request fails, the comparison times out, the replicas differ, or a member was not compared.
pub(super) fn compare(arguments: &CompareArguments, format: OutputFormat) -> Result<(), CliError> {
    let api = arguments.api.api()?;
    let deadline = Instant::now() + Duration::from_secs(arguments.wait.into());
    let mut response = compare_once(&api, arguments.wait, deadline)?;
    for _ in 1..ATTEMPTS_MAX {
        if skipped_members(&response).is_empty() || !response.incomplete.is_empty() {
            break;
        }
        response = compare_once(&api, arguments.wait, deadline)?;
    }
    let nodes: Vec<String> = skipped_members(&response)
        .iter()
        .map(u16::to_string)
        .collect();
    let results = replica_results(&response);
    print_result(format, &Report { copies: &results }, &describe(&results));
    verdict(&results)?;
    if nodes.is_empty() {
        return Ok(());
    }
    Err(Failure::NotCompared { nodes }.into())
}

/// Starts a comparison, and waits until it has finished on every member that still responds.
fn compare_once(api: &Api, timeout_s: u32, deadline: Instant) -> Result<Shards, CliError> {
    let fetch = || api.get::<Shards>("/api/v1/shards");
    let mut before = replica_results(&fetch()?);
    api.post::<ComparisonStarted>("/api/v1/shards/compare", &Empty {})?;
    let mut all_responded = Instant::now();
    loop {
        let response = fetch()?;
        let results = replica_results(&response);
        let responds = |old: &ReplicaResult| results.iter().any(|new| new.node == old.node);
        if before.iter().all(responds) {
            all_responded = Instant::now();
        } else if all_responded.elapsed() > SILENCE_MAX {
            before.retain(responds);
        }
        if is_complete(&before, &results) {
            return Ok(response);
        }
        if Instant::now() >= deadline {
            return Err(Failure::ComparisonTimeout { timeout_s }.into());
        }
        sleep(POLL_INTERVAL);
    }
}

/// Returns the members that lack a result for at least one shard, because they are unreachable or
/// idle, or missed the comparison.
fn skipped_members(response: &Shards) -> BTreeSet<u16> {
    let mut skipped: BTreeSet<u16> = response.incomplete.iter().copied().collect();
    for shard in &response.shards {
        let mut members: BTreeSet<u16> = shard.summary.voters.iter().copied().collect();
        for replica in &shard.replicas {
            let checked = replica.checked.as_ref();
            if checked.is_some_and(|checked| checked.result != ComparisonResult::Missed) {
                members.remove(&replica.node);
            } else {
                members.insert(replica.node);
            }
        }
        skipped.extend(members);
    }
    skipped
}

/// Returns whether a new comparison has finished on every replica, including all that responded
/// `before`.
fn is_complete(before: &[ReplicaResult], now: &[ReplicaResult]) -> bool {
    let has_new_result = |old: &ReplicaResult| {
        let mut now = now.iter();
        now.any(|new| new.shard == old.shard && new.node == old.node && new.index > old.index)
    };
    let is_reading = |replica: &ReplicaResult| replica.result == ComparisonResult::Reading;
    before.iter().all(has_new_result) && !now.iter().any(is_reading)
}

/// Fails if a replica differs, or has a result that this release cannot interpret.
fn verdict(results: &[ReplicaResult]) -> Result<(), Failure> {
    results
        .iter()
        .try_for_each(|replica| match &replica.result {
            ComparisonResult::Same | ComparisonResult::Missed | ComparisonResult::Reading => Ok(()),
            ComparisonResult::Different => Err(Failure::ReplicasDiffer),
            ComparisonResult::Unknown(result) => Err(Failure::UnknownComparisonResult {
                result: result.clone(),
            }),
        })
}

fn replica_results(response: &Shards) -> Vec<ReplicaResult> {
    let mut results = Vec::new();
    for shard in &response.shards {
        let replicas = shard.replicas.iter();
        let indexes = replicas.filter_map(|replica| Some(replica.checked.as_ref()?.index));
        let index = indexes.max().unwrap_or(0);
        for replica in &shard.replicas {
            let (hash, result) = match replica.checked.clone() {
                Some(checked) => (checked.hash, checked.result),
                None => (None, ComparisonResult::Missed),
            };
            results.push(ReplicaResult {
                shard: shard.summary.shard,
                node: replica.node,
                index,
                hash,
                result,
            });
        }
    }
    results
}

fn describe(results: &[ReplicaResult]) -> String {
    let rows = results.iter().map(|replica| {
        vec![
            replica.shard.to_string(),
            replica.node.to_string(),
            replica.index.to_string(),
            cell(replica.hash.as_ref()),
            replica.result.to_string(),
        ]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    table(&["SHARD", "NODE", "INDEX", "HASH", "RESULT"], &rows)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::api::Response;

    /// Parses a `GET /shards` response with one shard, and one replica per `checked` value.
    fn response(checked: impl IntoIterator<Item = Value>) -> Result<Shards, CliError> {
        let replica = |(node, checked): (u16, Value)| {
            json!({
                "node": node, "checked": checked, "applied_index": 9, "commit_index": 9,
                "first_log_index": 1, "lag_entries": { "2": 0 },
            })
        };
        let replicas: Vec<Value> = (1..).zip(checked).map(replica).collect();
        let shard = json!({ "shard": 0, "term": 1, "voters": [1, 2, 3], "replicas": replicas });
        Response::new(200, json!({ "shards": [shard], "incomplete": [] })).parse()
    }

    fn shard(index: u64, results: &[&str]) -> Vec<ReplicaResult> {
        let checked = |result| json!({ "index": index, "hash": null, "result": result });
        replica_results(&response(results.iter().map(checked)).unwrap())
    }

    #[test]
    fn a_response_with_a_renamed_result_field_is_an_error() {
        let checked = json!({ "index": 9, "hash": "00", "outcome": "different" });
        let error = response([checked]).unwrap_err();
        assert!(matches!(error, CliError::InvalidResponse { .. }), "{error}");
        assert_eq!(error.exit_code(), 1);
    }

    #[test]
    fn a_different_or_unknown_result_fails_the_command() {
        assert!(verdict(&shard(9, &["same", "missed"])).is_ok());
        assert!(verdict(&shard(9, &["same", "different"])).is_err());
        assert!(verdict(&shard(9, &["same", "diverged"])).is_err());
    }

    #[test]
    fn a_comparison_is_complete_when_every_replica_has_a_new_result() {
        let before = shard(5, &["same"; 3]);
        assert!(is_complete(&before, &shard(9, &["same"; 3])));
        assert!(!is_complete(&before, &shard(5, &["same"; 3])));
        assert!(!is_complete(&before, &shard(9, &["same"; 2])));
        let lagging = shard(9, &["same", "same", "reading"]);
        assert!(!is_complete(&before, &lagging));
    }

    #[test]
    fn a_node_that_missed_the_first_request_does_not_block_the_comparison() {
        let before = shard(5, &["same"; 2]);
        assert!(is_complete(&before, &shard(9, &["same"; 3])));
    }

    #[test]
    fn members_without_a_result_are_reported_as_skipped() {
        let shards = |results: &[&str]| {
            let checked = |result| json!({ "index": 9, "hash": null, "result": result });
            response(results.iter().map(checked)).unwrap()
        };
        assert!(skipped_members(&shards(&["same", "same", "different"])).is_empty());
        let mut partial = shards(&["same", "missed"]);
        assert_eq!(skipped_members(&partial), BTreeSet::from([2, 3]));
        partial.incomplete = vec![4];
        assert_eq!(skipped_members(&partial), BTreeSet::from([2, 3, 4]));
    }
}
