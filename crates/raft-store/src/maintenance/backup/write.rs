//! Writes a backup while the node is serving clients.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use openraft::vote::RaftLeaderId;
use prost::Message;

use super::{BackupError, FORMAT, MANIFEST, Manifest};
use crate::model::ids::{NodeId, ShardId};
use crate::proto::holdfast::raft::v1 as wire;
use crate::raft::shards::Shards;
use crate::replica::Replica;
use crate::replica::consistent_view::consistent_view;
use crate::replica::snapshot::outgoing::read_parts;
use crate::storage::db::StateView;
use crate::storage::type_config::{LeaderId, Vote};

/// How long to keep trying to take a consistent view of all shards.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// The zstd level. Higher levels gain little on messages, and take CPU time from clients.
const COMPRESSION: i32 = 1;
/// Readable only by the owner: the files contain message payloads and password hashes.
const MODE: u32 = 0o600;

type Archive<W> = tar::Builder<zstd::Encoder<'static, W>>;

impl Shards {
    /// Writes everything that this node has applied to `to`. `began` is called once the backup's
    /// point in time is fixed. Blocks until everything is written.
    ///
    /// # Errors
    /// [`BackupError`]; the partial output is not a valid backup.
    pub fn back_up(
        &self,
        members: impl IntoIterator<Item = (NodeId, String)>,
        began: impl FnOnce(),
        to: impl Write,
    ) -> Result<(), BackupError> {
        let replicas: Vec<Arc<Replica>> = self
            .iter()
            .map(|shard| Arc::clone(shard.replica()))
            .collect();
        let view = consistent_view(self.state_db(), &replicas, VIEW_TIMEOUT)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let manifest = Manifest {
            format: FORMAT,
            cluster: self.cluster_name().to_owned(),
            shards: self.count(),
            node: self.node().0,
            created_unix_s: now.map_or(0, |now| now.as_secs()),
            members: members
                .into_iter()
                .map(|(node, address)| (node.0, address))
                .collect(),
        };
        began();
        write(&manifest, &view, to)
    }
}

fn write(manifest: &Manifest, view: &StateView<'_>, to: impl Write) -> Result<(), BackupError> {
    let mut encoder = zstd::Encoder::new(to, COMPRESSION)?;
    encoder.include_checksum(true)?;
    let mut archive = tar::Builder::new(encoder);
    let manifest_json = serde_json::to_vec_pretty(manifest).map_err(io::Error::other)?;
    append(&mut archive, manifest, MANIFEST, &manifest_json)?;
    for shard in (0..manifest.shards).map(ShardId) {
        write_shard(&mut archive, manifest, view, shard)?;
    }
    archive.into_inner()?.finish()?.flush()?;
    Ok(())
}

fn write_shard<W: Write>(
    archive: &mut Archive<W>,
    manifest: &Manifest,
    view: &StateView<'_>,
    shard: ShardId,
) -> Result<(), BackupError> {
    // Placeholder vote: a backup has no leader.
    let vote = Vote {
        leader_id: LeaderId::new(0, 0),
        committed: false,
    };
    let mut failure = None;
    let mut number = 0_u64;
    let read = read_parts(view, shard, &vote, |part| {
        let part = wire::SnapshotPart { part: Some(part) };
        let name = format!("shard-{shard}/{number:010}");
        number += 1;
        match append(archive, manifest, &name, &part.encode_to_vec()) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    if let Some(failure) = failure {
        return Err(failure.into());
    }
    read.map(drop).ok_or(BackupError::NoData(shard))
}

fn append<W: Write>(
    archive: &mut Archive<W>,
    manifest: &Manifest,
    name: &str,
    content: &[u8],
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(u64::try_from(content.len()).unwrap_or(u64::MAX));
    header.set_mode(MODE);
    header.set_mtime(manifest.created_unix_s);
    archive.append_data(&mut header, name, content)
}
