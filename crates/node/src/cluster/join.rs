//! Before a node takes part in its cluster, it asks its peers whether it may.
//!
//! `raft_store::transport::identify` says why, and what follows from the answers. Until then the node sends
//! and accepts no Raft message, begins no incarnation and has no clients. It stays up, says why in
//! its log and to whoever asks its admin port, tells its peers who it is, and goes on asking.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use raft_store::storage::history::Activity;
use raft_store::transport::identify::{
    Answer, NoAnswer, Step, history_to_adopt, next_step, objection,
};
use raft_store::transport::local_history::Relation;
use raft_store::{IdentifyService, Inquiry, Introduction, NodeId, Store};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Reminder;
use crate::base::timestamp::rfc_3339;
use crate::cluster::health::{Check, Health};
use crate::cluster::histories::judge;
use crate::cluster::histories::verdict::{Observations, Phase};
use crate::error::StartError;
use crate::metrics::count::{self, Idle};

/// Between two rounds of questions. A new cluster forms within two of them.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// Between two rounds of questions, once the wait lasts longer than [`PATIENCE`].
const ASK_LATER_EVERY: Duration = Duration::from_secs(1);
/// Nodes that are started together need not hear of each other's start, nor their clients be
/// refused.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a node whose log has votes waits for the answers of a majority. Without one nothing is
/// committed anyway, and it can say what it has.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Bytes that a peer may send unasked: a leader of an older version sends entries again and again.
const WINDOW_BYTES: u32 = 64 << 10;
/// How long connections of peers may take to close. They find what follows on the same port.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

/// A node that takes no part yet.
pub(crate) struct Entrance<'a> {
    pub(crate) store: &'a Store,
    /// The socket that listens on the cluster port.
    pub(crate) socket: &'a Arc<TcpListener>,
    pub(crate) health: &'a Health,
    /// This node's number of shards is only a default.
    pub(crate) adopts_shards: bool,
    /// Closes the listeners: called when it takes longer, so that clients go elsewhere.
    pub(crate) close_listeners: &'a mut (dyn FnMut() + Send),
}

