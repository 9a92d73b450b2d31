//! What the bridges on this node are doing, for the admin API and the metrics.

use std::collections::BTreeMap;
use std::time::Instant;

use codec::{ClientId, ReasonCode, TopicName};
use parking_lot::Mutex;

use crate::access::reserved;
use crate::api::UnknownFields;
use crate::api::bridges::{Bridge, BridgeState};
use crate::base::reason_code;
use crate::cluster::Cluster;
use crate::config::{BridgeConfig, Direction};
use crate::connectors::Connectors;
use crate::metrics::causes::LossCause;
use crate::metrics::count::{self, losses};

/// Why a bridge did not forward a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DropCause {
    #[error("it exceeds the maximum packet size of the target broker")]
    TooLarge,
    #[error("the target broker rejected it: {}", reason_code::describe(*.0))]
    Rejected(ReasonCode),
    #[error(
        "the remote broker closes the connection whenever it is sent: see the bridge's max_packet_size, max_qos and retain_available"
    )]
    Poison,
    #[error("it violates MQTT, or has too many User Properties")]
    Invalid,
    #[error("it matches none of the bridge's topics")]
    Unmapped,
    #[error("it keeps returning on another topic: check the prefixes of the bridges in the ring")]
    Loop,
    #[error("it expired before the target broker accepted it")]
    Expired,
}

#[derive(Clone, Debug, Default)]
struct Status {
    state: BridgeState,
    since: Option<Instant>,
    url: Option<String>,
    forwarded: u64,
    dropped: u64,
    last_error: Option<String>,
}

/// The status of each bridge on this node, by name and direction.
#[derive(Debug, Default)]
pub(crate) struct Bridges(Mutex<BTreeMap<(String, &'static str), Status>>);

/// Records the status of one direction of a bridge.
#[derive(Debug)]
pub(crate) struct Activity<'a> {
    bridges: &'a Bridges,
    name: &'a str,
    direction: &'static str,
}

impl Bridges {
    /// Returns the recorder for one direction of a bridge.
    pub(crate) fn of<'a>(&'a self, name: &'a str, direction: Direction) -> Activity<'a> {
        Activity {
            bridges: self,
            name,
            direction: direction.name(),
        }
    }
}

impl Activity<'_> {
    /// Sets the state, and the last error if there is a new one.
    pub(crate) fn set_state(&self, state: &BridgeState, error: Option<String>) {
        count::bridges::bridge_is_up(self.name, self.direction, *state == BridgeState::Connected);
        self.with_status(|status| {
            if status.state != *state || status.since.is_none() {
                (status.state, status.since) = (state.clone(), Some(Instant::now()));
            }
            status.last_error = error.or_else(|| status.last_error.take());
        });
    }

    /// Records the URL of the current connection.
    pub(crate) fn set_url(&self, url: &str) {
        self.with_status(|status| status.url = Some(url.to_owned()));
    }

    /// Counts messages that the target broker has accepted.
    pub(crate) fn add_forwarded(&self, messages: u64) {
        count::bridges::bridge_forwarded(self.name, self.direction, messages);
        self.with_status(|status| status.forwarded = status.forwarded.saturating_add(messages));
    }

    /// Counts a refusal of a message that the bridge will send again.
    pub(crate) fn add_retried(&self, reason: String) {
        count::bridges::bridge_retried(self.name, self.direction);
        self.with_status(|status| status.last_error = Some(reason));
    }

    /// Counts a message that has come back to the bridge.
    pub(crate) fn add_returned(&self) {
        count::bridges::bridge_returned(self.name, self.direction);
    }

    /// Logs and counts a message that the bridge has dropped.
    pub(crate) fn add_dropped(&self, topic: &TopicName, cause: DropCause) {
        let (name, direction, topic) = (self.name, self.direction, topic.as_str());
        tracing::warn!(name, direction, topic, reason = %cause, "bridge dropped a message");
        let loss = match cause {
            DropCause::TooLarge => LossCause::TooLarge,
            DropCause::Rejected(_) | DropCause::Poison | DropCause::Invalid => {
                LossCause::BridgeRejected
            }
            DropCause::Unmapped => LossCause::BridgeUnmapped,
            DropCause::Loop => LossCause::BridgeLoop,
            DropCause::Expired => LossCause::Expired,
        };
        self.count_dropped(loss, 1);
    }

    /// Logs and counts the QoS 0 messages that exceeded the bridge's memory while it subscribed.
    pub(crate) fn add_overflow(&self, messages: u64) {
        tracing::warn!(
            name = self.name,
            direction = self.direction,
            messages,
            "bridge dropped QoS 0 messages while it subscribed; if this repeats, raise limits.buffers_max_bytes"
        );
        self.count_dropped(LossCause::QueueFull, messages);
    }

    fn count_dropped(&self, cause: LossCause, messages: u64) {
        count::dropped_many(cause, messages);
        count::bridges::bridge_dropped(self.name, self.direction, messages);
        self.with_status(|status| status.dropped = status.dropped.saturating_add(messages));
    }

    fn with_status<T>(&self, change: impl FnOnce(&mut Status) -> T) -> T {
        let mut all = self.bridges.0.lock();
        change(
            all.entry((self.name.to_owned(), self.direction))
                .or_default(),
        )
    }
}

/// Returns the client ID that a direction of a bridge has in this cluster.
pub(crate) fn client_id(name: &str, direction: Direction) -> Option<ClientId> {
    ClientId::new(&format!("{}/{name}/{}", reserved::BRIDGE, direction.name())).ok()
}

/// Returns the number of messages that a session has queued or in flight.
pub(crate) fn backlog(cluster: &Cluster, client_id: &ClientId) -> Option<u64> {
    let shard = cluster.shards.shard(cluster.shard_of(client_id))?;
    let stored = shard
        .with_machine(|machine| machine.session_view(client_id))?
        .stored?;
    stored
        .queued
        .saturating_add(stored.in_flight)
        .try_into()
        .ok()
}

/// Describes each direction of the bridges in this node's configuration.
pub(crate) fn report(connectors: &Connectors) -> Vec<Bridge> {
    let directions =
        |bridge| [Direction::Out, Direction::In].map(|way| describe(connectors, bridge, way));
    connectors
        .cluster
        .config
        .bridges
        .iter()
        .flat_map(directions)
        .flatten()
        .collect()
}

fn describe(
    connectors: &Connectors,
    bridge: &BridgeConfig,
    direction: Direction,
) -> Option<Bridge> {
    bridge.topics_going(direction).next()?;
    let client_id = client_id(&bridge.name, direction)?;
    let status = connectors
        .bridges
        .of(&bridge.name, direction)
        .with_status(|it| it.clone());
    Some(Bridge {
        name: bridge.name.clone(),
        direction: direction.name().to_owned(),
        node: (status.state != BridgeState::Inactive).then_some(connectors.cluster.node.0),
        state: status.state,
        state_age_s: status.since.map_or(0, |since| since.elapsed().as_secs()),
        url: status.url.unwrap_or_else(|| bridge.url.to_string()),
        backlog: (direction == Direction::Out)
            .then(|| backlog(&connectors.cluster, &client_id).unwrap_or(0)),
        forwarded: status.forwarded,
        dropped: status
            .dropped
            .saturating_add(losses::of_client(client_id.as_str()).dropped),
        last_error: status.last_error,
        other: UnknownFields::new(),
    })
}
