//! Monitors disk space in the data directory. While space is low, this node rejects requests that
//! would grow the stored state, and its shards free what they can. Everything else continues, so
//! that clients can empty their queues.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::health::Check;
use crate::cluster::overload::Resource;
use crate::config::StorageConfig;
use crate::metrics::count;

/// Interval between checks. The default `storage.min_free_disk` covers it at 1 GB/s of writes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Space counts as low until it is 1/20 of the limit (5%) clear of the limit.
const HYSTERESIS_DIVISOR: u64 = 20;

/// Whether disk space is low.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    is_short: AtomicBool,
}

/// Disk usage in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DiskUsage {
    /// Bytes available to this process.
    free: u64,
    /// Total size of the data directory.
    used: u64,
    /// The part of `used` taken by the write-ahead log of the Raft log database.
    wal: u64,
    /// The part taken by the rest of the Raft log.
    log: u64,
    /// The part taken by the applied state of the shards.
    state: u64,
}

impl Disk {
    /// Returns whether space is too low to store client messages.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }
}

/// Returns the reason why disk space is low, or `None` if it is sufficient.
fn shortage(config: &StorageConfig, usage: DiskUsage, was_low: bool) -> Option<String> {
    let margin = |limit: u64| {
        if was_low {
            limit / HYSTERESIS_DIVISOR
        } else {
            0
        }
    };
    let (min_free, max_used) = (config.min_free_disk, config.disk_max);
    if usage.free < min_free.saturating_add(margin(min_free)) {
        let free = usage.free;
        return Some(format!(
            "low disk space: {free} bytes free, storage.min_free_disk is {min_free}"
        ));
    }
    if max_used > 0 && usage.used > max_used.saturating_sub(margin(max_used)) {
        let used = usage.used;
        return Some(format!(
            "disk limit reached: the data directory uses {used} bytes, storage.disk_max is \
             {max_used}"
        ));
    }
    None
}

/// Checks disk usage periodically until the node stops.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut tick = ticks::every(POLL_INTERVAL);
    loop {
        tick.tick().await;
        let data_dir = broker.config.node.data_dir.clone();
        let measured = tokio::task::spawn_blocking(move || measure(&data_dir)).await;
        match measured {
            Ok(Ok(usage)) => broker.update_disk_state(usage),
            // Keep the previous state: if the disk is faulty, the writes will report it.
            Ok(Err(error)) => tracing::warn!(%error, "failed to read disk usage"),
            Err(_) => return,
        }
    }
}

fn measure(data_dir: &Path) -> io::Result<DiskUsage> {
    let disk = rustix::fs::statvfs(data_dir)?;
    let (log, wal) = size_of(&data_dir.join("log")).unwrap_or_default();
    let (state, _) = size_of(&data_dir.join("state")).unwrap_or_default();
    Ok(DiskUsage {
        free: disk.f_bavail.saturating_mul(disk.f_frsize),
        used: size_of(data_dir)?.0,
        wal,
        log: log.saturating_sub(wal),
        state,
    })
}

/// Returns the total size of the files below `directory`, and the part of it that is RocksDB's
/// write-ahead log. Files that are deleted during the scan are skipped.
fn size_of(directory: &Path) -> io::Result<(u64, u64)> {
    let (mut bytes, mut wal) = (0_u64, 0_u64);
    for entry in fs::read_dir(directory)?.filter_map(Result::ok) {
        let Ok(metadata) = entry.metadata() else {
            continue;
        };
        let path = entry.path();
        let (size, wal_size) = if metadata.is_dir() {
            size_of(&path).unwrap_or_default()
        } else if path.extension().is_some_and(|extension| extension == "log") {
            (metadata.len(), metadata.len())
        } else {
            (metadata.len(), 0)
        };
        bytes = bytes.saturating_add(size);
        wal = wal.saturating_add(wal_size);
    }
    Ok((bytes, wal))
}

impl Broker {
    fn update_disk_state(&self, usage: DiskUsage) {
        let was_low = self.disk.is_short();
        let shortage = shortage(&self.config.storage, usage, was_low);
        count::disk(usage.free, self.config.storage.min_free_disk);
        for (kind, bytes) in [
            ("log", usage.log),
            ("wal", usage.wal),
            ("state", usage.state),
        ] {
            count::storage_size(kind, bytes);
        }
        let is_short = shortage.is_some();
        self.disk.is_short.store(is_short, Ordering::Relaxed);
        self.shards
            .set_disk_shortage(is_short.then_some(usage.free));
        count::overload(Resource::Disk.label(), is_short);
        match shortage {
            Some(reason) => {
                if !was_low {
                    tracing::error!(
                        reason,
                        "disk space is low; rejecting requests that grow the stored state"
                    );
                }
                self.health.fail(Check::Disk, &reason);
            }
            None => {
                if was_low {
                    tracing::info!("disk space is sufficient again");
                }
                self.health.pass(Check::Disk);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(min_free_disk: u64, disk_max: u64) -> StorageConfig {
        StorageConfig {
            min_free_disk,
            disk_max,
            ..crate::config::Config::default().storage
        }
    }

    #[test]
    fn space_stays_low_until_five_percent_clear_of_the_limit() {
        let usage = |free, used| DiskUsage {
            free,
            used,
            ..DiskUsage::default()
        };
        let min_free = config(1_000, 0);
        assert!(shortage(&min_free, usage(1_000, 0), false).is_none());
        let reason = shortage(&min_free, usage(999, 0), false).unwrap();
        assert!(reason.contains("min_free_disk is 1000"), "{reason}");
        assert!(shortage(&min_free, usage(1_049, 0), true).is_some());
        assert!(shortage(&min_free, usage(1_050, 0), true).is_none());
        let max_used = config(0, 1_000);
        assert!(shortage(&max_used, usage(0, 1_000), false).is_none());
        assert!(shortage(&max_used, usage(0, 1_001), false).is_some());
        assert!(shortage(&max_used, usage(0, 951), true).is_some());
        assert!(shortage(&max_used, usage(0, 950), true).is_none());
        assert!(shortage(&config(0, 0), usage(0, u64::MAX), true).is_none());
    }

    #[test]
    fn a_directory_is_as_large_as_its_files() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("inner")).unwrap();
        fs::write(directory.path().join("a"), [0; 10]).unwrap();
        fs::write(directory.path().join("inner/1.log"), [0; 5]).unwrap();
        assert_eq!(size_of(directory.path()).unwrap(), (15, 5));
        assert_eq!(measure(directory.path()).unwrap().used, 15);
        assert!(measure(directory.path()).unwrap().free > 0);
    }
}
