//! `holdfast compare`: whether the nodes have the same data.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::api::{Api, ApiArguments};
use super::output::{cell, table};
use super::{AnswerFormat, example, say};
use crate::error::StartError;

/// How often the nodes are asked how far they are.
const LOOK_PERIOD: Duration = Duration::from_millis(300);

/// Flags of `holdfast compare`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast compare"))]
pub(crate) struct CompareArguments {
    #[command(flatten)]
    api: ApiArguments,
    /// Give up after so many seconds. Each node reads its whole data, 32 MB in a second.
    #[arg(long, value_name = "SECONDS", default_value_t = 3_600)]
    wait: u32,
}

/// Carries out `holdfast compare`.
///
/// # Errors
/// The node cannot be reached or refuses, or the copies differ.
pub(crate) fn compare(
    arguments: &CompareArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    let api = arguments.api.api()?;
    let before = looks(&api)?;
    api.post("/api/v1/shards/compare", &json!({}))?;
    let until = Instant::now() + Duration::from_secs(arguments.wait.into());
    let found = loop {
        let found = looks(&api)?;
        if is_complete(&before, &found) {
            break found;
        }
        if Instant::now() >= until {
            let problem =
                "some nodes have not read all of their data yet: GET /shards shows how it goes on";
            return Err(StartError::Refused(problem.to_owned()));
        }
        sleep(LOOK_PERIOD);
    };
    tell(&found, format);
    if found.iter().any(|look| look.result == "different") {
        let problem = "the nodes do not have the same data: `holdfast alerts` says which";
        return Err(StartError::Refused(problem.to_owned()));
    }
    Ok(())
}

/// Whether a new comparison has ended on every replica, including all that responded `before`.
fn is_complete(before: &[Look], found: &[Look]) -> bool {
    let has_new_result = |old: &Look| {
        let mut found = found.iter();
        found.any(|look| look.shard == old.shard && look.node == old.node && look.index > old.index)
    };
    before.iter().all(has_new_result) && found.iter().all(|look| look.result != "reading")
}

/// What one node has of one shard.
struct Look {
    shard: Value,
    node: Value,
    /// The newest entry at which any node looked.
    index: u64,
    hash: Value,
    result: String,
}

fn looks(api: &Api) -> Result<Vec<Look>, StartError> {
    let answer = api.get("/api/v1/shards")?;
    let list = |of: &Value, name: &str| {
        of.get(name)
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default()
    };
    let mut looks = Vec::new();
    for shard in list(&answer, "shards") {
        let replicas = list(&shard, "replicas");
        let of = |replica: &Value, name: &str| {
            replica
                .pointer(&format!("/checked/{name}"))
                .cloned()
                .unwrap_or_default()
        };
        let indices = replicas
            .iter()
            .filter_map(|replica| of(replica, "index").as_u64());
        let index = indices.max().unwrap_or(0);
        looks.extend(replicas.iter().map(|replica| {
            Look {
                shard: shard.get("shard").cloned().unwrap_or_default(),
                node: replica.get("node").cloned().unwrap_or_default(),
                index,
                hash: of(replica, "hash"),
                result: of(replica, "result")
                    .as_str()
                    .unwrap_or("missed")
                    .to_owned(),
            }
        }));
    }
    Ok(looks)
}

fn tell(looks: &[Look], format: AnswerFormat) {
    if format == AnswerFormat::Json {
        let copies = looks.iter().map(|look| {
            json!({
                "shard": look.shard,
                "node": look.node,
                "index": look.index,
                "hash": look.hash,
                "result": look.result,
            })
        });
        let copies: Vec<Value> = copies.collect();
        return say(&json!({ "copies": copies }).to_string());
    }
    let rows = looks.iter().map(|look| {
        vec![
            cell(Some(&look.shard)),
            cell(Some(&look.node)),
            look.index.to_string(),
            cell(Some(&look.hash)),
            look.result.clone(),
        ]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    say(&table(
        &["SHARD", "NODE", "AT ENTRY", "HASH", "RESULT"],
        &rows,
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(index: u64, results: &[&str]) -> Vec<Look> {
        let look = |(node, result): (u16, &&str)| Look {
            shard: json!(0),
            node: json!(node),
            index,
            hash: Value::Null,
            result: (*result).to_owned(),
        };
        (1..).zip(results).map(look).collect()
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
}