impl Entrance<'_> {
    /// Returns when the node may take part. Cancel-safe.
    ///
    /// # Errors
    /// [`StartError`]: the log cannot be read or written.
    pub(crate) async fn pass(mut self) -> Result<(), StartError> {
        let own = self.store.introduction().map_err(StartError::storage)?;
        let has_voted = own.has_voted;
        let own = watch::Sender::new(own);
        let stop = CancellationToken::new();
        let server = self.answer_peers(own.subscribe(), stop.clone());
        // Also when this future is dropped.
        let stop = stop.drop_guard();
        if has_voted {
            self.ask_for_objections(&own).await?;
        } else {
            self.ask_until_admitted(&own).await?;
        }
        drop(stop);
        if timeout(CLOSED_WITHIN, server).await.is_err() {
            tracing::debug!("peers keep their connections to the cluster port");
        }
        self.health.pass(Check::Membership);
        count::idle(None);
        Ok(())
    }

    /// Says who this node is, and nothing else, on the cluster port.
    fn answer_peers(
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
                tracing::error!(%error, "the cluster port stopped");
            }
        })
    }

    /// For a node whose log has votes: returns when nobody has anything against that log.
    async fn ask_for_objections(
        &mut self,
        own: &watch::Sender<Introduction>,
    ) -> Result<(), StartError> {
        let instead_of = self.store.instead_of().map_err(StartError::storage)?;
        let mut waiting = Waiting::new(Duration::ZERO);
        let mut lacks = None;
        let mut observations = Observations::default();
        // A copy of this node may run at its own address.
        let address = self
            .store
            .dialer()
            .address_of(own.borrow().node)
            .unwrap_or_default();
        let twin = Inquiry::new(self.store.dialer(), &address);
        loop {
            let asking = own.borrow().clone();
            let (mut answers, who) =
                tokio::join!(self.store.identify_peers(), twin.ask(self.store.history()));
            let address = address.clone();
            answers.insert(asking.node, Answer { address, who });
            // This node counts, whether it finds itself or not.
            let is_answer = |(node, answer): &(&NodeId, &Answer)| {
                **node == asking.node || !matches!(answer.who, Err(NoAnswer::Silent(_)))
            };
            let has_majority = answers.iter().filter(is_answer).count() * 2 > answers.len();
            let answers = self.observe(&asking, answers, &mut observations);
            let who = answers.iter().filter_map(|answer| answer.who.as_ref().ok());
            let who = who.filter(|who| observations.foreign(who.node).is_none());
            for who in who.filter(|who| who.yours == Some(asking.replica)) {
                let found = tokio::task::block_in_place(|| self.store.lacks(&who.confirmed));
                // Once known it stays known, also if the node that knew it dies.
                lacks = lacks.or(found.map_err(StartError::storage)?);
            }
            let exclusion = judge(
                &observations,
                &asking,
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
                reason.or_else(|| objection(&asking, instead_of, &answers, lacks, date))
            {
                self.wait(&mut waiting, own, Idle::StaysOut, reason).await;
                continue;
            }
            if has_majority || waiting.began.elapsed() >= ANSWERS_WITHIN {
                return Ok(());
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Records which history each peer has. Returns the answers without those of other clusters,
    /// whose members and logs mean nothing here.
    fn observe(
        &self,
        own: &Introduction,
        mut answers: BTreeMap<NodeId, Answer>,
        observations: &mut Observations,
    ) -> Vec<Answer> {
        answers.retain(|peer, answer| {
            let Ok(who) = &answer.who else {
                observations.note_silent(*peer);
                return true;
            };
            let relation = self.store.history().relation(&own.history.voters, who);
            if who.node == *peer && *peer != own.node {
                observations.note(*peer, relation, &who.history, &who.members);
            }
            relation != Relation::OtherCluster || who.node == own.node
        });
        answers.into_values().collect()
    }

    /// For a node with an empty log.
    async fn ask_until_admitted(
        &mut self,
        own: &watch::Sender<Introduction>,
    ) -> Result<(), StartError> {
        // A cluster that starts may not have read yet who was added.
        let mut waiting = Waiting::new(PATIENCE);
        loop {
            let asking = own.borrow().clone();
            let answers = self.store.identify_peers().await;
            let (idle, reason) = match next_step(&asking, &answers) {
                Step::TakePart => {
                    let history = history_to_adopt(&asking, &answers);
                    let adopted = tokio::task::block_in_place(|| self.store.adopt(history));
                    return adopted.map_err(StartError::storage);
                }
                Step::Admit => {
                    tokio::task::block_in_place(|| self.store.admit())
                        .map_err(StartError::storage)?;
                    own.send_replace(self.store.introduction().map_err(StartError::storage)?);
                    continue;
                }
                Step::BeginAgain(instead_of) => {
                    let store = self.store;
                    tokio::task::block_in_place(|| store.begin_again(instead_of))
                        .map_err(StartError::storage)?;
                    own.send_replace(store.introduction().map_err(StartError::storage)?);
                    continue;
                }
                Step::OtherShards(shards) if self.adopts_shards => {
                    return Err(StartError::OtherShards(shards));
                }
                Step::OtherShards(shards) => {
                    let reason = format!(
                        "the cluster has cluster.shards = {shards}, this node {}: give it the same, or leave the key \
                         out",
                        asking.shards
                    );
                    (Idle::StaysOut, reason)
                }
                Step::Wait(reason) => (Idle::Waits, reason),
                Step::StayOut(reason) => (Idle::StaysOut, reason),
            };
            self.wait(&mut waiting, own, idle, reason).await;
        }
    }

    /// Says why the node takes no part, and returns when it is time to ask again.
    async fn wait(
        &mut self,
        waiting: &mut Waiting,
        own: &watch::Sender<Introduction>,
        idle: Idle,
        reason: String,
    ) {
        self.health.fail(Check::Membership, &reason);
        let lasts = waiting.began.elapsed() >= PATIENCE;
        if waiting.began.elapsed() >= waiting.silent_for {
            // There is nothing to replay: whoever waits for the start need not.
            self.health.started();
            (self.close_listeners)();
            if waiting.said != Some(idle) {
                (waiting.said, waiting.reminder) = (Some(idle), Reminder::default());
            }
            if waiting.reminder.is_due() {
                report(idle, &reason);
            }
            own.send_modify(|own| own.idle = reason);
        }
        sleep(if lasts { ASK_LATER_EVERY } else { ASK_EVERY }).await;
    }
}

/// How long a node has waited, and what it said about that.
struct Waiting {
    began: Instant,
    /// From then on it is said, and clients are sent elsewhere.
    silent_for: Duration,
    said: Option<Idle>,
    reminder: Reminder,
}

impl Waiting {
    fn new(silent_for: Duration) -> Self {
        Self {
            began: Instant::now(),
            silent_for,
            said: None,
            reminder: Reminder::default(),
        }
    }
}

/// Seconds of the Unix epoch, for people.
pub(crate) fn date(unix_s: u64) -> String {
    rfc_3339(UNIX_EPOCH + Duration::from_secs(unix_s))
}

/// Tells the log and the metrics that this node takes no part, and why.
pub(crate) fn report(idle: Idle, reason: &str) {
    count::idle(Some(idle));
    match idle {
        Idle::Waits => tracing::warn!(reason, "this node waits before it takes part"),
        Idle::StaysOut => tracing::error!(reason, "this node takes no part"),
    }
}
