//! The startup check in which a node queries its peers to learn whether it may join the cluster.
//!
//! `raft_store::transport::identify` explains why, and how the responses are evaluated. Until the
//! check passes, the node exchanges no Raft messages, starts no incarnation and serves no clients.
//! It keeps running, reports the reason in its log and on the admin port, responds to `Identify`
//! requests, and retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use raft_store::storage::history::Activity;
use raft_store::transport::identify::{
    Identification, IdentifyError, JoinAction, history_to_adopt, next_step, objection,
};
use raft_store::transport::local_history::Relation;
use raft_store::{
    IdentifyClient, IdentifyService, Introduction, NodeId, SERVING_VERSION_MIN, Store,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::base::timestamp::rfc_3339;
use crate::cluster::Reminder;
use crate::cluster::health::{Check, Health};
use crate::cluster::migration;
use crate::error::StartError;
use crate::membership::histories::judge;
use crate::membership::histories::verdict::{Observations, Phase};
use crate::metrics::count::{self, Idle};

/// Interval between rounds of queries. A new cluster forms within two rounds.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between rounds of queries once the wait exceeds [`STARTUP_GRACE`].
const SLOW_QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new node waits without logging or refusing clients. It covers nodes that are started
/// together.
const STARTUP_GRACE: Duration = Duration::from_secs(3);
/// How long a node that has voted before waits for responses from a majority. It then continues:
/// nothing can be committed without a majority, and meanwhile it can report its state.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// The HTTP/2 window, which limits unsolicited data: a leader may keep resending entries.
const WINDOW_BYTES: u32 = 64 << 10;
/// How long peer connections may take to close. Peers then reconnect to the full service on the
/// same port.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The startup check of a node that has not joined its cluster yet.
pub(crate) struct JoinCheck<'a> {
    pub(crate) store: &'a Store,
    /// The socket that listens on the cluster port.
    pub(crate) socket: &'a Arc<TcpListener>,
    pub(crate) health: &'a Health,
    /// Whether this node's shard count is only a default, which the cluster's count overrides.
    pub(crate) adopts_shards: bool,
    /// Closes the listeners. Called when the node has to wait, so that clients use other nodes.
    pub(crate) close_listeners: &'a mut (dyn FnMut() + Send),
}

