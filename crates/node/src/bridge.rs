//! Bridges: topics that go to another broker, and come from there.
//!
//! Each direction is a client of both brokers, with a session at each: the queue of what goes out is a
//! session of the cluster. The node that leads the session's shard runs it, so that a bridge moves on when
//! its node dies; the sessions know what was under way.
//!
//! Invariant: a publisher's session is never older than the subscriber's whose packet ids it gets. If the
//! source has forgotten them, the target forgets them, too.

mod client;
mod forwarder;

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
use tokio::net::UnixStream;
use tokio::time::{interval, sleep};

use self::client::Link;
use self::forwarder::{Broken, Mapping, Passage, Step};
use crate::base::text_file;
use crate::cluster::broker::Broker;
use crate::config::{BridgeConfig, BridgeTopic, Direction};
use crate::connection;
use crate::metrics::count::bridges;
use crate::transport::dial::{Stream, dial};
use crate::transport::trust::{self, CaSource, ClientIdentity};
use crate::transport::{Origin, Transport};

/// How often a node looks whether a bridge is its own.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Before a bridge connects again: doubled each time, up to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// A connection that lasted so long was a good one.
const GOOD_AFTER: Duration = Duration::from_secs(30);
const KEEP_ALIVE_S: u16 = 60;
/// A broker that says nothing for so long is gone.
const SILENT_MAX: Duration = Duration::from_secs(90);
/// Messages under way at once, if the other broker takes as many.
const WINDOW: u16 = 1_000;
/// The one id that the bridge itself needs; brokers count their own from 1 on.
const SUBSCRIBE_ID: PacketId = match PacketId::new(u16::MAX) {
    Some(id) => id,
    None => unreachable!(),
};

/// One direction of a bridge.
struct Way {
    broker: Arc<Broker>,
    bridge: Arc<BridgeConfig>,
    direction: Direction,
    client_id: ClientId,
}

/// Runs both directions of a bridge on the nodes that it is for, for ever.
pub(crate) async fn run(broker: Arc<Broker>, bridge: Arc<BridgeConfig>) {
    let keep = |direction: Direction| {
        let has_topics = bridge
            .topics
            .iter()
            .any(|topic| topic.direction.goes(direction));
        let name = format!("$bridge/{}/{}", bridge.name, direction.name());
        let client_id = ClientId::new(&name).ok().filter(|_| has_topics);
        let (broker, bridge) = (Arc::clone(&broker), Arc::clone(&bridge));
        async move {
            if let Some(client_id) = client_id {
                let way = Way {
                    broker,
                    bridge,
                    direction,
                    client_id,
                };
                way.keep().await;
            }
        }
    };
    tokio::join!(keep(Direction::Out), keep(Direction::In));
}

impl Way {
    async fn keep(&self) {
        let (name, direction) = (self.bridge.name.as_str(), self.direction.name());
        let mut pause = PAUSE.0;
        loop {
            bridges::bridge_is_up(name, direction, false);
            while !self.is_mine() {
                sleep(LOOK_EVERY).await;
            }
            let since = Instant::now();
            let is_over = async {
                while self.is_mine() {
                    sleep(LOOK_EVERY).await;
                }
            };
            let broken = tokio::select! {
                broken = self.pass() => broken,
                () = is_over => {
                    tracing::info!(name, direction, "the bridge goes on from another node");
                    continue;
                }
            };
            let Err(Broken(reason)) = broken else {
                continue;
            };
            if since.elapsed() >= GOOD_AFTER {
                pause = PAUSE.0;
            }
            tracing::warn!(name, direction, reason, again_in = ?pause, "the bridge is interrupted");
            bridges::bridge_is_up(name, direction, false);
            sleep(pause).await;
            pause = (2 * pause).min(PAUSE.1);
        }
    }

