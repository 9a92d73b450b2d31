//! All shards of this node, which start and stop together and share one log writer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::model::ids::{NodeId, ReplicaId, ShardId};
use crate::raft::leadership::preferred_leader;
use crate::raft::network::NetworkFactory;
use crate::raft::shard::{Shard, ShardRaft};
use crate::replica::clock::kept::ClockFile;
use crate::replica::state_machine::StateMachine;
use crate::replica::{OnApplied, Replica};
use crate::storage::db::{LogDb, StateDb};
use crate::storage::error::StoreError;
use crate::storage::log_store::LogStore;
use crate::storage::log_writer::{LogWriter, LogWriterThread};
use crate::storage::type_config::PeerAddress;
use crate::transport::connections::Connections;
use crate::transport::dialer::Dialer;
use crate::transport::identify::Introduction;
use crate::transport::local_history::LocalHistory;

mod config;
mod flush_schedule;
mod housekeeping;
mod identify_response;
mod reclaimer;
mod reconfigure;
mod store;

pub use config::StoreConfig;
use config::raft_config;
use housekeeping::Housekeeping;
pub use reclaimer::DiskSpace;
pub use store::Store;

/// How long a Raft group may take to stop. Exceeded only if the disk is stalled.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the whole shutdown. RocksDB waits indefinitely for a flush while the disk is full.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of this node's storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageHealth {
    /// Why writes have stopped, if they have. This is final: the node must be restarted on a
    /// healthy disk.
    pub failure: Option<String>,
    /// How long the write or fsync in progress has been running.
    pub oldest_pending: Duration,
    /// How long the latest write took; zero if there was none recently.
    pub latest_write: Duration,
    /// Number of log fsyncs since startup.
    pub fsyncs: u64,
}

/// All shards of this node.
pub struct Shards {
    config: StoreConfig,
    own: ReplicaId,
    /// Whether the log had a vote at startup.
    had_voted: bool,
    shards: Vec<Shard>,
    writer: LogWriter,
    thread: Mutex<Option<LogWriterThread>>,
    log: Arc<LogDb>,
    state: Arc<StateDb>,
    pub(crate) connections: Arc<Connections>,
    dialer: Dialer,
    history: Arc<LocalHistory>,
    /// Nodes that are excluded from leadership transfers.
    pub(crate) unfit_to_lead: Mutex<BTreeSet<NodeId>>,
    stop: CancellationToken,
    tasks: TaskTracker,
    pub(crate) declines_leadership: AtomicBool,
    /// Whether another node would be a better leader.
    pub(crate) is_reluctant: AtomicBool,
    /// Whether this node has recently been unable to serve.
    pub(crate) has_lapsed: AtomicBool,
    disk_space: Mutex<DiskSpace>,
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

/// The storage and replicas, as loaded before Raft starts.
pub(crate) struct Opened {
    pub(crate) writer: LogWriter,
    pub(crate) thread: LogWriterThread,
    pub(crate) log: Arc<LogDb>,
    pub(crate) state: Arc<StateDb>,
    pub(crate) replicas: Vec<(LogStore, Arc<Replica>)>,
}

impl Shards {
    /// Opens the databases, loads the state, and starts a Raft group per shard. Entries that are
    /// not in the state tables are replayed once a leader reports the commit index. On first start,
    /// the groups are formed from `config.peers`.
    ///
    /// # Errors
    /// See [`StoreError`]; no shard is running then.
    pub async fn start(
        config: StoreConfig,
        on_applied: OnApplied,
    ) -> Result<Arc<Self>, StoreError> {
        Self::start_in(Store::open(config).await?, on_applied).await
    }

