//! `holdfast backup`: creates, verifies and restores backups.

mod create;
mod input;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::{Args, Subcommand, ValueHint};
use raft_store::{Manifest, NodeId, Recovered};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use self::create::create;
use self::input::{Input, Verified};
use super::api::ApiArguments;
use super::output::{bytes, cell, table};
use super::{AnswerFormat, example, say};
use crate::base::data_dir::{DataDir, Identity};
use crate::base::timestamp::rfc_3339;
use crate::config::{self, Config, Peer};
use crate::error::StartError;
use crate::server::configured_store;

/// What is different afterwards.
const AFTERWARDS: &str = "Gone is what was acknowledged after the backup. Messages that waited or were under way then \
come again, also at QoS 2, and each client is told once to forget its packet ids";

/// Flags of `holdfast backup`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast backup create /backup/monday.tar.zst"))]
pub(crate) struct BackupArguments {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up the sessions, queues, subscriptions, retained messages, wills, users and rules of a
    /// running cluster, and verify the result.
    #[command(after_help = example("holdfast backup create /backup/monday.tar.zst"))]
    Create {
        #[command(flatten)]
        api: ApiArguments,
        /// File to create, readable only by its owner; `-` for standard output.
        #[arg(value_hint = ValueHint::FilePath)]
        file: Location,
    },
    /// Read a backup and check everything in it.
    #[command(after_help = example("holdfast backup verify /backup/monday.tar.zst"))]
    Verify {
        /// Backup file; `-` for standard input.
        #[arg(value_hint = ValueHint::FilePath)]
        file: Location,
    },
    /// Make the first node's data folder of a new cluster with a backup's data. Start the other nodes with
    /// empty folders.
    #[command(after_help = example(
        "holdfast backup restore /backup/monday.tar.zst --data-dir /var/lib/holdfast --new-cluster 1@node-1:7400"
    ))]
    Restore {
        /// Backup file; `-` for standard input.
        #[arg(value_hint = ValueHint::FilePath)]
        file: Location,
        /// `node.data_dir` of the node with the lowest id: an empty folder, or one that is not there yet.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// The nodes of the new cluster, as in cluster.peers; without it those that the old one had.
        #[arg(long, value_name = "ID@HOST:PORT,…", value_delimiter = ',', value_parser = peer)]
        new_cluster: Vec<Peer>,
    },
}

/// Where a backup is written or read.
#[derive(Clone, Debug)]
enum Location {
    /// Standard output or standard input.
    Standard,
    File(PathBuf),
}

impl From<OsString> for Location {
    fn from(argument: OsString) -> Self {
        if argument == "-" {
            Self::Standard
        } else {
            Self::File(argument.into())
        }
    }
}

fn peer(text: &str) -> Result<Peer, String> {
    config::peer(text.trim())
        .ok_or_else(|| "it must be ID@HOST:PORT, such as 1@node-1:7400".to_owned())
}

/// Carries out `holdfast backup …`.
///
/// # Errors
/// The node cannot be reached or refuses, the file cannot be written or is damaged, or the folder is not
/// empty.
pub(crate) async fn backup(
    arguments: &BackupArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    match &arguments.command {
        BackupCommand::Create { api, file } => {
            let verified = create(&api.api()?, file).await?;
            match file {
                Location::File(path) => {
                    say(&summary(&verified, &path.display().to_string(), format));
                }
                Location::Standard => {
                    let summary = summary(&verified, "standard output", format);
                    writeln!(io::stderr(), "{summary}").ok();
                }
            }
        }
        BackupCommand::Verify { file } => {
            let input = Input::open(file)?;
            let verified = block_in_place(|| input.verify())?;
            say(&summary(&verified, &input.name, format));
        }
        BackupCommand::Restore {
            file,
            data_dir,
            new_cluster,
        } => restore(file, data_dir, new_cluster, format).await?,
    }
    Ok(())
}

