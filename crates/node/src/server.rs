//! One node from configuration to clean stop: what is started, in which order, and stopped in
//! reverse.

mod members;
mod readiness;
mod store;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_store::{
    Forwarder, IdentifyService, NodeId, OnApplied, PeerSecurity, ProposalService, RaftService,
    ShardId, Shards, Store,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;
use tonic::service::interceptor::InterceptedService;

use self::members::{first_members, members_of, warn_of_advertise};
pub(crate) use self::store::configured_store;
use self::store::open_store;
use crate::access::AccessPolicy;
use crate::access::key_file;
use crate::access::login_cache::Logins;
use crate::admin::gauges;
use crate::admin::query::QueryService;
use crate::admin::sys_topics;
use crate::base::clock;
use crate::base::data_dir::DataDir;
use crate::base::ticks;
use crate::bridge;
use crate::cluster::broker::Broker;
use crate::cluster::disk::{self, Disk};
use crate::cluster::dispatch::Dispatch;
use crate::cluster::drain::Drain;
use crate::cluster::epochs::{Epochs, note_epochs};
use crate::cluster::health::{Check, Health};
use crate::cluster::heartbeat;
use crate::cluster::histories::{self, Histories};
use crate::cluster::incarnations;
use crate::cluster::join::Entrance;
use crate::cluster::last_heard::LastHeard;
use crate::cluster::leader_duties;
use crate::cluster::lease::Lease;
use crate::cluster::members as membership;
use crate::cluster::outbox;
use crate::cluster::overload::Overload;
use crate::cluster::partitions::{self, Partitions};
use crate::cluster::peer_probe;
use crate::cluster::peer_reports::PeerReports;
use crate::cluster::peers::PeerService;
use crate::cluster::reachability::Reachability;
use crate::cluster::settings;
use crate::cluster::slow_subscribers;
use crate::cluster::upgrade::Upgrade;
use crate::cluster::visibility::Visibility;
use crate::cluster::wills;
use crate::config::Config;
use crate::config::logging;
use crate::delivery::pressure::Pressure;
use crate::error::StartError;
use crate::identity_of;
use crate::listener::{Listener, listen};
use crate::metrics::history;
use crate::trace;
use crate::transport::{TlsStore, trust};

/// A collector of spans that takes longer gets no more of that batch.
const SPANS_TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// How often readiness is looked at.
const HEALTH_PERIOD: Duration = Duration::from_millis(100);

/// A node that has its ports and its data, and takes no part in its cluster yet.
pub(crate) struct Prepared {
    config: Config,
    health: Arc<Health>,
    tls: Arc<TlsStore>,
    access: AccessPolicy,
    security: PeerSecurity,
    cluster_socket: Option<Arc<TcpListener>>,
    /// None while clients are to go elsewhere.
    listeners: Vec<Listener>,
    members: BTreeMap<NodeId, String>,
    store: Store,
}

impl Prepared {
    /// Binds all ports and opens the data folder.
    ///
    /// # Errors
    /// [`StartError`]: a port or the data folder cannot be had.
    pub(crate) async fn new(
        (config, tls): (Config, Arc<TlsStore>),
        health: Arc<Health>,
    ) -> Result<Self, StartError> {
        // Before the node waits for its peers, so that an invalid file fails the start.
        let access = AccessPolicy::load(&config.auth, &config.acl)?;
        let security = peer_security(&config, &tls)?;
        let cluster_socket = bind_cluster(&config).await?.map(Arc::new);
        let listeners = bind_listeners(&config).await?;
        let members = members_of(&config);
        warn_of_advertise(&config);
        Ok(Self {
            store: open_store(&config, &members, &security).await?,
            config,
            health,
            tls,
            access,
            security,
            cluster_socket,
            listeners,
            members,
        })
    }

    /// The configuration, and how the node authenticates its peers.
    pub(crate) fn peer_security(&self) -> (&Config, &PeerSecurity) {
        (&self.config, &self.security)
    }

