//! One connection of a client that publishes and subscribes at random, regardless of its rights.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use codec::{
    Ack, Message, MessageProperties, Packet, PacketId, ProtocolVersion, Publish, Qos, ReasonCode,
    Subscribe, Subscription, SubscriptionOptions, TopicFilter, TopicName, Will,
};
use testkit::recording::{End, Recording};
use testkit::{ConnectOptions, Outgoing, Random};
use tokio::time::{Instant, timeout, timeout_at};

use super::edits::{LOBBY, TOPICS, USERS};
use super::{one_in, up_to_ms};
use crate::wire::{Address, Name, Wire};

/// Longer than `mqtt.connect_timeout`, and than a node is stopped.
const CONNACK_WITHIN: Duration = Duration::from_secs(20);
/// The longest pause between two requests of a client.
const PAUSE_MAX_MS: u64 = 200;
/// Filters that are wider than one topic, and so may be denied in part.
const WILDCARDS: [&str; 4] = ["t/#", "t/+", "#", "$share/g/t/+"];

/// Numbers all connections, which makes client IDs and payloads unique.
static CONNECTIONS: AtomicU32 = AtomicU32::new(1);

/// The kind of session of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A new transient session.
    Transient,
    /// A new session with a will. MQTT 3.1.1 has no delay.
    Mortal { topic: &'static str, delay_s: u32 },
    /// Resumes the persistent session of its user.
    Keeper,
    /// Discards the persistent session of its user, if it is admitted.
    Intruder,
    /// Resumes a persistent session for this node, and only subscribes to `#`.
    Observer,
}

/// The parameters of a connection.
#[derive(Debug, Clone)]
pub(super) struct Visit {
    pub(super) address: Address,
    /// The username and password; `None` for an anonymous client.
    pub(super) credentials: Option<(String, String)>,
    pub(super) version: ProtocolVersion,
    pub(super) role: Role,
    /// The time from CONNACK until the client closes the socket, without DISCONNECT.
    pub(super) lifetime: Duration,
}

impl Visit {
    /// Opens a connection and sends CONNECT. Returns `None` if the node does not listen.
    pub(super) async fn open(&self, recording: &Recording, seed: u64) -> Option<Connection> {
        let number = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        let options = self.options(number);
        let name = Name {
            client: Arc::from(options.client_id.as_str()),
            connection: number,
            version: self.version,
        };
        let mut wire = Wire::open_from(self.source(), self.address, name, recording).await?;
        wire.send(Packet::Connect(Box::new(options.packet()))).await;
        Some(Connection {
            wire,
            number,
            role: self.role,
            lifetime: self.lifetime,
            is_persistent: options.is_persistent(),
            packet_id: 0,
            random: Random::new(seed),
        })
    }

    fn user(&self) -> &str {
        let credentials = self.credentials.as_ref();
        credentials.map_or("anonymous", |(user, _)| user.as_str())
    }

    /// One address per user, so that the failed logins of one do not throttle the others.
    fn source(&self) -> Ipv4Addr {
        let found = (2..).zip(USERS).find(|(_, user)| *user == self.user());
        Ipv4Addr::new(127, 0, 1, found.map_or(1, |(host, _)| host))
    }

    fn options(&self, number: u32) -> ConnectOptions {
        let (user, version) = (self.user(), self.version);
        let new = ConnectOptions::transient(format!("{user}-{number}"), version);
        let options = match self.role {
            Role::Transient => new,
            Role::Mortal { topic, delay_s } => {
                let will = Will {
                    message: Message {
                        topic: TopicName::try_from(topic).expect("a legal topic"),
                        payload: format!("{number}-will").into(),
                        qos: Qos::AtLeastOnce,
                        retain: false,
                        properties: MessageProperties::default(),
                    },
                    delay_interval_s: delay_s,
                };
                // The end of the session would cut the delay short.
                new.will(will).session_expiry_s(2 * delay_s)
            }
            Role::Keeper => ConnectOptions::persistent(user, version),
            Role::Intruder => ConnectOptions::transient(user, version),
            Role::Observer => {
                ConnectOptions::persistent(format!("{user}-at-{}", self.address.node), version)
            }
        };
        ConnectOptions {
            credentials: self.credentials.clone(),
            ..options
        }
    }
}

/// A connection on which CONNECT was sent.
pub(super) struct Connection {
    wire: Wire,
    number: u32,
    role: Role,
    lifetime: Duration,
    is_persistent: bool,
    packet_id: u16,
    random: Random,
}

