//! Declares the queue of a sink. Any node may, because a declaration names the epoch that it replaces.
//!
//! Positions start again in a new queue. A random *token* therefore identifies each, and is stored as a
//! subscription, which ends with it.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{ClientId, TopicFilter};
use raft_store::model::command::DeclareSink;
use raft_store::{Command, Epoch, Feature, Machine, Response, SINK_PREFIX, Shard, SinkQueue};

use crate::cluster::broker::Broker;
use crate::cluster::proposal::{NoResponse, propose};
use crate::cluster::session_purge::{self, PurgeError};
use crate::cluster::upgrade;
use crate::config::SinkConfig;

/// Followed by the token. No client may publish to such a topic.
const TOKEN_PREFIX: &str = "$SYS/sink/";
const NEVER_EXPIRES: u32 = u32::MAX;
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why the queue of a sink cannot be used now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueueError {
    #[error("sinks need cluster version 8: upgrade all nodes, and run `holdfast upgrade finalize`")]
    VersionTooLow,
    #[error("this node cannot reach a majority of the nodes")]
    NoQuorum,
    #[error(transparent)]
    NoResponse(#[from] NoResponse),
    #[error(transparent)]
    Purge(#[from] PurgeError),
    #[error("the queue of the sink has changed")]
    Changed,
}

/// One declaration of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Declared {
    pub(crate) epoch: Epoch,
    pub(crate) token: String,
}

/// The session of a sink, which may not exist.
pub(crate) struct Queue<'a> {
    broker: &'a Broker,
    pub(crate) shard: &'a Shard,
    pub(crate) client_id: ClientId,
}

impl<'a> Queue<'a> {
    pub(crate) fn of(broker: &'a Broker, name: &str) -> Option<Self> {
        let client_id = ClientId::new(&format!("{SINK_PREFIX}{name}")).ok()?;
        let shard = broker.shards.shard(broker.shard_of(&client_id))?;
        Some(Self {
            broker,
            shard,
            client_id,
        })
    }

    pub(crate) fn stored(&self) -> Option<SinkQueue> {
        self.shard.with_machine(|it| it.sink_queue(&self.client_id))
    }

    /// Returns whether the queue still has this declaration.
    pub(crate) fn has(&self, machine: &Machine, declared: &Declared) -> bool {
        machine
            .session_view(&self.client_id)
            .is_some_and(|it| it.epoch == declared.epoch)
    }

    /// Creates the queue, or adapts it to the configuration and keeps its token.
    ///
    /// # Errors
    /// The shard does not support sinks or does not respond, or another node has been faster.
    pub(crate) async fn declare(&self, sink: &SinkConfig) -> Result<Declared, QueueError> {
        if !self.shard.with_machine(Machine::supports_sinks) {
            return Err(QueueError::VersionTooLow);
        }
        let (view, stored) = self.shard.with_machine(|it| {
            (
                it.session_view(&self.client_id),
                it.sink_queue(&self.client_id),
            )
        });
        if let Some(foreign) = view.filter(|_| stored.is_none()) {
            // Earlier releases allow this client ID.
            let local = self.broker.serving().ok_or(QueueError::NoQuorum)?;
            session_purge::purge_in(self.broker, &local, self.shard.id(), &foreign).await?;
        }
        let wanted = self.declaration(
            sink,
            stored.as_ref().map(|it| it.view.epoch),
            stored.as_ref().and_then(token),
        );
        if stored.is_none_or(|it| !is_current(&it, &wanted)) {
            self.propose(wanted).await?;
        }
        let stored = self.stored().ok_or(QueueError::Changed)?;
        let token = token(&stored).ok_or(QueueError::Changed)?.to_owned();
        Ok(Declared {
            epoch: stored.view.epoch,
            token,
        })
    }

    /// Gives the queue a new token, and keeps its messages.
    ///
    /// # Errors
    /// As for [`Self::declare`].
    pub(crate) async fn renew(
        &self,
        sink: &SinkConfig,
        declared: &Declared,
    ) -> Result<(), QueueError> {
        self.propose(self.declaration(sink, Some(declared.epoch), None))
            .await
    }