    /// Gives the node a new data folder, for another number of shards; its ports stay open.
    ///
    /// # Errors
    /// [`StartError`]: the data folder cannot be written.
    pub(crate) async fn with_shards(
        self,
        shards: u16,
        data_dir: &DataDir,
    ) -> Result<Self, StartError> {
        let Self {
            mut config, store, ..
        } = self;
        config.cluster.shards = shards;
        tokio::task::block_in_place(|| {
            drop(store);
            data_dir.begin_again(&identity_of(&config))
        })?;
        Ok(Self {
            store: open_store(&config, &self.members, &self.security).await?,
            config,
            ..self
        })
    }

    /// Returns when the node may take part in its cluster. Cancel-safe.
    ///
    /// # Errors
    /// [`StartError`]: the log cannot be read or written, or a port is taken by now.
    pub(crate) async fn pass_entrance(&mut self) -> Result<(), StartError> {
        let Some(socket) = &self.cluster_socket else {
            let founded = || {
                if self.store.has_voted()? {
                    Ok(())
                } else {
                    self.store.admit()
                }
            };
            return tokio::task::block_in_place(founded).map_err(StartError::storage);
        };
        let entrance = Entrance {
            store: &self.store,
            socket,
            health: &self.health,
            adopts_shards: self.config.cluster.adopts_shards,
            close_listeners: &mut || self.listeners.clear(),
        };
        entrance.pass().await?;
        if self.listeners.is_empty() {
            self.listeners = bind_listeners(&self.config).await?;
        }
        Ok(())
    }
}

/// A node that serves: what must be stopped when it ends.
#[derive(Debug)]
pub(crate) struct Server {
    broker: Arc<Broker>,
    tasks: JoinSet<()>,
}

impl Server {
    /// Starts a node that may take part; it begins to serve when the cluster lets it.
    ///
    /// # Errors
    /// [`StartError`]: the data folder cannot be read, or an address in the configuration is none.
    pub(crate) async fn start(prepared: Prepared) -> Result<Self, StartError> {
        let Prepared {
            config,
            health,
            tls,
            access,
            cluster_socket,
            listeners,
            members,
            store,
            ..
        } = prepared;
        let node = NodeId(config.node.id);
        let dispatch = Arc::new(Dispatch::new(node, &config, access));
        let on_applied: OnApplied = {
            let dispatch = Arc::clone(&dispatch);
            Arc::new(move |shard, index, applied| dispatch.on_applied(shard, index, applied))
        };
        let own = store.introduction().map_err(StartError::storage)?;
        let is_founder = !own.has_voted && own.replica.is_first();
        let shards = Shards::start_in(store, on_applied).await;
        let shards = shards.map_err(StartError::storage)?;
        dispatch.set_shards(&shards);
        dispatch.set_members(first_members(&shards, members).await);
        let connections = TaskTracker::new();
        let drain = Drain::new(config.shutdown.clone(), connections.clone());
        let broker = broker(
            (config, drain, tls),
            node,
            shards,
            dispatch,
            (health, Upgrade::new(is_founder)),
        )?;
        let mut server = Self {
            broker,
            tasks: JoinSet::new(),
        };
        server.broker.epochs.note(&server.broker.shards);
        server.spawn_cluster(cluster_socket);
        server.spawn_outboxes();
        for listener in listeners {
            let broker = Arc::clone(&server.broker);
            server
                .tasks
                .spawn(listen(broker, listener, connections.clone()));
        }
        server.broker.health.pass(Check::Listeners);
        Ok(server)
    }

