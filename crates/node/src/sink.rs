//! Sinks: write the messages of some topics to a PostgreSQL table or a webhook (decision 0073).
//!
//! A sink is a persistent session that never connects. The leader of its shard reads the queue by position
//! from its own replica, writes it, and purges what the destination has committed.
//!
//! Invariants:
//! - A message leaves the queue only after the destination has accepted or rejected it.
//! - A stream and a position never identify two messages, so a destination can ignore a repetition.

mod at_most_once;
mod batch_limit;
mod cloud_event;
mod destination;
mod error;
mod item;
mod postgres;
mod webhook;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use codec::ClientId;
use futures::future::{join, join_all};
use raft_store::SINK_PREFIX;
use tokio::time::{sleep, timeout};

use self::at_most_once::Buffer;
use self::writer::Writer;
use crate::api::bridges::BridgeState;
use crate::base::ticks;
use crate::bridge::{POLL_INTERVAL, is_owner};
use crate::cluster::broker::Broker;
use crate::cluster::sinks::queue::{self, Queue, QueueError};
use crate::config::SinkConfig;

/// How often a leader checks for the queues of removed sinks, and how many sessions it reads.
const REMOVED_INTERVAL: Duration = Duration::from_secs(1);
const SESSIONS_MAX: usize = 100;
/// How long a starting node waits for the owner of a sink to take QoS 0 messages.
const LISTENER_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs each sink whenever this node is responsible for it. Never returns.
pub(crate) async fn run_all(broker: Arc<Broker>) {
    let sinks = (0..broker.config.sinks.len()).map(|index| {
        let broker = Arc::clone(&broker);
        async move {
            if let Some(sink) = broker.config.sinks.get(index) {
                run(&broker, sink).await;
            }
        }
    });
    // Dropping the set stops its tasks.
    let _running = tokio::task::JoinSet::from_iter(sinks);
    expire_removed(&broker).await;
}

/// Waits until every sink queues its messages. Any node creates a queue, because the leader may not have
/// the sink in its configuration yet.
pub(crate) async fn await_queues(broker: Arc<Broker>) {
    let create = async |sink: &SinkConfig| {
        queue::create(&broker, sink).await;
        let listener = at_most_once::client_id(sink);
        let is_listening = || listener.as_ref().is_none_or(|it| broker.knows(it));
        timeout(LISTENER_TIMEOUT, broker.dispatch.routes.until(is_listening))
            .await
            .ok();
    };
    join_all(broker.config.sinks.iter().map(create)).await;
}

async fn run(broker: &Arc<Broker>, sink: &SinkConfig) {
    let Some(queue) = Queue::of(broker, &sink.name) else {
        return;
    };
    loop {
        broker
            .sinks
            .set_state(&sink.name, BridgeState::Inactive, None);
        until(|| is_owner(broker, &queue.client_id)).await;
        // It outlasts a lapse of the lease, as the connection of a client does.
        let buffer = Buffer::new(broker, sink);
        tokio::select! {
            _ = join(buffer.fill(), own_while_serving(broker, sink, &queue, &buffer)) => {}
            () = until(|| !queue.shard.is_leader()) => tracing::info!(name = sink.name, "sink moved to another node"),
        }
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Never returns.
async fn own_while_serving(
    broker: &Broker,
    sink: &SinkConfig,
    queue: &Queue<'_>,
    buffer: &Buffer<'_>,
) {
    loop {
        broker
            .sinks
            .set_state(&sink.name, BridgeState::Disconnected, None);
        tokio::select! {
            () = own(broker, sink, queue, buffer) => {}
            () = until(|| !is_owner(broker, &queue.client_id)) => {}
        }
        broker
            .sinks
            .set_state(&sink.name, BridgeState::Inactive, None);
        until(|| is_owner(broker, &queue.client_id)).await;
    }
}

/// Writes the queue, and whichever replaces it. Never returns.
async fn own(broker: &Broker, sink: &SinkConfig, queue: &Queue<'_>, buffer: &Buffer<'_>) {
    loop {
        let declared = queue.declare(sink).await;
        let history = broker.history().ok_or(QueueError::VersionTooLow);
        match declared.and_then(|declared| Ok((declared, history?.id))) {
            Ok((declared, cluster)) => {
                broker
                    .sinks
                    .clear_error(&sink.name, &QueueError::VersionTooLow.to_string());
                Writer::new(broker, sink, queue, buffer, declared, cluster)
                    .run()
                    .await
            }
            Err(QueueError::Changed) => sleep(POLL_INTERVAL).await,
            Err(error) => {
                broker.sinks.set_state(
                    &sink.name,
                    BridgeState::Disconnected,
                    Some(error.to_string()),
                );
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Lets the queues of the sinks expire that the leader of their shard does not have. During a rolling
/// change, a later leader that has the sink reverses this. Never returns.
async fn expire_removed(broker: &Broker) {
    let first = ClientId::new(SINK_PREFIX).ok();
    loop {
        ticks::pause(REMOVED_INTERVAL).await;
        let mut names = Vec::new();
        for shard in broker.shards.iter().filter(|it| it.is_leader()) {
            let mut after = first.clone();
            while names.len() < SESSIONS_MAX
                && let Some(view) =
                    shard.with_machine(|it| it.sessions_after(after.as_ref(), 1).pop())
                && let Some(name) = view.client_id.as_str().strip_prefix(SINK_PREFIX)
            {
                names.push(name.to_owned());
                after = Some(view.client_id);
            }
        }
        names.retain(|name| broker.config.sinks.iter().all(|it| it.name != *name));
        for name in names {
            if let Some(queue) = Queue::of(broker, &name)
                && queue.expire().await.is_ok_and(|has_changed| has_changed)
            {
                tracing::info!(name, "the queue of a removed sink will expire");
            }
        }
    }
}