impl JoinCheck<'_> {
    /// Waits until the node may join its cluster. Cancel-safe.
    ///
    /// # Errors
    /// [`StartError`]: the log cannot be read or written.
    pub(crate) async fn pass(mut self) -> Result<(), StartError> {
        let own = self.store.introduction().map_err(StartError::storage)?;
        let has_voted = own.has_voted;
        let own = watch::Sender::new(own);
        let stop = CancellationToken::new();
        let server = self.serve_identify(own.subscribe(), stop.clone());
        // Stop the server even if this future is dropped.
        let stop = stop.drop_guard();
        if has_voted {
            self.wait_until_no_objection(&own).await?;
        } else {
            self.wait_until_admitted(&own).await?;
        }
        drop(stop);
        if timeout(CLOSE_TIMEOUT, server).await.is_err() {
            tracing::debug!("timed out waiting for peer connections to close");
        }
        self.health.pass(Check::Membership);
        count::idle(None);
        Ok(())
    }

    /// Serves only the `Identify` RPC on the cluster port.
    fn serve_identify(
        &self,
        own: watch::Receiver<Introduction>,
        stop: CancellationToken,
    ) -> JoinHandle<()> {
        let (dialer, history) = (self.store.dialer(), self.store.history());
        let incoming = raft_store::incoming(Arc::clone(self.socket), dialer.security().clone());
        let server = raft_store::server_builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .add_service(IdentifyService::server(dialer, history, move |_| {
                own.borrow().clone()
            }))
            .serve_with_incoming_shutdown(incoming, stop.cancelled_owned());
        tokio::spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "cluster port server failed");
            }
        })
    }

    /// Waits until no peer objects to this node's log. Used if the node has voted before.
    async fn wait_until_no_objection(
        &mut self,
        own: &watch::Sender<Introduction>,
    ) -> Result<(), StartError> {
        let instead_of = self.store.instead_of().map_err(StartError::storage)?;
        let mut waiting = Waiting::new(Duration::ZERO);
        let mut lacks = None;
        let mut observations = Observations::default();
        // A copy of this node may be running at this node's address.
        let address = self
            .store
            .dialer()
            .address_of(own.borrow().node)
            .unwrap_or_default();
        let twin = IdentifyClient::new(self.store.dialer(), &address);
        loop {
            let introduction = own.borrow().clone();
            let (mut responses, who) =
                tokio::join!(self.store.identify_peers(), twin.ask(self.store.history()));
            let address = address.clone();
            responses.insert(introduction.node, Identification { address, who });
            // This node counts toward the majority even if it cannot reach its own address.
            let has_responded = |(node, response): &(&NodeId, &Identification)| {
                **node == introduction.node
                    || !matches!(response.who, Err(IdentifyError::Unreachable(_)))
            };
            let has_majority = responses.iter().filter(has_responded).count() * 2 > responses.len();
            if let Some(reason) = self.unsupported_peers(&responses) {
                self.wait(&mut waiting, own, Idle::Excluded, reason).await;
                continue;
            }
            let responses = self.observe(&introduction, responses, &mut observations);
            let who = responses
                .iter()
                .filter_map(|response| response.who.as_ref().ok());
            let who = who.filter(|who| observations.foreign(who.node).is_none());
            for who in who.filter(|who| who.yours == Some(introduction.replica)) {
                let found = tokio::task::block_in_place(|| self.store.lacks(&who.confirmed));
                // Keep the finding even if the peer that reported it goes down.
                lacks = lacks.or(found.map_err(StartError::storage)?);
            }
            let exclusion = judge(
                &observations,
                &introduction,
                self.store.history(),
                Phase::Starting,
            )
            .exclusion;
            let activity = exclusion
                .as_ref()
                .map_or(Activity::Starting, |excluded| excluded.activity);
            own.send_modify(|own| own.history.activity = activity);
            let reason = exclusion.map(|excluded| excluded.reason);
            if let Some(reason) =
                reason.or_else(|| objection(&introduction, instead_of, &responses, lacks, date))
            {
                self.wait(&mut waiting, own, Idle::Excluded, reason).await;
                continue;
            }
            if has_majority || waiting.started.elapsed() >= MAJORITY_TIMEOUT {
                return Ok(());
            }
            sleep(QUERY_INTERVAL).await;
        }
    }

    /// Returns why this node must wait for peers of an unsupported release. A cluster that has already
    /// migrated continues without them.
    fn unsupported_peers(&self, responses: &BTreeMap<NodeId, Identification>) -> Option<String> {
        let unsupported = responses
            .iter()
            .filter(|(_, it)| it.who == Err(IdentifyError::Unsupported));
        let unsupported = Vec::from_iter(unsupported.map(|(peer, _)| *peer));
        if unsupported.is_empty() || self.store.history().cluster_version() >= SERVING_VERSION_MIN {
            return None;
        }
        Some(migration::upgrade_advice(&unsupported))
    }

    /// Records the history of each peer. Returns the responses except those from other clusters,
    /// whose members and logs are irrelevant here.
    fn observe(
        &self,
        own: &Introduction,
        mut responses: BTreeMap<NodeId, Identification>,
        observations: &mut Observations,
    ) -> Vec<Identification> {
        responses.retain(|peer, response| {
            let Ok(who) = &response.who else {
                observations.record_silent(*peer);
                return true;
            };
            let relation = self.store.history().relation(&own.history.voters, who);
            if who.node == *peer && *peer != own.node {
                observations.record(*peer, relation, &who.history, &who.members);
            }
            relation != Relation::OtherCluster || who.node == own.node
        });
        responses.into_values().collect()
    }

    /// Waits until this node is admitted to the cluster. Used if its log is empty.
    async fn wait_until_admitted(
        &mut self,
        own: &watch::Sender<Introduction>,
    ) -> Result<(), StartError> {
        // A cluster that is starting may not have loaded its newly added members yet.
        let mut waiting = Waiting::new(STARTUP_GRACE);
        loop {
            let introduction = own.borrow().clone();
            let responses = self.store.identify_peers().await;
            if let Some(reason) = self.unsupported_peers(&responses) {
                self.wait(&mut waiting, own, Idle::Excluded, reason).await;
                continue;
            }
            let (idle, reason) = match next_step(&introduction, &responses) {
                JoinAction::Participate => {
                    let history = history_to_adopt(&introduction, &responses);
                    let adopted = tokio::task::block_in_place(|| self.store.adopt(history));
                    return adopted.map_err(StartError::storage);
                }
                JoinAction::Admit => {
                    tokio::task::block_in_place(|| self.store.admit())
                        .map_err(StartError::storage)?;
                    own.send_replace(self.store.introduction().map_err(StartError::storage)?);
                    continue;
                }
                JoinAction::ReplaceLog(instead_of) => {
                    let store = self.store;
                    tokio::task::block_in_place(|| store.begin_again(instead_of))
                        .map_err(StartError::storage)?;
                    own.send_replace(store.introduction().map_err(StartError::storage)?);
                    continue;
                }
                JoinAction::OtherShards(shards) if self.adopts_shards => {
                    return Err(StartError::OtherShards(shards));
                }
                JoinAction::OtherShards(shards) => {
                    let reason = format!(
                        "shard count mismatch: the cluster has cluster.shards = {shards}, but this \
                         node has {}; set the same value or remove the key",
                        introduction.shards
                    );
                    (Idle::Excluded, reason)
                }
                JoinAction::Wait(reason) => (Idle::Waits, reason),
                JoinAction::RemainIdle(reason) => (Idle::Excluded, reason),
            };
            self.wait(&mut waiting, own, idle, reason).await;
        }
    }

    /// Reports why the node cannot join, and sleeps until the next attempt.
    async fn wait(
        &mut self,
        waiting: &mut Waiting,
        own: &watch::Sender<Introduction>,
        idle: Idle,
        reason: String,
    ) {
        self.health.fail(Check::Membership, &reason);
        let is_prolonged = waiting.started.elapsed() >= STARTUP_GRACE;
        if waiting.started.elapsed() >= waiting.report_after {
            // There is no log to replay, so the startup probe need not wait.
            self.health.started();
            (self.close_listeners)();
            if waiting.reported != Some(idle) {
                (waiting.reported, waiting.reminder) = (Some(idle), Reminder::default());
            }
            if waiting.reminder.is_due() {
                report(idle, &reason);
            }
            own.send_modify(|own| own.idle = reason);
        }
        sleep(if is_prolonged {
            SLOW_QUERY_INTERVAL
        } else {
            QUERY_INTERVAL
        })
        .await;
    }
}

/// How long a node has waited to join, and what it has reported.
struct Waiting {
    started: Instant,
    /// After this time the reason is reported and the listeners are closed.
    report_after: Duration,
    reported: Option<Idle>,
    reminder: Reminder,
}

impl Waiting {
    fn new(report_after: Duration) -> Self {
        Self {
            started: Instant::now(),
            report_after,
            reported: None,
            reminder: Reminder::default(),
        }
    }
}

/// Formats a Unix timestamp in seconds as RFC 3339.
pub(crate) fn date(unix_s: u64) -> String {
    rfc_3339(UNIX_EPOCH + Duration::from_secs(unix_s))
}

/// Reports in the log and the metrics that this node is not participating in its cluster.
pub(crate) fn report(idle: Idle, reason: &str) {
    count::idle(Some(idle));
    match idle {
        Idle::Waits => tracing::warn!(reason, "waiting to join the cluster"),
        Idle::Excluded => tracing::error!(reason, "cannot participate in the cluster"),
    }
}