    /// Starts the shards on databases that are already open; see [`Self::start`].
    ///
    /// # Errors
    /// See [`StoreError`]; no shard is running then.
    pub async fn start_in(store: Store, on_applied: OnApplied) -> Result<Arc<Self>, StoreError> {
        let config = store.config.clone();
        let raft_config = Arc::new(raft_config(&config)?);
        let Introduction {
            replica: own,
            has_voted: had_voted,
            ..
        } = store.introduction()?;
        let (dialer, history) = (store.dialer.clone(), Arc::clone(&store.history));
        let opened = tokio::task::spawn_blocking(move || {
            store.log.set_provenance(&store.history.provenance())?;
            let StoreConfig {
                data_dir, shards, ..
            } = store.config;
            load(&data_dir, shards, store.log, store.state, &on_applied)
        });
        let opened = opened.await??;
        history.follow(opened.replicas.iter().map(|(_, replica)| replica));
        let connections = Arc::new(Connections::new(dialer.clone()));

        let mut shards = Vec::new();
        for (id, (log, replica)) in (0..).map(ShardId).zip(opened.replicas) {
            replica
                .align_log()
                .await
                .map_err(|error| StoreError::Raft {
                    shard: id,
                    reason: error.to_string(),
                })?;
            let pin = Arc::default();
            let network = NetworkFactory {
                lease: Duration::from_millis(raft_config.election_timeout_max),
                pin: Arc::clone(&pin),
                shard: id,
                connections: Arc::clone(&connections),
                replica: Arc::downgrade(&replica),
                history: Arc::downgrade(&history),
            };
            let machine = StateMachine(Arc::clone(&replica));
            let raft = ShardRaft::new(own.0, Arc::clone(&raft_config), network, log, machine).await;
            let raft = raft.map_err(|error| StoreError::Raft {
                shard: id,
                reason: error.to_string(),
            })?;
            shards.push(Shard::new(id, own, raft, replica, pin));
        }
        let this = Arc::new(Self {
            config,
            own,
            had_voted,
            shards,
            writer: opened.writer,
            thread: Mutex::new(Some(opened.thread)),
            log: opened.log,
            state: opened.state,
            connections,
            dialer,
            history,
            unfit_to_lead: Mutex::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            declines_leadership: AtomicBool::new(false),
            is_reluctant: AtomicBool::new(false),
            has_lapsed: AtomicBool::new(false),
            disk_space: Mutex::default(),
        });
        this.spawn_tasks();
        Ok(this)
    }

    fn spawn_tasks(self: &Arc<Self>) {
        for index in 0..self.shards.len() {
            let this = Arc::clone(self);
            self.tasks.spawn(async move {
                let Some(shard) = this.shards.get(index) else {
                    return;
                };
                let stop = this.stop.clone();
                tokio::join!(
                    shard.follow_leader(stop),
                    shard.manage_election_timer(&this.stop),
                    shard.check_quorum(&this.dialer, &this.stop),
                    this.form(shard),
                    reconfigure::run(&this, shard)
                );
            });
            let this = Arc::clone(self);
            self.tasks.spawn(async move {
                if let Some(shard) = this.shards.get(index) {
                    shard.commit_groups(this.stop.clone()).await;
                }
            });
        }
        let this = Arc::clone(self);
        self.tasks
            .spawn(async move { Housekeeping::new(this).run().await });
        self.tasks.close();
    }

    /// Returns the shard with this id.
    #[must_use]
    pub fn shard(&self, id: ShardId) -> Option<&Shard> {
        self.shards.get(usize::from(id.0))
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn count(&self) -> u16 {
        self.config.shards
    }

    /// Iterates over all shards in order.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter()
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Returns the dialer, which opens connections to the peers.
    #[must_use]
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Returns the history in the data directory.
    #[must_use]
    pub fn history(&self) -> &Arc<LocalHistory> {
        &self.history
    }

    /// Returns the memory limit for the entries of all shards that wait to be written to the log.
    pub(crate) fn pending_log_bytes_max(&self) -> u32 {
        self.log.pending_bytes_max()
    }

    /// Returns the replica ID of this node's log.
    #[must_use]
    pub fn own(&self) -> ReplicaId {
        self.own
    }

    /// Returns the interval between a leader's heartbeats.
    pub(crate) fn heartbeat(&self) -> Duration {
        self.config.heartbeat
    }

    /// Returns the name of the cluster that this node belongs to.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.config.cluster_name
    }

    /// Returns the state tables of all shards.
    pub(crate) fn state_db(&self) -> &StateDb {
        &self.state
    }

    /// Returns whether [`Self::shutdown`] was called; peer calls then fail immediately.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Returns whether the storage is working, and the duration of the fsync in progress.
    #[must_use]
    pub fn storage_health(&self) -> StorageHealth {
        let failure = (self.writer.failure()).or_else(|| self.state.damage.corruption());
        let failure = failure.map(str::to_owned);
        let failure = failure.or_else(|| {
            self.iter()
                .find_map(|shard| shard.replica().failure().map(str::to_owned))
        });
        let failure = failure.or_else(|| {
            if self.stop.is_cancelled() {
                None
            } else {
                self.iter().find_map(Shard::failure)
            }
        });
        StorageHealth {
            failure,
            oldest_pending: self.writer.oldest_pending(),
            latest_write: self.writer.latest_write(),
            fsyncs: self.writer.fsyncs(),
        }
    }

