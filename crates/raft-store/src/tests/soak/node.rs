//! The storage of a node without its Raft groups, and what is left of it after a crash.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;
use testkit::Random;

use crate::machine::Machine;
use crate::model::ids::{NodeId, ShardId};
use crate::raft::shards::{self, Opened};
use crate::replica::{OnApplied, Replica};
use crate::storage::db::{self, Owner, StorageSizes};
use crate::storage::error::StoreError;
use crate::storage::log_store::LogStore;
use crate::storage::wal;

pub(super) const SHARDS: u16 = 3;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// Small buffers and files, so that a short run exercises what a node does in months.
const BUDGET: StorageSizes = StorageSizes {
    block_cache_bytes: 1 << 20,
    state_cache_bytes: 0,
    write_buffer_bytes: 64 << 10,
    log_tail_bytes: 64 << 10,
    table_file_bytes: 16 << 10,
    log_files_before_merge: 4,
};

fn owner() -> Owner {
    Owner {
        cluster: "soak".to_owned(),
        node: NodeId(1),
        shards: SHARDS,
    }
}

/// A node whose storage is open.
pub(super) struct Node {
    /// `None` for both once it is closed.
    directory: Option<TempDir>,
    opened: Option<Opened>,
}

impl Drop for Node {
    /// Stops the thread, which would otherwise use RocksDB while it is torn down at process exit.
    fn drop(&mut self) {
        self.end();
    }
}

impl Node {
    pub(super) async fn open(directory: TempDir) -> Result<Self, StoreError> {
        let on_applied: OnApplied = Arc::new(|_, _, _| {});
        let (log, state) = db::open(directory.path(), BUDGET, &owner())?;
        let opened = shards::load(
            directory.path(),
            SHARDS,
            Arc::new(log),
            Arc::new(state),
            &on_applied,
        )?;
        let node = Self {
            directory: Some(directory),
            opened: Some(opened),
        };
        for (_, replica) in &node.opened().replicas {
            replica.align_log().await.unwrap();
        }
        Ok(node)
    }

    fn path(&self) -> &Path {
        self.directory.as_ref().unwrap().path()
    }

    fn opened(&self) -> &Opened {
        self.opened.as_ref().unwrap()
    }

    pub(super) fn log(&self, shard: usize) -> LogStore {
        self.opened().replicas[shard].0.clone()
    }

    pub(super) fn replica(&self, shard: usize) -> Arc<Replica> {
        Arc::clone(&self.opened().replicas[shard].1)
    }

    pub(super) fn digest(&self, shard: usize) -> u64 {
        self.replica(shard).with_machine(Machine::digest).unwrap()
    }

    /// How many writes of the log are durable.
    pub(super) fn writes(&self) -> u64 {
        self.opened().writer.fsyncs()
    }

    /// Waits until there are more than `before`.
    pub(super) async fn wait_for_write(&self, before: u64) {
        while self.writes() == before {
            assert_eq!(self.opened().writer.failure(), None);
            tokio::task::yield_now().await;
        }
    }

    /// The names of its table files.
    pub(super) fn table_files(&self) -> Vec<String> {
        let names = ["log", "state"].map(|database| {
            let items = fs::read_dir(self.path().join(database)).unwrap();
            items.map(move |item| {
                format!("{database}/{}", item.unwrap().file_name().to_string_lossy())
            })
        });
        let names = names.into_iter().flatten();
        names.filter(|name| name.ends_with(".sst")).collect()
    }

    /// Deletes files of a shard's log as if entries up to `upto` had to go.
    pub(super) fn drop_files(&self, shard: usize, upto: u64) {
        let shard = ShardId(u16::try_from(shard).unwrap());
        self.opened().log.drop_purged_files(shard, upto).unwrap();
    }

    /// Closes the storage as a clean stop does, except for the last save.
    pub(super) fn close(mut self) -> TempDir {
        self.end();
        self.directory.take().unwrap()
    }

    fn end(&mut self) {
        let Some(opened) = self.opened.take() else {
            return;
        };
        tokio::task::block_in_place(|| {
            tokio::runtime::Handle::current().block_on(opened.writer.stop());
            opened.thread.join();
        });
        opened.log.cancel_background_work();
        opened.state.cancel_background_work();
    }

    /// Returns a copy of the files as killing the process now would leave them.
    pub(super) fn copy(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        self.opened().log.copy_files(&copy.path().join("log"));
        self.opened().state.copy_files(&copy.path().join("state"));
        copy
    }

    /// The files of the write-ahead log.
    pub(super) fn log_files(&self) -> BTreeMap<OsString, Vec<u8>> {
        let files = wal::log_files(&self.path().join("log")).unwrap();
        files
            .into_iter()
            .map(|(_, path)| {
                let name = path.file_name().unwrap().to_owned();
                (name, fs::read(path).unwrap_or_default())
            })
            .collect()
    }
}

/// Reverts a random subset of the sectors written since `before`, as a power failure does with
/// unsynced data.
pub(super) fn tear(copy: &Path, before: &BTreeMap<OsString, Vec<u8>>, random: &mut Random) {
    for (_, path) in wal::log_files(&copy.join("log")).unwrap() {
        let mut bytes = fs::read(&path).unwrap();
        let name = path.file_name().unwrap();
        let old = before.get(name).map(Vec::as_slice).unwrap_or_default();
        let mut length = bytes.len();
        for (sector, at) in bytes
            .chunks_mut(SECTOR_BYTES)
            .zip((0..).step_by(SECTOR_BYTES))
        {
            let was = old.get(at..).unwrap_or_default();
            let was: Vec<u8> = was
                .iter()
                .copied()
                .chain(std::iter::repeat(0))
                .take(sector.len())
                .collect();
            if *sector != *was && random.below(2) == 0 {
                sector.copy_from_slice(&was);
                // The file may not even have become longer.
                if at >= old.len() && random.below(4) == 0 {
                    length = length.min(at);
                }
            }
        }
        bytes.truncate(length);
        fs::write(path, bytes).unwrap();
    }
}

/// Opens a copy of the databases, and leaves what a crash during the open would. RocksDB first
/// creates new tables and a new log file, then lists them in the manifest, then deletes the old
/// ones; Holdfast then records the open.
pub(super) fn crash_while_opening(directory: &TempDir, random: &mut Random) {
    let whole = tempfile::tempdir().unwrap();
    for database in ["log", "state"] {
        let to = whole.path().join(database);
        fs::create_dir(&to).unwrap();
        copy_files(&directory.path().join(database), &to, |_| true);
    }
    let (log, state) = db::open(whole.path(), BUDGET, &owner()).unwrap();
    let opened = tempfile::tempdir().unwrap();
    log.copy_files(&opened.path().join("log"));
    state.copy_files(&opened.path().join("state"));
    drop((log, state));
    for database in ["log", "state"] {
        let (from, to) = (
            opened.path().join(database),
            directory.path().join(database),
        );
        let is_new = |name: &str| name.ends_with(".log") || name.ends_with(".sst");
        copy_files(&from, &to, is_new);
        if random.below(2) == 0 {
            continue;
        }
        copy_files(&from, &to, |name| !name.starts_with("wal_start"));
        for item in fs::read_dir(&to).unwrap() {
            let item = item.unwrap();
            if !from.join(item.file_name()).exists() && random.below(2) == 0 {
                fs::remove_file(item.path()).unwrap();
            }
        }
    }
}

fn copy_files(from: &Path, to: &Path, which: impl Fn(&str) -> bool) {
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        if which(&item.file_name().to_string_lossy()) {
            fs::copy(item.path(), to.join(item.file_name())).unwrap();
        }
    }
}