    fn spawn_cluster(&mut self, socket: Option<Arc<TcpListener>>) {
        let broker = &self.broker;
        if let Some(socket) = socket {
            let (dialer, history) = (broker.shards.dialer(), broker.shards.history());
            let own = Arc::clone(broker);
            if let Some(source) = clock::source_that_pauses() {
                tracing::info!(
                    source,
                    "the clock of this virtual machine stands still while its host has paused it: drain the node before a pause"
                );
            }
            let server = raft_store::server_builder()
                .add_service(IdentifyService::server(dialer, history, move |caller| {
                    own.introduction(caller)
                }))
                .add_service(RaftService::new(Arc::clone(&broker.shards)))
                .add_service(ProposalService::server(Arc::clone(&broker.shards)))
                .add_service(InterceptedService::new(
                    PeerService::server(Arc::clone(broker)),
                    dialer.clone(),
                ))
                .add_service(InterceptedService::new(
                    QueryService::server(Arc::clone(broker)),
                    dialer.clone(),
                ))
                .serve_with_incoming(raft_store::incoming(socket, dialer.security().clone()));
            self.tasks.spawn(async move {
                if let Err(error) = server.await {
                    tracing::error!(%error, "the cluster port stopped");
                }
            });
            self.tasks
                .spawn(peer_probe::look_for_twin(Arc::clone(broker)));
        }
        self.tasks.spawn(membership::follow(Arc::clone(broker)));
        self.tasks.spawn(membership::run(Arc::clone(broker)));
        self.tasks.spawn(heartbeat::keep_lease(Arc::clone(broker)));
        self.tasks.spawn(partitions::run(Arc::clone(broker)));
        self.tasks.spawn(histories::run(Arc::clone(broker)));
        self.tasks.spawn(incarnations::run(Arc::clone(broker)));
        self.tasks.spawn(leader_duties::run(Arc::clone(broker)));
        self.tasks.spawn(note_epochs(Arc::clone(broker)));
        self.tasks
            .spawn(readiness::watch_health(Arc::clone(broker)));
        self.tasks
            .spawn(slow_subscribers::relieve(Arc::clone(broker)));
        self.tasks.spawn(gauges::keep(Arc::clone(broker)));
        self.tasks.spawn(disk::watch(Arc::clone(broker)));
        self.tasks.spawn(sys_topics::run(Arc::clone(broker)));
        self.tasks.spawn(history::keep());
        self.tasks
            .spawn(settings::create_first_user(Arc::clone(broker)));
        if !broker.config.otlp.endpoint.is_empty() {
            let (otlp, node) = (broker.config.otlp.clone(), broker.config.node.name.clone());
            let trusted = ("SSL_CERT_FILE", None);
            match trust::http_agent(&otlp.endpoint, trusted, SPANS_TAKEN_WITHIN) {
                Ok(agent) => drop(self.tasks.spawn(trace::export(agent, otlp, node))),
                Err(error) => tracing::error!(%error, "no spans are exported"),
            }
        }
        for bridge in &broker.config.bridges {
            let bridge = Arc::new(bridge.clone());
            self.tasks.spawn(bridge::run(Arc::clone(broker), bridge));
        }
        self.tasks.spawn(Arc::clone(&broker.tls).watch());
    }

    fn spawn_outboxes(&mut self) {
        let broker = &self.broker;
        let shards = || (0..broker.shards.count()).map(ShardId);
        for source in shards() {
            for target in shards().filter(|target| *target != source) {
                self.tasks
                    .spawn(outbox::drain(Arc::clone(broker), source, target));
            }
        }
        for shard in shards() {
            self.tasks
                .spawn(outbox::place_unplaced(Arc::clone(broker), shard));
            self.tasks
                .spawn(wills::publish_due(Arc::clone(broker), shard));
        }
        self.tasks.spawn(outbox::report_taken(Arc::clone(broker)));
        self.tasks.spawn(outbox::watch_bound(Arc::clone(broker)));
    }

    /// The parts of the node, for whoever answers about it.
    pub(crate) fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// What ends the node although nobody asked it to stop.
    pub(crate) async fn failed(&self) -> StartError {
        let mut tick = ticks::every(HEALTH_PERIOD);
        loop {
            tick.tick().await;
            if let Some(reason) = self.broker.must_end.get() {
                return StartError::Usage(reason.clone());
            }
            if let Some(failure) = self.broker.shards.storage_health().failure {
                return StartError::failed("the storage failed", failure);
            }
        }
    }