    /// Stops the Raft groups and the log writer, and makes the state durable. Acknowledged entries
    /// are already durable; this only shortens the next startup.
    ///
    /// # Errors
    /// [`StoreError::Write`] if the state could not be made durable.
    pub async fn shutdown(&self) -> Result<(), StoreError> {
        let flushed = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.stop_and_flush()).await;
        flushed.unwrap_or_else(|_elapsed| {
            Err(StoreError::Write {
                path: self.state.path().to_owned(),
                reason: "the final flush timed out, and the next start replays the log".to_owned(),
            })
        })
    }

    async fn stop_and_flush(&self) -> Result<(), StoreError> {
        self.stop.cancel();
        let stopping = self
            .iter()
            .map(|shard| tokio::time::timeout(STOP_TIMEOUT, shard.raft().shutdown()));
        for (shard, stopped) in self.iter().zip(join_all(stopping).await) {
            if stopped.is_err() {
                tracing::warn!(shard = shard.id().0, "timed out stopping the Raft group");
            }
        }
        self.tasks.wait().await;
        for shard in self.iter() {
            shard.replica().finish_background_work().await;
        }
        self.adopt_committed_history().await;
        // A replica is saved only once its last applied entry is durable in the local log.
        self.writer.stop().await;
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            drop(tokio::task::spawn_blocking(|| thread.join()).await);
        }
        let replicas: Vec<_> = self
            .iter()
            .map(|shard| Arc::clone(shard.replica()))
            .collect();
        let state = Arc::clone(&self.state);
        let flush = move || {
            replicas.iter().for_each(|replica| replica.save());
            state.flush()
        };
        let flushed = tokio::task::spawn_blocking(flush).await;
        // Writes have ended, so there is no need to wait for compactions.
        self.log.cancel_background_work();
        self.state.cancel_background_work();
        let write_error = |reason| StoreError::Write {
            path: self.state.path().to_owned(),
            reason,
        };
        flushed
            .map_err(|error| write_error(error.to_string()))?
            .map_err(|error| write_error(error.into_string()))
    }

    /// Initializes the membership of a shard on first start, unless another node has done so.
    ///
    /// All nodes would set the same members, so any of them may do it. They try one after another, starting
    /// with the preferred leader, so that they do not compete for votes and each leads its own
    /// shards from the start.
    async fn form(&self, shard: &Shard) {
        if !self.own.is_first() {
            // The cluster already exists, and will add this log.
            return;
        }
        let members: BTreeMap<u64, PeerAddress> = self
            .config
            .peers
            .iter()
            .map(|(node, address)| (u64::from(node.0), PeerAddress(address.clone())))
            .collect();
        let nodes = members.keys().copied().collect();
        let first = preferred_leader(shard.id(), &nodes);
        let ranked = members
            .keys()
            .cycle()
            .skip_while(|node| Some(**node) != first);
        let rank = ranked
            .take(members.len())
            .position(|node| *node == u64::from(self.config.node.0));
        let rank = rank.and_then(|rank| u32::try_from(rank).ok()).unwrap_or(0);
        tokio::select! {
            () = self.stop.cancelled() => return,
            () = tokio::time::sleep(self.config.election_timeout.1 * rank) => {}
        }
        if matches!(shard.raft().is_initialized().await, Ok(false)) {
            tracing::info!(
                shard = shard.id().0,
                members = members.len(),
                "initializing the shard"
            );
            if let Err(error) = shard.raft().initialize(members).await {
                // Another node was faster.
                tracing::debug!(
                    shard = shard.id().0,
                    %error,
                    "shard was not initialized by this node"
                );
            }
        }
    }
}

/// Loads the state of all shards from open databases. Blocks.
pub(crate) fn load(
    data_dir: &Path,
    shards: u16,
    log: Arc<LogDb>,
    state: Arc<StateDb>,
    on_applied: &OnApplied,
) -> Result<Opened, StoreError> {
    let (writer, thread) = LogWriter::start(Arc::clone(&log))?;
    let clocks = ClockFile::new(data_dir).read();
    let mut replicas = Vec::new();
    for id in (0..shards).map(ShardId) {
        let applied = state.applied(id)?.map(|saved| saved.applied);
        let store = LogStore::open(id, Arc::clone(&log), writer.clone(), applied)?;
        let (state, on_applied) = (Arc::clone(&state), Arc::clone(on_applied));
        let replica = Replica::load(id, state, store.clone(), on_applied)?;
        if let Some(kept) = clocks.get(&id) {
            replica.resume_clock(*kept);
        }
        replicas.push((store, Arc::new(replica)));
    }
    state.damage.dismiss();
    Ok(Opened {
        writer,
        thread,
        log,
        state,
        replicas,
    })
}
