//! Bridges: forward topics to and from another broker.
//!
//! Each direction is a client of both brokers, with a session at each. The queue of outgoing
//! messages is therefore a session in this cluster. The leader of that session's shard runs the
//! direction, so a bridge fails over with the shard, and the sessions preserve the messages in
//! flight.
//!
//! Invariant: the session at the target is never older than the session at the source, whose packet
//! identifiers it receives. If the source has lost its session, the target gets a clean start.

mod backoff;
mod client;
mod error;
mod forwarder;
mod local_session;

use std::num::NonZeroU16;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use codec::{
    ClientId, Connect, Packet, PacketId, ProtocolVersion, RetainHandling, Subscribe, Subscription,
    SubscriptionOptions, TopicFilter, Utf8,
};
use sha2::{Digest as _, Sha256};
use tokio::time::{interval, sleep};

use self::backoff::Backoff;
use self::client::Link;
use self::error::BridgeError;
use self::forwarder::{Forwarder, Mapping, Output};
use crate::access::reserved;
use crate::base::text_file;
use crate::cluster::broker::Broker;
use crate::config::{BridgeConfig, BridgeTopic, Direction};
use crate::metrics::count::bridges;
use crate::transport::dial::{Stream, dial};
use crate::transport::trust::{self, CaSource, ClientIdentity};

/// How often a node checks whether it should run a bridge.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const KEEP_ALIVE_S: u16 = 60;
/// A broker that sends nothing for this long is considered down.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum number of messages in flight, unless the target broker sets its own.
const WINDOW: u16 = 1_000;
/// The most Topic Filters that AWS IoT Core accepts in one SUBSCRIBE.
const FILTERS_PER_SUBSCRIBE: usize = 8;
/// The first packet identifier that the bridge chooses itself. It counts down; brokers count up.
const SUBSCRIBE_ID: PacketId = match PacketId::new(u16::MAX) {
    Some(id) => id,
    None => unreachable!(),
};

/// One direction of a bridge.
struct BridgeTask {
    broker: Arc<Broker>,
    bridge: Arc<BridgeConfig>,
    direction: Direction,
    client_id: ClientId,
}

/// Runs each direction of a bridge whenever this node is responsible for it. Returns only if the
/// bridge has no topics.
pub(crate) async fn run(broker: Arc<Broker>, bridge: Arc<BridgeConfig>) {
    let run_direction = |direction: Direction| {
        let has_topics = bridge
            .topics
            .iter()
            .any(|topic| topic.direction.goes(direction));
        let name = format!("{}/{}/{}", reserved::BRIDGE, bridge.name, direction.name());
        let client_id = ClientId::new(&name).ok().filter(|_| has_topics);
        let (broker, bridge) = (Arc::clone(&broker), Arc::clone(&bridge));
        async move {
            if let Some(client_id) = client_id {
                let task = BridgeTask {
                    broker,
                    bridge,
                    direction,
                    client_id,
                };
                task.run().await;
            }
        }
    };
    tokio::join!(run_direction(Direction::Out), run_direction(Direction::In));
}

