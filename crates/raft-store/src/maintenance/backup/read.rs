//! Reads a backup from front to back, and checks everything on the way.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message;

use super::{BackupError, FORMAT, MANIFEST, Manifest};
use crate::model::encoding::{BODIES_FROM, decode_body, decode_key, decode_record};
use crate::model::ids::ShardId;
use crate::model::state::{StateKey, StateRecord};
use crate::proto::holdfast::raft::v1 as wire;
use crate::proto::holdfast::raft::v1::snapshot_part::Part;
use crate::replica::snapshot::incoming::{Arrived, SnapshotHead, head_from_wire};

/// The largest part: some rows, of which the last may be as long as a packet of MQTT.
const PART_BYTES_MAX: u64 = 512 << 20;

/// What is in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// Whose data it is.
    pub manifest: Manifest,
    /// Persistent sessions in it.
    pub sessions: u64,
    /// Messages that wait for a client or are on their way to one, once per client.
    pub deliveries: u64,
    /// Topics with a retained message.
    pub retained: u64,
}

/// Reads a whole backup and checks it, without keeping anything. Blocks.
///
/// # Errors
/// [`BackupError`]: it cannot be read, or is damaged.
pub fn verify_backup(from: impl Read) -> Result<Contents, BackupError> {
    read(from, |_, _| Ok(()))
}

/// Reads only the manifest, for which the start of a backup is enough. Blocks.
///
/// # Errors
/// [`BackupError`]: the input cannot be read, or does not start with a manifest.
pub fn read_backup_manifest(from: impl Read) -> Result<Manifest, BackupError> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(from)?);
    read_manifest(&mut archive.entries()?)
}

impl Contents {
    /// Verifies a part and counts its rows. `arrived` is what preceded it in its shard.
    fn check(&mut self, part: &Part, arrived: &mut Arrived) -> Result<(), BackupError> {
        match part {
            Part::Head(head) => drop(read_head(head.clone())?),
            Part::Chunk(chunk) => {
                for (key, value) in arrived.add(chunk)? {
                    self.note(key, value)?;
                }
            }
            Part::End(end) => std::mem::take(arrived).finish(end)?,
        }
        Ok(())
    }

    fn note(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackupError> {
        let damaged = |error: &dyn std::error::Error| BackupError::Damaged(error.to_string());
        let value = Bytes::copy_from_slice(value);
        if key.first() == BODIES_FROM.first() {
            decode_body(0, value).map_err(|error| damaged(&error))?;
            return Ok(());
        }
        let key = decode_key(key).map_err(|error| damaged(&error))?;
        let record = decode_record(&key, value).map_err(|error| damaged(&error))?;
        if matches!(
            record,
            StateRecord::Session {
                hosted: Some(_),
                ..
            }
        ) {
            self.sessions += 1;
        } else if matches!(key, StateKey::Delivery(..)) {
            self.deliveries += 1;
        } else if matches!(key, StateKey::Retained(_)) {
            self.retained += 1;
        }
        Ok(())
    }
}

/// What the parts of a shard stand for.
pub(crate) fn read_head(head: wire::SnapshotHead) -> Result<SnapshotHead, BackupError> {
    head_from_wire(head).map_err(|error| BackupError::Damaged(error.to_string()))
}

/// Reads a backup from front to back, and passes each part to `visit` once it is verified. Blocks.
pub(crate) fn read(
    from: impl Read,
    mut visit: impl FnMut(ShardId, Part) -> Result<(), BackupError>,
) -> Result<Contents, BackupError> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(from)?);
    let mut entries = archive.entries()?;
    let mut contents = Contents {
        manifest: read_manifest(&mut entries)?,
        sessions: 0,
        deliveries: 0,
        retained: 0,
    };
    let shards = contents.manifest.shards;
    let mut order = Order::default();
    let mut arrived = Arrived::default();
    for entry in entries {
        let (name, content) = read_entry(entry?)?;
        let part = wire::SnapshotPart::decode(Bytes::from(content));
        let part = part.map_err(|error| BackupError::Damaged(format!("{name}: {error}")))?;
        let part = part
            .part
            .ok_or_else(|| BackupError::Damaged(format!("{name}: empty")))?;
        let shard = order.next(&part, shards);
        let shard =
            shard.ok_or_else(|| BackupError::Damaged(format!("{name} is not what comes next")))?;
        contents.check(&part, &mut arrived)?;
        visit(shard, part)?;
    }
    // The checksum of the whole stands behind the last part.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    if order.is_within || order.ended != shards {
        return Err(BackupError::Damaged("its end is missing".to_owned()));
    }
    Ok(contents)
}

/// The name and the content of a file in the archive.
fn read_entry(mut entry: tar::Entry<'_, impl Read>) -> Result<(String, Vec<u8>), BackupError> {
    if entry.size() > PART_BYTES_MAX {
        let reason = format!("a part has {} bytes", entry.size());
        return Err(BackupError::Damaged(reason));
    }
    let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let mut content = Vec::new();
    entry.read_to_end(&mut content)?;
    Ok((name, content))
}

fn read_manifest(entries: &mut tar::Entries<'_, impl Read>) -> Result<Manifest, BackupError> {
    #[derive(serde::Deserialize)]
    struct Layout {
        format: u32,
    }
    let damaged = |reason: String| BackupError::Damaged(reason);
    let first = entries.next();
    let first = first.ok_or_else(|| damaged("the archive is empty".to_owned()))?;
    let (name, content) = read_entry(first?)?;
    if name != MANIFEST {
        return Err(damaged(format!("it begins with {name}, not {MANIFEST}")));
    }
    let json = |error: serde_json::Error| damaged(format!("{MANIFEST}: {error}"));
    let layout: Layout = serde_json::from_slice(&content).map_err(json)?;
    if layout.format > FORMAT {
        return Err(BackupError::NewerFormat(layout.format));
    }
    serde_json::from_slice(&content).map_err(json)
}

/// Which part must come next.
#[derive(Default)]
struct Order {
    /// Shards that were read whole.
    ended: u16,
    /// The next one has begun.
    is_within: bool,
}

impl Order {
    /// The shard of a part, if that is what comes next.
    fn next(&mut self, part: &Part, shards: u16) -> Option<ShardId> {
        let shard = self.ended;
        let fits = match part {
            Part::Head(head) => !self.is_within && head.shard == u32::from(shard),
            Part::Chunk(_) | Part::End(_) => self.is_within,
        };
        self.is_within = !matches!(part, Part::End(_));
        if !self.is_within {
            self.ended = shard.saturating_add(1);
        }
        (fits && shard < shards).then_some(ShardId(shard))
    }
}