    /// Gives `mqtt.session_expiry_max` to the queue if it has no expiry. Returns whether it had none.
    ///
    /// # Errors
    /// As for [`Self::declare`].
    pub(crate) async fn expire(&self) -> Result<bool, QueueError> {
        let expiry_s = self.broker.config.mqtt.session_expiry_max_s.max(1);
        let Some(stored) = self
            .stored()
            .filter(|it| never_expires(it) && expiry_s != NEVER_EXPIRES)
        else {
            return Ok(false);
        };
        let declaration = DeclareSink {
            client_id: self.client_id.clone(),
            expected: Some(stored.view.epoch),
            filters: stored.filters,
            messages_max: stored.declared.queue_messages_max,
            bytes_max: stored.declared.queue_bytes_max,
            session_expiry_interval_s: expiry_s,
        };
        self.propose(declaration).await.map(|()| true)
    }

    fn declaration(
        &self,
        sink: &SinkConfig,
        expected: Option<Epoch>,
        token: Option<&str>,
    ) -> DeclareSink {
        let token = token.map_or_else(|| format!("{:016x}", rand::random::<u64>()), str::to_owned);
        let mark = TopicFilter::try_from(format!("{TOKEN_PREFIX}{token}").as_str());
        DeclareSink {
            client_id: self.client_id.clone(),
            expected,
            filters: sink.topics.iter().cloned().chain(mark).collect(),
            messages_max: sink.queue_messages_max.unwrap_or(u32::MAX),
            bytes_max: sink.queue_bytes_max.unwrap_or(u64::MAX),
            session_expiry_interval_s: NEVER_EXPIRES,
        }
    }

    async fn propose(&self, declaration: DeclareSink) -> Result<(), QueueError> {
        let local = self.broker.serving().ok_or(QueueError::NoQuorum)?;
        let command = Command::DeclareSink(Box::new(declaration));
        if propose(&local, self.shard.id(), &command).await? != Response::Done {
            return Err(QueueError::Changed);
        }
        Ok(())
    }
}

fn token(queue: &SinkQueue) -> Option<&str> {
    let is_token = |it: &&str| it.len() == 16 && it.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut filters = queue.filters.iter();
    filters.find_map(|it| it.as_str().strip_prefix(TOKEN_PREFIX).filter(is_token))
}

fn never_expires(queue: &SinkQueue) -> bool {
    queue
        .view
        .stored
        .is_some_and(|it| it.session_expiry_interval_s == NEVER_EXPIRES)
}

fn is_current(queue: &SinkQueue, wanted: &DeclareSink) -> bool {
    never_expires(queue)
        && BTreeSet::from_iter(&queue.filters) == BTreeSet::from_iter(&wanted.filters)
        && queue.declared.queue_messages_max == wanted.messages_max
        && queue.declared.queue_bytes_max == wanted.bytes_max
}

/// Creates the queue again if a session that has just been ended was that of a configured sink, and waits
/// until every node routes messages to it.
pub(crate) async fn replace(broker: &Broker, client_id: &ClientId) {
    let name = client_id.as_str().strip_prefix(SINK_PREFIX);
    if let Some(sink) = broker
        .config
        .sinks
        .iter()
        .find(|it| Some(it.name.as_str()) == name)
    {
        tokio::time::timeout(CREATE_TIMEOUT, create(broker, sink))
            .await
            .ok();
    }
}

/// Waits until the queue of a sink exists and every node routes messages to it, unless the cluster
/// version is too low.
pub(crate) async fn create(broker: &Broker, sink: &SinkConfig) {
    let Some(queue) = Queue::of(broker, &sink.name) else {
        return;
    };
    while queue.stored().is_none() {
        match queue.declare(sink).await {
            Err(QueueError::VersionTooLow)
                if !Feature::Sinks.is_in(upgrade::due_version(broker)) =>
            {
                return;
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
    // The response to an entry arrives before the entry counts as seen. After the next entry, it does.
    if let Some(local) = broker.serving() {
        propose(&local, queue.shard.id(), &Command::Barrier)
            .await
            .ok();
    }
    broker.wait_until_in_force(queue.shard.id()).await;
}
