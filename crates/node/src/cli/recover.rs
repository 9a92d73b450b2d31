//! `holdfast recover`: rebuilds a cluster that has lost its quorum from one node's data.

use std::collections::BTreeSet;

use clap::Args;
use raft_store::storage::history::Activity;
use raft_store::transport::local_history::Relation;
use raft_store::{Introduction, NodeId, Recovered, Store, StoreConfig};
use serde::Serialize;

use super::output::{OutputFormat, print_result, table};
use super::run::SourceArguments;
use super::{CliError, Failure, UsageError, example};
use crate::base::data_dir::DataDir;
use crate::config::Config;
use crate::error::StartError;
use crate::server::{configured_store, peer_security};
use crate::transport::TlsStore;

/// Arguments of `holdfast recover`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast recover --config /etc/holdfast/holdfast.toml --keep 1 --force-new-cluster"))]
pub(super) struct RecoverArguments {
    #[command(flatten)]
    sources: SourceArguments,
    /// ID of this node, whose data is kept; the node must be stopped.
    #[arg(long, value_name = "ID")]
    keep: u16,
    /// Perform the recovery; without this option, only describe its consequences.
    #[arg(long)]
    force_new_cluster: bool,
}

/// The `--json` output of `holdfast recover`.
#[derive(Serialize)]
struct Report {
    node: u16,
    shards: Vec<ShardReport>,
}

#[derive(Serialize)]
struct ShardReport {
    shard: u16,
    last_index: u64,
    sessions: usize,
}

/// Runs `holdfast recover`.
///
/// # Errors
/// The data directory is in use or belongs to another node, or a majority is still available.
pub(super) async fn recover(
    arguments: &RecoverArguments,
    format: OutputFormat,
) -> Result<(), CliError> {
    let mut config = arguments.sources.load()?.config;
    if config.node.id != arguments.keep {
        return Err(CliError::Usage(UsageError::RecoverOtherNode {
            keep: arguments.keep,
            configured: config.node.id,
        }));
    }
    let (data_dir, identity) = DataDir::open_existing(&config.node.data_dir)?;
    config.cluster.shards = identity.shards;
    let store = StoreConfig {
        security: peer_security(&config, &TlsStore::load(&config)?)?,
        ..configured_store(&config)
    };
    let recovered = recover_store(store, arguments.force_new_cluster).await;
    // Needed after a failure too, because opening the databases creates files.
    data_dir.return_to_owner();
    drop(data_dir);
    print_report(&config, &recovered?, format);
    Ok(())
}

async fn recover_store(store: StoreConfig, is_confirmed: bool) -> Result<Vec<Recovered>, CliError> {
    let store = Store::open(store).await.map_err(StartError::storage)?;
    ensure_majority_is_lost(&store).await?;
    if !is_confirmed {
        let last_indexes = store.history().last_indexes();
        return Err(UsageError::RecoveryNotConfirmed { last_indexes }.into());
    }
    let recovered = raft_store::recover(store).await;
    Ok(recovered.map_err(StartError::storage)?)
}

/// Fails if a majority is still available, because recovery could discard committed entries. The
/// members are taken from the log: `cluster.peers` may list only some of them.
async fn ensure_majority_is_lost(store: &Store) -> Result<(), CliError> {
    let own = store.introduction().map_err(StartError::storage)?;
    let history = store.history();
    let peers = store
        .identify_peers()
        .await
        .into_values()
        .filter_map(|response| response.who.ok());
    let peers: Vec<_> = peers
        .filter(|peer| history.relation(&own.history.voters, peer) == Relation::Same)
        .collect();
    let intact: BTreeSet<NodeId> = peers.iter().map(|peer| peer.node).collect();
    let is_majority = |voters: &BTreeSet<NodeId>| {
        let present = voters
            .iter()
            .filter(|voter| **voter == own.node || intact.contains(voter));
        voters.len() > 1 && present.count() * 2 > voters.len()
    };
    // A peer may know of a more recent membership change.
    let has_majority = |peer: &&Introduction| is_majority(&peer.history.voters);
    if let Some(peer) = peers.iter().chain([&own]).find(has_majority) {
        return Err(CliError::Failed(Failure::MajorityIntact {
            node: own.node,
            voters: peer.history.voters.len(),
            intact,
        }));
    }
    let serves = |peer: &&Introduction| peer.history.activity == Activity::Serving;
    if let Some(peer) = peers.iter().find(serves) {
        return Err(CliError::Failed(Failure::QuorumReported {
            node: own.node,
            peer: peer.node,
        }));
    }
    Ok(())
}

fn print_report(config: &Config, recovered: &[Recovered], format: OutputFormat) {
    let shards = recovered.iter().map(|shard| ShardReport {
        shard: shard.shard.0,
        last_index: shard.last_index,
        sessions: shard.sessions,
    });
    let report = Report {
        node: config.node.id,
        shards: shards.collect(),
    };
    let rows: Vec<Vec<String>> = report
        .shards
        .iter()
        .map(|shard| {
            vec![
                shard.shard.to_string(),
                shard.last_index.to_string(),
                shard.sessions.to_string(),
            ]
        })
        .collect();
    let others = config
        .cluster
        .peers
        .iter()
        .filter(|peer| peer.id != config.node.id);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    let mut text = format!(
        "node {} is now a single-node cluster; start it\n{}",
        config.node.id,
        table(&["SHARD", "LAST INDEX", "SESSIONS"], &rows)
    );
    if !others.is_empty() {
        let others = others.join(" ");
        text.push_str(&format!(
            "\nThen run `holdfast members add {others}` and start those nodes with empty data directories."
        ));
    }
    print_result(format, &report, &text);
}