async fn restore(
    file: &Location,
    data_dir: &Path,
    new_cluster: &[Peer],
    format: AnswerFormat,
) -> Result<(), StartError> {
    let input = Input::open(file)?;
    let (manifest, backup) = block_in_place(|| input.prepare_restore())?;
    let mut members: BTreeMap<NodeId, String> = new_cluster
        .iter()
        .map(|peer| (NodeId(peer.id), peer.address.to_string()))
        .collect();
    if members.len() < new_cluster.len() {
        let problem = "--new-cluster names a node twice: each needs an id of its own";
        return Err(StartError::Usage(problem.to_owned()));
    }
    if members.is_empty() {
        let known = manifest.members.iter();
        members = known
            .map(|(node, address)| (NodeId(*node), address.clone()))
            .collect();
    }
    let Some((first, address)) = members.pop_first() else {
        let problem = "the backup names no members: give them with --new-cluster";
        return Err(StartError::Usage(problem.to_owned()));
    };
    let identity = Identity {
        cluster: manifest.cluster.clone(),
        node: first.0,
        shards: manifest.shards,
    };
    let unused = DataDir::open_unused(data_dir)?;
    let mut store = configured_store(&config_of(&identity, data_dir));
    store.peers = BTreeMap::from([(first, address.clone())]);
    let before = entries(data_dir)?;
    let restored = raft_store::restore(&store, &members, backup).await;
    let restored = restored.map_err(|error| {
        // Damage in a stream shows only after part of it is restored.
        remove_new_entries(data_dir, &before);
        input.unusable(&error)
    })?;
    unused.take(&identity)?.return_to_owner();
    members.insert(first, address);
    tell_restored(&manifest, (first, &members), &restored, format);
    Ok(())
}

fn entries(directory: &Path) -> Result<BTreeSet<PathBuf>, StartError> {
    let listed = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    listed
        .map_err(|error| StartError::failed(format!("cannot list {}", directory.display()), error))
}

/// Removes what a failed restore wrote, so that the command can be repeated. Errors are ignored: what
/// remains has no identity, so no node starts with it.
fn remove_new_entries(data_dir: &Path, before: &BTreeSet<PathBuf>) {
    for path in entries(data_dir).unwrap_or_default().difference(before) {
        drop(fs::remove_dir_all(path).or_else(|_| fs::remove_file(path)));
    }
}

fn config_of(identity: &Identity, data_dir: &Path) -> Config {
    let mut config = Config::default();
    config.node.id = identity.node;
    config.node.data_dir = data_dir.to_owned();
    config.cluster.name.clone_from(&identity.cluster);
    config.cluster.shards = identity.shards;
    config
}

fn created(manifest: &Manifest) -> String {
    rfc_3339(UNIX_EPOCH + Duration::from_secs(manifest.created_unix_s))
}

fn summary(verified: &Verified, name: &str, format: AnswerFormat) -> String {
    let contents = &verified.contents;
    let manifest = &contents.manifest;
    let document = json!({
        "ok": true,
        "cluster": manifest.cluster,
        "created": created(manifest),
        "members": manifest.members,
        "shards": manifest.shards,
        "sessions": contents.sessions,
        "deliveries": contents.deliveries,
        "retained_messages": contents.retained,
        "file_bytes": verified.size_bytes,
    });
    if format == AnswerFormat::Json {
        return document.to_string();
    }
    let of = |member: &str| cell(document.get(member));
    let row = vec![
        of("created"),
        of("sessions"),
        of("deliveries"),
        of("retained_messages"),
        bytes(document.get("file_bytes")),
    ];
    let headings = [
        "CREATED",
        "SESSIONS",
        "WAITING MESSAGES",
        "RETAINED",
        "SIZE",
    ];
    format!(
        "ok: {name} has the data of cluster {}\n{}",
        manifest.cluster,
        table(&headings, &[row])
    )
}

fn tell_restored(
    manifest: &Manifest,
    (first, members): (NodeId, &BTreeMap<NodeId, String>),
    restored: &[Recovered],
    format: AnswerFormat,
) {
    let sessions: usize = restored.iter().map(|shard| shard.sessions).sum();
    let peers: Vec<String> = members
        .iter()
        .map(|(node, address)| format!("{node}@{address}"))
        .collect();
    if format == AnswerFormat::Json {
        let document: Value = json!({
            "cluster": manifest.cluster,
            "created": created(manifest),
            "node": first.0,
            "members": peers,
            "sessions": sessions,
        });
        return say(&document.to_string());
    }
    let mut text = format!(
        "{sessions} sessions as of {}. {AFTERWARDS}.\nStart node {first} with this folder and cluster.name = {:?}: it \
         serves at once",
        created(manifest),
        manifest.cluster,
    );
    if peers.len() > 1 {
        text.push_str(&format!(
            "\nThen start the others with empty folders; on every node cluster.peers = {peers:?}"
        ));
    }
    say(&text);
}