    /// This node leads the shard of the session.
    fn is_mine(&self) -> bool {
        let shard = self.broker.shard_of(&self.client_id);
        let serves = self.broker.serving().is_some() && self.broker.drain.admit().is_ok();
        serves && self.broker.leads(shard)
    }

    /// Connects to both brokers, and hands messages on until something breaks.
    async fn pass(&self) -> Result<(), Broken> {
        // First what may take long: a session that is open is not kept waiting for it.
        let there = self.dial().await?;
        let here = self.here()?;
        let is_out = self.direction == Direction::Out;
        let (source, target) = if is_out { (here, there) } else { (there, here) };
        let mut source = Link::open(source, self.connect(is_out, false)?).await?;
        let is_new = !source.connack.session_present;
        let target = Link::open(target, self.connect(!is_out, is_new)?).await?;
        let takes = target.takes();
        let (mappings, subscribe) = self.subscriptions()?;
        source.outgoing.put(&Packet::Subscribe(subscribe))?;
        let passage = Passage::new(mappings, self.mark(), takes);
        let (name, direction) = (self.bridge.name.as_str(), self.direction.name());
        bridges::bridge_is_up(name, direction, true);
        tracing::info!(name, direction, url = self.bridge.url, "the bridge is open");
        carry(passage, source, target, |passed| {
            bridges::bridge_passed(name, direction, passed);
        })
        .await
    }

    /// Opens a stream of bytes to the broker that the bridge's URL names.
    async fn dial(&self) -> Result<Box<dyn Stream>, Broken> {
        let bridge = &self.bridge;
        let ca = CaSource {
            setting: "ca",
            file: bridge.ca.as_deref(),
        };
        let identity = bridge.cert.as_deref().zip(bridge.key.as_deref());
        let identity = identity.map(|(cert, key)| ClientIdentity { cert, key });
        let tls = || trust::client_config(ca, identity);
        let dialled = dial(&bridge.url, tls).await;
        dialled.map_err(|error| Broken(error.to_string()))
    }

    /// This broker: its own connection, over a pair of sockets.
    fn here(&self) -> Result<Box<dyn Stream>, Broken> {
        let (ours, theirs) =
            UnixStream::pair().map_err(|error| Broken(format!("no socket is left: {error}")))?;
        let origin = Origin::of_bridge(&self.bridge.name);
        let broker = Arc::clone(&self.broker);
        let deadline = tokio::time::Instant::now() + broker.config.mqtt.connect_timeout;
        self.broker.drain.spawn(async move {
            let transport = Transport::Unix(theirs);
            let accepted = Box::pin(connection::accept(broker, transport, origin, deadline)).await;
            if let Some(connection) = accepted.map(Box::new) {
                connection.serve().await;
            }
        });
        Ok(Box::new(ours))
    }