    /// Stops: no new clients, leaderships handed over, the open connections closed with a reason,
    /// the state flushed. `hurry`: whoever is left is closed at once.
    ///
    /// # Errors
    /// [`StartError`]: the state could not be made durable.
    pub(crate) async fn stop(mut self, hurry: impl Future<Output = ()>) -> Result<(), StartError> {
        let limit = self.broker.config.shutdown.drain_timeout;
        tokio::select! {
            () = self.broker.drain(limit) => {}
            () = hurry => {
                tracing::warn!("asked to stop again: the remaining clients are closed at once");
                self.broker.close_clients().await;
            }
        }
        let serving = self.broker.serving();
        self.tasks.shutdown().await;
        if let Some(local) = serving.filter(|_| !self.broker.peers().is_empty()) {
            incarnations::retire(&self.broker, &local).await;
        }
        logging::stopping();
        self.broker
            .shards
            .shutdown()
            .await
            .map_err(StartError::storage)
    }
}

fn broker(
    (config, drain, tls): (Config, Drain, Arc<TlsStore>),
    node: NodeId,
    shards: Arc<Shards>,
    dispatch: Arc<Dispatch>,
    (health, upgrade): (Arc<Health>, Upgrade),
) -> Result<Arc<Broker>, StartError> {
    let forwarder = Forwarder::new(Arc::clone(&shards));
    let visibility = Visibility::new(shards.dialer());
    let cluster = &config.cluster;
    let reachability = Reachability::new(node, shards.dialer().clone(), cluster.link_timeout());
    let gap_max = cluster.lease;
    let buffers_max = usize::try_from(config.limits.buffers_max_bytes).unwrap_or(usize::MAX);
    let lease = Lease::new(cluster.lease, cluster.quorum_lost_after);
    lease.count_with(&dispatch.members(), node);
    {
        let shards = Arc::clone(&shards);
        health.watch_fsyncs(move || shards.storage_health().oldest_pending);
    }
    let overload = Overload::new(&config.limits);
    let limits = watch::Sender::new(Arc::new(config.limits.clone()));
    Ok(Arc::new(Broker {
        config,
        started: clock::now(),
        node,
        shards,
        forwarder: Arc::new(forwarder),
        dispatch,
        lease,
        health,
        heard: LastHeard::new(gap_max),
        answered: LastHeard::new(gap_max),
        reports: PeerReports::default(),
        reachability,
        partitions: Partitions::default(),
        histories: Histories::default(),
        visibility: Arc::new(visibility),
        pressure: Pressure::new(buffers_max),
        limits,
        overload,
        outbox_full: watch::Sender::new(false),
        logins: Logins::new(),
        tls,
        drain,
        epochs: Epochs::default(),
        disk: Disk::default(),
        upgrade,
        must_end: OnceLock::new(),
    }))
}

/// Peer authentication, as `[cluster]` asks for it.
///
/// # Errors
/// The secret cannot be read, or is too short.
pub(crate) fn peer_security(config: &Config, tls: &TlsStore) -> Result<PeerSecurity, StartError> {
    let secret_file = config.cluster.secret_file.as_ref();
    if let Some(tls) = tls.cluster() {
        if secret_file.is_some() {
            tracing::warn!("cluster.secret_file is not looked at: cluster.tls is set");
        }
        return Ok(PeerSecurity::Tls(tls));
    }
    let Some(path) = secret_file else {
        return Ok(PeerSecurity::Open);
    };
    let secret = key_file::peer_secret(path);
    let secret =
        secret.map_err(|problem| StartError::file("cluster.secret_file", path, problem))?;
    Ok(PeerSecurity::Secret(secret))
}

async fn bind_listeners(config: &Config) -> Result<Vec<Listener>, StartError> {
    let mut listeners = Vec::new();
    for (place, listener) in config.listeners.iter().enumerate() {
        let key = format!("listener.{place}.bind");
        listeners.push(Listener::bind(key, listener.clone()).await?);
    }
    Ok(listeners)
}

/// A single node has no cluster port: nobody is to talk to it there.
async fn bind_cluster(config: &Config) -> Result<Option<TcpListener>, StartError> {
    if config.cluster.is_single_node() {
        return Ok(None);
    }
    let address = config.cluster.listen;
    let socket = TcpListener::bind(address)
        .await
        .map_err(|error| StartError::bind("cluster.listen", address, error))?;
    tracing::info!(listener = "cluster", %address, "listening");
    Ok(Some(socket))
}
