//! Writes a backup while the node serves.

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
use crate::replica::consistent_view::at_one_moment;
use crate::replica::snapshot::outgoing::read_parts;
use crate::storage::db::Moment;
use crate::storage::type_config::{LeaderId, Vote};

/// How long to look for a moment at which this node has all that the shards owe each other.
const MOMENT_WITHIN: Duration = Duration::from_secs(10);
/// Messages are compressed little by more effort, which clients would pay for.
const COMPRESSION: i32 = 1;
/// Only the owner may read it: there are people's messages in it.
const MODE: u32 = 0o600;

type Archive<W> = tar::Builder<zstd::Encoder<'static, W>>;

impl Shards {
    /// Writes all that this node has applied to `to`. `began` is called once the moment is fixed that
    /// the backup shows. Blocks until all is written.
    ///
    /// # Errors
    /// [`BackupError`]; what was written then is no backup.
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
        let moment = at_one_moment(self.state_db(), &replicas, MOMENT_WITHIN);
        let moment = moment.map_err(BackupError::Late)?;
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
        write(&manifest, &moment, to)
    }
}

fn write(manifest: &Manifest, moment: &Moment<'_>, to: impl Write) -> Result<(), BackupError> {
    let mut encoder = zstd::Encoder::new(to, COMPRESSION)?;
    encoder.include_checksum(true)?;
    let mut archive = tar::Builder::new(encoder);
    let about = serde_json::to_vec_pretty(manifest).map_err(io::Error::other)?;
    append(&mut archive, manifest, MANIFEST, &about)?;
    for shard in (0..manifest.shards).map(ShardId) {
        write_shard(&mut archive, manifest, moment, shard)?;
    }
    archive.into_inner()?.finish()?.flush()?;
    Ok(())
}

fn write_shard<W: Write>(
    archive: &mut Archive<W>,
    manifest: &Manifest,
    moment: &Moment<'_>,
    shard: ShardId,
) -> Result<(), BackupError> {
    // Nobody leads whoever reads it.
    let vote = Vote {
        leader_id: LeaderId::new(0, 0),
        committed: false,
    };
    let mut failure = None;
    let mut number = 0_u64;
    let read = read_parts(moment, shard, &vote, |part| {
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
    read.map(drop)
        .ok_or_else(|| BackupError::Late(format!("shard {shard} has no data yet")))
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