impl BridgeTask {
    async fn run(&self) {
        let (name, direction) = (self.bridge.name.as_str(), self.direction.name());
        let mut backoff = Backoff::new();
        loop {
            bridges::bridge_is_up(name, direction, false);
            while !self.runs_on_this_node() {
                sleep(POLL_INTERVAL).await;
            }
            let since = Instant::now();
            let moved = async {
                while self.runs_on_this_node() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let result = tokio::select! {
                result = self.forward() => result,
                () = moved => {
                    tracing::info!(name, direction, "bridge moved to another node");
                    continue;
                }
            };
            let Err(error) = result else {
                continue;
            };
            let delay = backoff.next_delay(since.elapsed());
            let reason = error.to_string();
            tracing::warn!(name, direction, reason, again_in = ?delay, "bridge disconnected");
            bridges::bridge_is_up(name, direction, false);
            tokio::select! {
                () = sleep(delay) => {}
                never = self.keep_session() => match never {},
            }
        }
    }

    /// Returns whether this node serves clients and leads the shard of the bridge's session.
    fn runs_on_this_node(&self) -> bool {
        let shard = self.broker.shard_of(&self.client_id);
        let serves = self.broker.serving().is_some() && self.broker.drain.admit().is_ok();
        serves && self.broker.leads(shard)
    }

    /// Connects to both brokers, and forwards messages until an error occurs.
    async fn forward(&self) -> Result<(), BridgeError> {
        self.prepare_session().await?;
        let is_out = self.direction == Direction::Out;
        // The remote side is opened first: it can be slow, and an open session should not wait.
        let remote = async {
            let stream = self.dial().await?;
            let is_new = is_out && self.has_new_session();
            let remote = Link::open(stream, self.connect(false, is_new)?).await?;
            Ok::<_, BridgeError>((remote, is_new))
        };
        let (remote, is_new) = tokio::select! {
            opened = remote => opened?,
            never = self.keep_session() => match never {},
        };
        let is_remote_empty = !remote.connack.session_present;
        let connect = self.connect(true, !is_out && is_remote_empty)?;
        let mut local = Link::open(self.open_local()?, connect).await?;
        // A remote broker that has lost the session may have lost its retained messages too.
        let (mappings, subscriptions) = self.subscriptions(if is_out && is_remote_empty {
            RetainHandling::Send
        } else {
            RetainHandling::SendIfNew
        })?;
        let (mut source, target) = if is_out {
            if !is_new && !local.connack.session_present {
                return Err(BridgeError::SessionEnded);
            }
            self.unsubscribe_others(&mut local, &subscriptions).await?;
            (local, remote)
        } else {
            (remote, local)
        };
        let ids = (1..=SUBSCRIBE_ID.get()).rev().filter_map(PacketId::new);
        for (id, chunk) in ids.zip(subscriptions.chunks(FILTERS_PER_SUBSCRIBE)) {
            source.outgoing.enqueue(&subscribe(id, chunk.to_vec()))?;
        }
        let forwarder = Forwarder::new(mappings, self.mark(), target.limits());
        let (name, direction) = (self.bridge.name.as_str(), self.direction.name());
        bridges::bridge_is_up(name, direction, true);
        tracing::info!(name, direction, url = %self.bridge.url, "bridge connected");
        relay(forwarder, source, target, |count| {
            bridges::bridge_forwarded(name, direction, count);
        })
        .await
    }

    /// Opens a byte stream to the remote broker.
    async fn dial(&self) -> Result<Box<dyn Stream>, BridgeError> {
        let bridge = &self.bridge;
        let ca = CaSource {
            setting: "ca",
            file: bridge.ca.as_deref(),
        };
        let identity = bridge.cert.as_deref().zip(bridge.key.as_deref());
        let identity = identity.map(|(cert, key)| ClientIdentity { cert, key });
        let tls = || trust::client_config(ca, identity);
        Ok(dial(&bridge.url, tls).await?)
    }

    /// Builds the CONNECT packet for the local or the remote broker.
    fn connect(&self, is_local: bool, clean_start: bool) -> Result<Connect, BridgeError> {
        let bridge = &self.bridge;
        let text = |text: &str| {
            Utf8::try_from(text).map_err(|source| BridgeError::InvalidString {
                text: text.to_owned(),
                source,
            })
        };
        let client_id = if is_local {
            self.client_id.as_str().to_owned()
        } else {
            format!("{}-{}", bridge.client_id, self.direction.name())
        };
        let user = bridge.user.as_deref().filter(|_| !is_local);
        let password = bridge.password_file.as_deref().filter(|_| user.is_some());
        Ok(Connect {
            version: if is_local {
                ProtocolVersion::V5
            } else {
                bridge.version
            },
            clean_start,
            keep_alive_s: KEEP_ALIVE_S,
            client_id: text(&client_id)?,
            will: None,
            username: user.map(text).transpose()?,
            password: password.map(read_password).transpose()?,
            session_expiry_interval: Some(u32::MAX),
            receive_maximum: NonZeroU16::new(WINDOW),
            maximum_packet_size: None,
            topic_alias_maximum: None,
            request_response_information: None,
            request_problem_information: None,
            user_properties: Vec::new(),
            authentication_method: None,
            authentication_data: None,
        })
    }

    /// Returns the topic mappings, and the subscriptions at the source.
    fn subscriptions(
        &self,
        retain_handling: RetainHandling,
    ) -> Result<(Vec<Mapping>, Vec<Subscription>), BridgeError> {
        let mut topics = self.bridge.topics.iter();
        let mut mappings = Vec::new();
        let mut subscriptions = Vec::new();
        for topic in topics
            .by_ref()
            .filter(|topic| topic.direction.goes(self.direction))
        {
            let mapping = mapping(topic, self.direction);
            let filter = TopicFilter::try_from(mapping.filter.as_str());
            let filter = filter.map_err(|source| BridgeError::InvalidFilter {
                filter: mapping.filter.clone(),
                source,
            })?;
            subscriptions.push(Subscription {
                filter,
                options: SubscriptionOptions {
                    qos: topic.qos,
                    no_local: false,
                    retain_as_published: true,
                    retain_handling,
                },
            });
            mappings.push(mapping);
        }
        Ok((mappings, subscriptions))
    }

    /// Returns the mark that identifies this bridge in messages. It is the same on all nodes, and
    /// differs from the mark of a bridge that the remote broker may have to this cluster.
    fn mark(&self) -> Utf8 {
        let (name, url) = (&self.bridge.name, &self.bridge.url);
        let digest = Sha256::digest(url.expose());
        let [first, second, ..] = <[u8; 32]>::from(digest);
        let mark = format!("{name}-{first:02x}{second:02x}");
        Utf8::try_from(mark.as_str()).unwrap_or_default()
    }
}

fn subscribe(packet_id: PacketId, subscriptions: Vec<Subscription>) -> Packet {
    Packet::Subscribe(Subscribe {
        packet_id,
        subscription_identifier: None,
        user_properties: Vec::new(),
        subscriptions,
    })
}

fn mapping(topic: &BridgeTopic, direction: Direction) -> Mapping {
    let (source, target) = match direction {
        Direction::In => (&topic.remote_prefix, &topic.local_prefix),
        Direction::Out | Direction::Both => (&topic.local_prefix, &topic.remote_prefix),
    };
    Mapping {
        filter: format!("{source}{}", topic.filter),
        source_prefix: source.clone(),
        target_prefix: target.clone(),
    }
}

fn read_password(path: &Path) -> Result<Bytes, BridgeError> {
    let text = text_file::read(path).map_err(|source| BridgeError::PasswordFile {
        path: path.to_owned(),
        source,
    })?;
    Ok(Bytes::from(
        text.lines().next().unwrap_or_default().to_owned(),
    ))
}

/// Forwards packets until a connection fails. Calls `on_forwarded` with the number of messages
/// forwarded since the previous call.
async fn relay(
    mut forwarder: Forwarder,
    source: Link,
    target: Link,
    on_forwarded: impl Fn(u64),
) -> Result<(), BridgeError> {
    // A broker may require a shorter keep alive than the bridge requested [MQTT-3.2.2-21].
    let requested = [&source, &target].map(|link| link.connack.server_keep_alive);
    let requested = requested
        .into_iter()
        .flatten()
        .filter(|seconds| *seconds > 0);
    let keep_alive = Duration::from_secs(requested.fold(KEEP_ALIVE_S, u16::min).into());
    let (mut from_source, mut to_source) = (source.incoming, source.outgoing);
    let (mut from_target, mut to_target) = (target.incoming, target.outgoing);
    let mut ping = interval(keep_alive / 2);
    let mut last_received = [Instant::now(); 2];
    let mut reported = 0;
    loop {
        let has_capacity = !to_source.is_full() && !to_target.is_full();
        let outputs = tokio::select! {
            packet = from_source.next(), if has_capacity => {
                last_received = [Instant::now(), last_received[1]];
                forwarder.on_source_packet(packet?)?
            }
            packet = from_target.next() => {
                last_received = [last_received[0], Instant::now()];
                forwarder.on_target_packet(packet?)?
            }
            written = to_source.flush(), if to_source.has_output() => {
                written?;
                Vec::new()
            }
            written = to_target.flush(), if to_target.has_output() => {
                written?;
                Vec::new()
            }
            _ = ping.tick() => {
                if last_received.iter().any(|last_received| last_received.elapsed() > IDLE_TIMEOUT) {
                    return Err(BridgeError::KeepAliveTimeout);
                }
                vec![Output::ToSource(Packet::Pingreq), Output::ToTarget(Packet::Pingreq)]
            }
        };
        for output in outputs {
            match output {
                Output::ToSource(packet) => to_source.enqueue(&packet)?,
                Output::ToTarget(packet) => to_target.enqueue(&packet)?,
            }
        }
        if forwarder.forwarded > reported {
            on_forwarded(forwarder.forwarded.saturating_sub(reported));
            reported = forwarder.forwarded;
        }
    }
}
