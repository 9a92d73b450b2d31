//! `holdfast recover`: a cluster that has lost its majority goes on from one node's data.

use std::collections::BTreeSet;

use clap::Args;
use raft_store::storage::history::Activity;
use raft_store::transport::local_history::Relation;
use raft_store::{Introduction, NodeId, Recovered, Store, StoreConfig};
use serde_json::{Value, json};

use super::output::{cell, table};
use super::run::SourceArguments;
use super::{AnswerFormat, example, say};
use crate::base::data_dir::DataDir;
use crate::cluster::listed;
use crate::config::Config;
use crate::error::StartError;
use crate::server::{configured_store, peer_security};
use crate::transport::TlsStore;

/// What is gone afterwards, and what comes twice.
const WARNING: &str = "The node becomes a cluster of its own with the data that it has. What only the others had \
is gone; messages that were under way come again, also at QoS 2. Start the others with empty folders afterwards, \
never with their old ones. To go on, add --force-new-cluster";

/// Flags of `holdfast recover`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast recover --config /etc/holdfast/holdfast.toml --keep 1 --force-new-cluster"))]
pub(crate) struct RecoverArguments {
    #[command(flatten)]
    sources: SourceArguments,
    /// The id of this node, whose data is kept. It must not run.
    #[arg(long, value_name = "ID")]
    keep: u16,
    /// Do it. Without this flag the command only says what would happen.
    #[arg(long)]
    force_new_cluster: bool,
}

/// Carries out `holdfast recover`.
///
/// # Errors
/// The folder is in use or not this node's, or a majority is there.
pub(crate) async fn recover(
    arguments: &RecoverArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    let mut config = arguments.sources.load()?.config;
    if config.node.id != arguments.keep {
        return Err(StartError::Usage(format!(
            "--keep {}: this configuration is that of node {}: run the command on the node whose data is kept",
            arguments.keep, config.node.id
        )));
    }
    let (data_dir, identity) = DataDir::open_existing(&config.node.data_dir)?;
    config.cluster.shards = identity.shards;
    let store = StoreConfig {
        security: peer_security(&config, &TlsStore::load(&config)?)?,
        ..configured_store(&config)
    };
    let recovered = recover_store(store, arguments.force_new_cluster).await;
    // Also after a refusal: opening the databases has created files.
    data_dir.return_to_owner();
    drop(data_dir);
    tell(&config, &recovered?, format);
    Ok(())
}

async fn recover_store(
    store: StoreConfig,
    is_confirmed: bool,
) -> Result<Vec<Recovered>, StartError> {
    let store = Store::open(store).await.map_err(StartError::storage)?;
    refuse_with_majority(&store).await?;
    if !is_confirmed {
        let shards = store.history().last_indexes().into_iter().enumerate();
        let ends: Vec<_> = shards
            .map(|(shard, index)| format!("{index} in shard {shard}"))
            .collect();
        let ends = ends.join(", ");
        return Err(StartError::Usage(format!(
            "The last log entry of this node is {ends}. {WARNING}"
        )));
    }
    raft_store::recover(store)
        .await
        .map_err(StartError::storage)
}

/// What a majority has confirmed is not to be given up. The members are those in the log:
/// `cluster.peers` may list only some of them.
async fn refuse_with_majority(store: &Store) -> Result<(), StartError> {
    let own = store.introduction().map_err(StartError::storage)?;
    let history = store.history();
    let peers = store
        .identify_peers()
        .await
        .into_values()
        .filter_map(|answer| answer.who.ok());
    let peers: Vec<_> = peers
        .filter(|who| history.relation(&own.history.voters, who) == Relation::Same)
        .collect();
    let intact: BTreeSet<NodeId> = peers.iter().map(|who| who.node).collect();
    let is_majority = |voters: &BTreeSet<NodeId>| {
        let present = voters
            .iter()
            .filter(|voter| **voter == own.node || intact.contains(voter));
        voters.len() > 1 && present.count() * 2 > voters.len()
    };
    // A peer may know of a later change of the members.
    let has_majority = |who: &&Introduction| is_majority(&who.history.voters);
    if let Some(who) = peers.iter().chain([&own]).find(has_majority) {
        return Err(StartError::Refused(format!(
            "the data of {} is intact: with node {} that is a majority of {}. Start node {1} as usual; nothing is lost \
             then",
            listed(&intact),
            own.node,
            who.history.voters.len()
        )));
    }
    let serves = |who: &&Introduction| who.history.activity == Activity::Serving;
    if let Some(who) = peers.iter().find(serves) {
        return Err(StartError::Refused(format!(
            "node {} reports that the cluster has a quorum: start node {} as usual. If the majority was lost only \
             seconds ago, run this command again",
            who.node, own.node
        )));
    }
    Ok(())
}

fn tell(config: &Config, recovered: &[Recovered], format: AnswerFormat) {
    let shards: Vec<Value> = recovered
        .iter()
        .map(|shard| {
            json!({
                "shard": shard.shard.0,
                "last_index": shard.last_index,
                "sessions": shard.sessions,
            })
        })
        .collect();
    if format == AnswerFormat::Json {
        return say(&json!({ "node": config.node.id, "shards": shards }).to_string());
    }
    let rows: Vec<Vec<String>> = shards
        .iter()
        .map(|shard| {
            ["shard", "last_index", "sessions"]
                .map(|key| cell(shard.get(key)))
                .to_vec()
        })
        .collect();
    let others = config
        .cluster
        .peers
        .iter()
        .filter(|peer| peer.id != config.node.id);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    let mut text = format!(
        "node {} is a cluster of its own: start it\n{}",
        config.node.id,
        table(&["SHARD", "LAST ENTRY", "SESSIONS"], &rows)
    );
    if !others.is_empty() {
        let others = others.join(" ");
        text.push_str(&format!(
            "\nThen `holdfast members add {others}`, and start those with empty data folders"
        ));
    }
    say(&text);
}