impl Connection {
    /// Sends requests without waiting for CONNACK, so that they are the first that the node
    /// processes on this connection.
    pub(super) async fn pipeline(&mut self) {
        self.publish(LOBBY).await;
        for topic in TOPICS {
            self.publish(topic).await;
        }
        self.subscribe_at_random().await;
    }

    /// Returns the reason code of CONNACK, or `None` if there is none.
    pub(super) async fn connack(&mut self) -> Option<ReasonCode> {
        let packet = timeout(CONNACK_WITHIN, self.wire.recv()).await.ok()?.ok()?;
        match &*packet {
            Packet::Connack(connack) => Some(connack.reason_code),
            other => panic!("connection {}: {other:?} instead of CONNACK", self.number),
        }
    }

    /// Uses the connection if `connack` admits it, and closes it.
    pub(super) async fn finish(mut self, connack: Option<ReasonCode>) {
        let end = match connack {
            Some(ReasonCode::Success) => self.live().await,
            Some(_) => End::Closed,
            None => End::Unanswered,
        };
        assert_ne!(end, End::Malformed, "connection {}", self.number);
        self.wire.end(end);
    }

    async fn live(&mut self) -> End {
        let until = Instant::now() + self.lifetime;
        let mut next_request = Instant::now();
        if self.role == Role::Observer {
            self.subscribe("#", Qos::AtLeastOnce).await;
            next_request = until;
        } else {
            self.subscribe_at_random().await;
        }
        while Instant::now() < until {
            if Instant::now() >= next_request {
                self.request().await;
                next_request = Instant::now() + up_to_ms(&mut self.random, PAUSE_MAX_MS);
            }
            match timeout_at(next_request.min(until), self.wire.recv()).await {
                Ok(Ok(packet)) => self.respond(&packet).await,
                Ok(Err(end)) => return end,
                Err(_) => {}
            }
        }
        End::Dropped
    }

    async fn respond(&mut self, packet: &Packet) {
        let response = match packet {
            Packet::Publish(Publish {
                packet_id: Some(id),
                ..
            }) => Packet::Puback(Ack::success(*id)),
            Packet::Pubrec(ack) if !ack.reason_code.is_error() => {
                Packet::Pubrel(Ack::success(ack.packet_id))
            }
            _ => return,
        };
        self.wire.send(response).await;
    }

    async fn request(&mut self) {
        if one_in(&mut self.random, 6) {
            self.subscribe_at_random().await;
        } else {
            let topic = self.topic();
            self.publish(topic).await;
        }
    }

    fn topic(&mut self) -> &'static str {
        if one_in(&mut self.random, 8) {
            return LOBBY;
        }
        self.random.choose::<&str>(&TOPICS)
    }

    async fn publish(&mut self, topic: &str) {
        let qos = match self.random.below(4) {
            0 => Qos::AtMostOnce,
            // A resumed session could mistake a reused packet ID for a retransmission.
            1 if !self.is_persistent => Qos::ExactlyOnce,
            _ => Qos::AtLeastOnce,
        };
        let id = self.next_packet_id().get();
        let payload = format!("{}-{id}", self.number);
        let outgoing = Outgoing {
            id,
            dup: false,
            qos,
            topic,
            payload: &payload,
        };
        let publish = Publish {
            retain: one_in(&mut self.random, 8),
            ..outgoing.packet()
        };
        self.wire.send(Packet::Publish(publish)).await;
    }

    async fn subscribe_at_random(&mut self) {
        let filter = match self.random.below(4) {
            0 => (*self.random.choose(&WILDCARDS)).to_owned(),
            1 => format!("$share/g/{}", self.topic()),
            _ => self.topic().to_owned(),
        };
        let qos = *self.random.choose(&[Qos::AtMostOnce, Qos::AtLeastOnce]);
        self.subscribe(&filter, qos).await;
    }

    async fn subscribe(&mut self, filter: &str, qos: Qos) {
        let subscribe = Subscribe {
            packet_id: self.next_packet_id(),
            subscription_identifier: None,
            user_properties: Vec::new(),
            subscriptions: vec![Subscription {
                filter: TopicFilter::try_from(filter).expect("a legal filter"),
                options: SubscriptionOptions::new(qos),
            }],
        };
        self.wire.send(Packet::Subscribe(subscribe)).await;
    }

    fn next_packet_id(&mut self) -> PacketId {
        self.packet_id += 1;
        PacketId::new(self.packet_id).expect("it is not 0")
    }
}