    /// How the bridge logs in, here or at the other broker.
    fn connect(&self, is_here: bool, clean_start: bool) -> Result<Connect, Broken> {
        let bridge = &self.bridge;
        let text = |text: &str| {
            Utf8::try_from(text)
                .map_err(|error| Broken(format!("{text:?} cannot be sent: {error}")))
        };
        let client_id = if is_here {
            self.client_id.as_str().to_owned()
        } else {
            format!("{}-{}", bridge.client_id, self.direction.name())
        };
        let user = bridge.user.as_deref().filter(|_| !is_here);
        let password = bridge.password_file.as_deref().filter(|_| user.is_some());
        Ok(Connect {
            version: if is_here {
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

    /// What is subscribed to at the source, and what becomes of its topics.
    fn subscriptions(&self) -> Result<(Vec<Mapping>, Subscribe), Broken> {
        let mut topics = self.bridge.topics.iter();
        let mut mappings = Vec::new();
        let mut subscriptions = Vec::new();
        for topic in topics
            .by_ref()
            .filter(|topic| topic.direction.goes(self.direction))
        {
            let mapping = mapping(topic, self.direction);
            let filter = TopicFilter::try_from(mapping.filter.as_str());
            let filter = filter.map_err(|error| Broken(error.to_string()))?;
            subscriptions.push(Subscription {
                filter,
                options: SubscriptionOptions {
                    qos: topic.qos,
                    no_local: false,
                    retain_as_published: true,
                    retain_handling: RetainHandling::SendIfNew,
                },
            });
            mappings.push(mapping);
        }
        let subscribe = Subscribe {
            packet_id: SUBSCRIBE_ID,
            subscription_identifier: None,
            user_properties: Vec::new(),
            subscriptions,
        };
        Ok((mappings, subscribe))
    }

    /// Names this bridge in messages: the same on all nodes, and another one than that of a bridge which
    /// the other broker may have to this cluster.
    fn mark(&self) -> Utf8 {
        let (name, url) = (&self.bridge.name, &self.bridge.url);
        let digest = Sha256::digest(url);
        let [first, second, ..] = <[u8; 32]>::from(digest);
        let mark = format!("{name}-{first:02x}{second:02x}");
        Utf8::try_from(mark.as_str()).unwrap_or_default()
    }
}

fn mapping(topic: &BridgeTopic, direction: Direction) -> Mapping {
    let (source, target) = match direction {
        Direction::In => (&topic.there, &topic.here),
        Direction::Out | Direction::Both => (&topic.here, &topic.there),
    };
    Mapping {
        filter: format!("{source}{}", topic.filter),
        source_prefix: source.clone(),
        target_prefix: target.clone(),
    }
}

fn read_password(path: &Path) -> Result<Bytes, Broken> {
    let text = text_file::read(path)
        .map_err(|error| Broken(format!("cannot read {}: {error}", path.display())))?;
    Ok(Bytes::from(
        text.lines().next().unwrap_or_default().to_owned(),
    ))
}

/// Hands packets on until a connection breaks. `passed`: told how many messages have gone through.
async fn carry(
    mut passage: Passage,
    source: Link,
    target: Link,
    passed: impl Fn(u64),
) -> Result<(), Broken> {
    // A broker may want to hear more often than the bridge has offered [MQTT-3.2.2-21].
    let wanted = [&source, &target].map(|link| link.connack.server_keep_alive);
    let wanted = wanted.into_iter().flatten().filter(|seconds| *seconds > 0);
    let keep_alive = Duration::from_secs(wanted.fold(KEEP_ALIVE_S, u16::min).into());
    let (mut from_source, mut to_source) = (source.incoming, source.outgoing);
    let (mut from_target, mut to_target) = (target.incoming, target.outgoing);
    let mut beat = interval(keep_alive / 2);
    let mut heard = [Instant::now(); 2];
    let mut told = 0;
    loop {
        let has_room = !to_source.is_full() && !to_target.is_full();
        let steps = tokio::select! {
            packet = from_source.next(), if has_room => {
                heard = [Instant::now(), heard[1]];
                passage.take_from_source(packet?)?
            }
            packet = from_target.next() => {
                heard = [heard[0], Instant::now()];
                passage.take_from_target(packet?)?
            }
            written = to_source.flush(), if to_source.has_output() => {
                written?;
                Vec::new()
            }
            written = to_target.flush(), if to_target.has_output() => {
                written?;
                Vec::new()
            }
            _ = beat.tick() => {
                if heard.iter().any(|heard| heard.elapsed() > SILENT_MAX) {
                    return Err(Broken("a broker does not answer any more".to_owned()));
                }
                vec![Step::ToSource(Packet::Pingreq), Step::ToTarget(Packet::Pingreq)]
            }
        };
        for step in steps {
            match step {
                Step::ToSource(packet) => to_source.put(&packet)?,
                Step::ToTarget(packet) => to_target.put(&packet)?,
            }
        }
        if passage.passed > told {
            passed(passage.passed.saturating_sub(told));
            told = passage.passed;
        }
    }
}
