//! Plays a script against one broker, and records what each client receives in each step.
//!
//! A step ends when a barrier message that follows its packets has reached every connected client, and a
//! clean and a persistent observer on every node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use codec::{
    Ack, Disconnect, MessageProperties, Packet, PacketId, ProtocolVersion, Publish, Qos,
    ReasonCode, Subscribe, Subscription, SubscriptionOptions, TopicFilter, TopicName, Unsubscribe,
    Will,
};
use testkit::link::{Link, TICK};
use testkit::{ConnectOptions, wait_until};
use tokio::time::Instant;

use super::script::{Action, Message, Request, Script, Step, WILL_TOPIC};
use crate::harness::bulk;

const IN_TIME: Duration = Duration::from_secs(60);
/// How long a client waits after the barrier for what the other broker has sent.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(20);

/// What a client has received, in order for each key.
pub(super) type Observed = BTreeMap<Key, Vec<String>>;

/// The packets whose order is compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Responses(&'static str),
    Messages {
        topic: String,
        published_qos: String,
    },
}

/// The clients of one script on one broker.
pub(super) struct Player<'a> {
    script: &'a Script,
    addresses: [SocketAddr; 3],
    clients: Vec<Actor>,
    observers: Vec<Actor>,
    barriers: usize,
}

#[derive(Default)]
struct Actor {
    link: Option<Link>,
    /// The first level of the script's topics.
    prefix: String,
    will: Option<Message>,
    last_id: u16,
    /// Responses that have not arrived.
    awaited: usize,
    /// The payloads of all messages so far, barriers included.
    payloads: BTreeSet<Bytes>,
    observed: Observed,
}

impl<'a> Player<'a> {
    pub(super) async fn start(script: &'a Script, addresses: [SocketAddr; 3]) -> Self {
        let actor = || Actor {
            prefix: script.seed.to_string(),
            ..Actor::default()
        };
        let mut observers = Vec::new();
        for (number, address) in addresses.iter().chain(&addresses).enumerate() {
            let id = format!("{}-observer-{number}", script.seed);
            let options = match number < addresses.len() {
                true => ConnectOptions::transient(id, ProtocolVersion::V311),
                false => ConnectOptions::persistent(id, ProtocolVersion::V311),
            };
            let mut observer = actor();
            observer.connect(*address, &options).await;
            observer.request(
                0,
                Request::Subscribe(WILL_TOPIC, SubscriptionOptions::new(Qos::AtLeastOnce)),
            );
            observer.subscribe_to_barriers();
            observer.finish_requests().await;
            observers.push(observer);
        }
        let clients = script.clients.iter().map(|_| actor()).collect();
        Self {
            script,
            addresses,
            clients,
            observers,
            barriers: 0,
        }
    }

    /// Returns what each client has received in a step. Waits a while for what is `wanted`.
    pub(super) async fn play(&mut self, step: &Step, wanted: Option<&[Observed]>) -> Vec<Observed> {
        if let Some(will) = self.act(step).await {
            for observer in &mut self.observers {
                observer.wait_for(&will.payload()).await;
            }
        }
        let observed = std::mem::take(&mut self.clients[step.client].observed);
        self.barrier(step).await;
        // What the barrier's own requests added is not part of the script.
        let acting = &mut self.clients[step.client].observed;
        let late = std::mem::replace(acting, observed).into_iter();
        for (key, messages) in late.filter(|(key, _)| matches!(key, Key::Messages { .. })) {
            acting.entry(key).or_default().extend(messages);
        }
        let deadline = Instant::now() + STRAGGLER_TIMEOUT;
        for (client, wanted) in self.clients.iter_mut().zip(wanted.unwrap_or_default()) {
            while client.observed != *wanted && client.link.is_some() && Instant::now() < deadline {
                client.receive(Instant::now() + TICK).await;
            }
        }
        self.clients
            .iter_mut()
            .map(|it| std::mem::take(&mut it.observed))
            .collect()
    }

    /// Sends the packets of a step, and awaits their responses. Returns the will that this triggers.
    async fn act(&mut self, step: &Step) -> Option<Message> {
        let (actor, client) = (
            &mut self.clients[step.client],
            self.script.clients[step.client],
        );
        let mut triggered = None;
        if let Action::Connect {
            node,
            starts_clean,
            will,
        } = step.action
        {
            let id = format!("{}-{}", self.script.seed, step.client);
            let mut options = match client.is_persistent {
                true => ConnectOptions::persistent(id, client.version).clean_start(starts_clean),
                false => ConnectOptions::transient(id, client.version),
            };
            options.will = will.map(|will| actor.will(will));
            // Whether a client gets the will of the connection that it takes over is a race.
            if actor.will.is_some() {
                actor.link = None;
                let earlier = actor.will.take().unwrap();
                for observer in &mut self.observers {
                    observer.wait_for(&earlier.payload()).await;
                }
            }
            actor.will = will;
            actor.connect(self.addresses[node], &options).await;
        }
        for request in &step.requests {
            actor.request(step.client, *request);
        }
        match step.action {
            Action::Connect { .. } | Action::Continue => actor.finish_requests().await,
            Action::Disconnect => actor.disconnect().await,
            Action::Close => (actor.link, triggered) = (None, actor.will.take()),
        }
        triggered
    }

    async fn barrier(&mut self, step: &Step) {
        self.barriers += 1;
        let payload = Bytes::from(format!("barrier {}", self.barriers));
        let actor = &mut self.clients[step.client];
        if matches!(step.action, Action::Connect { .. }) {
            actor.subscribe_to_barriers();
            actor.finish_requests().await;
        }
        let sender = if actor.link.is_some() {
            actor
        } else {
            &mut self.observers[0]
        };
        // The first is stored after every earlier retained message.
        for (topic, retain) in [("stored", true), ("barrier", false)] {
            let topic = format!("{}-{topic}", sender.prefix);
            let publish = bulk::message(
                &topic,
                Qos::AtLeastOnce,
                sender.next_id().get(),
                payload.clone(),
            );
            sender.send(&Packet::Publish(Publish { retain, ..publish }));
            sender.finish_requests().await;
        }
        let actors = self.clients.iter_mut().chain(&mut self.observers);
        for actor in actors.filter(|it| it.link.is_some()) {
            actor.wait_for(&payload).await;
            actor.send(&Packet::Pingreq);
            actor.finish_requests().await;
        }
    }
}

impl Actor {
    /// Queues CONNECT, so that further packets go out in the same write.
    async fn connect(&mut self, address: SocketAddr, options: &ConnectOptions) {
        let mut link = None;
        wait_until("the broker listens", IN_TIME, async || {
            link = Link::dial(address, options).await;
            link.is_some()
        })
        .await;
        let earlier = std::mem::replace(&mut self.link, link);
        self.awaited = 1;
        if earlier.is_some() {
            self.finish_requests().await;
        }
    }

    /// Reads until the broker closes the connection. What arrives after DISCONNECT was sent is a race.
    async fn disconnect(&mut self) {
        let mut link = self.link.take().unwrap();
        link.queue(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
        let deadline = Instant::now() + IN_TIME;
        while link.receive(deadline).await.is_some() {}
        (self.will, self.awaited) = (None, 0);
    }

    fn request(&mut self, client: usize, request: Request) {
        let packet_id = self.next_id();
        let filter = |filter: &str| match filter.strip_prefix('$') {
            Some(filter) => format!("$share/{client}/{}/{filter}", self.prefix),
            None => format!("{}/{filter}", self.prefix),
        };
        let packet = match request {
            Request::Subscribe(text, options) => subscribe(packet_id, &filter(text), options),
            Request::Unsubscribe(text) => Packet::Unsubscribe(Unsubscribe {
                packet_id,
                user_properties: Vec::new(),
                filters: vec![TopicFilter::try_from(filter(text).as_str()).unwrap()],
            }),
            Request::Publish(message) => {
                let id = if message.qos == Qos::AtMostOnce {
                    0
                } else {
                    packet_id.get()
                };
                let publish =
                    bulk::message(&filter(message.topic), message.qos, id, message.payload());
                Packet::Publish(Publish {
                    retain: message.retain,
                    ..publish
                })
            }
        };
        self.send(&packet);
    }

    fn subscribe_to_barriers(&mut self) {
        let (id, filter) = (self.next_id(), format!("{}-barrier", self.prefix));
        self.send(&subscribe(
            id,
            &filter,
            SubscriptionOptions::new(Qos::AtLeastOnce),
        ));
    }

    fn will(&self, will: Message) -> Will {
        let message = codec::Message {
            topic: TopicName::try_from(format!("{}/{}", self.prefix, will.topic).as_str()).unwrap(),
            payload: will.payload(),
            qos: will.qos,
            retain: will.retain,
            properties: MessageProperties::default(),
        };
        Will {
            message,
            delay_interval_s: 0,
        }
    }

    fn next_id(&mut self) -> PacketId {
        self.last_id += 1;
        PacketId::new(self.last_id).unwrap()
    }

    fn send(&mut self, packet: &Packet) {
        self.awaited += usize::from(!matches!(
            packet,
            Packet::Publish(Publish {
                packet_id: None,
                ..
            })
        ));
        self.link.as_mut().unwrap().queue(packet);
    }

    async fn finish_requests(&mut self) {
        let deadline = Instant::now() + IN_TIME;
        while self.awaited > 0 {
            assert!(
                self.receive(deadline).await,
                "script {}: no response",
                self.prefix
            );
        }
    }

    async fn wait_for(&mut self, payload: &Bytes) {
        let deadline = Instant::now() + IN_TIME;
        while !self.payloads.contains(payload) {
            assert!(
                self.receive(deadline).await,
                "script {}: no {payload:?}",
                self.prefix
            );
        }
    }

    /// Handles one packet. Returns whether one arrived.
    async fn receive(&mut self, deadline: Instant) -> bool {
        let link = self.link.as_mut().unwrap();
        let Some(packet) = link.receive(deadline).await else {
            return false;
        };
        let ack = |id| Ack::new(id, ReasonCode::Success);
        let response = match packet {
            Packet::Publish(publish) => {
                match (publish.qos, publish.packet_id) {
                    (Qos::AtLeastOnce, Some(id)) => link.queue(&Packet::Puback(ack(id))),
                    (_, Some(id)) => link.queue(&Packet::Pubrec(ack(id))),
                    (_, None) => {}
                }
                self.on_message(&publish);
                return true;
            }
            Packet::Pubrel(it) => {
                link.queue(&Packet::Pubcomp(ack(it.packet_id)));
                return true;
            }
            Packet::Pubrec(it) if !it.reason_code.is_error() => {
                link.queue(&Packet::Pubrel(ack(it.packet_id)));
                return true;
            }
            Packet::Pingresp => None,
            Packet::Connack(it) => Some((
                "CONNACK",
                format!("{:?}, present {}", it.reason_code, it.session_present),
            )),
            Packet::Suback(it) => Some(("SUBACK", format!("{:?}", it.reason_codes))),
            Packet::Unsuback(it) => Some(("UNSUBACK", format!("{:?}", it.reason_codes))),
            Packet::Puback(it) => Some(("PUBACK", outcome(it.reason_code))),
            Packet::Pubrec(it) | Packet::Pubcomp(it) => {
                Some(("PUBREC or PUBCOMP", outcome(it.reason_code)))
            }
            other => panic!("script {}: unexpected {other:?}", self.prefix),
        };
        self.awaited -= 1;
        if let Some((name, text)) = response {
            self.observed
                .entry(Key::Responses(name))
                .or_default()
                .push(text);
        }
        true
    }

    fn on_message(&mut self, publish: &Publish) {
        let is_new = self.payloads.insert(publish.payload.clone());
        let topic = publish
            .topic
            .as_ref()
            .unwrap()
            .as_str()
            .strip_prefix(&self.prefix)
            .unwrap();
        // An acknowledgement may not have been recorded when its connection ended.
        if let Some(topic) = topic.strip_prefix('/').filter(|_| is_new || !publish.dup) {
            let payload = String::from_utf8_lossy(&publish.payload);
            let (published, number) = payload.split_once(' ').unwrap_or(("empty", ""));
            let text = format!("{number} at {:?}, retain {}", publish.qos, publish.retain);
            self.observed
                .entry(Key::Messages {
                    topic: topic.to_owned(),
                    published_qos: published.to_owned(),
                })
                .or_default()
                .push(text);
        }
    }
}

impl Message {
    fn payload(&self) -> Bytes {
        self.number.map_or_else(Bytes::new, |number| {
            format!("{:?} {number}", self.qos).into()
        })
    }
}

/// Mosquitto reports "no matching subscribers" for only some messages without one.
fn outcome(code: ReasonCode) -> String {
    format!(
        "{:?}",
        if code.is_error() {
            code
        } else {
            ReasonCode::Success
        }
    )
}

fn subscribe(packet_id: PacketId, filter: &str, options: SubscriptionOptions) -> Packet {
    let filter = TopicFilter::try_from(filter).unwrap();
    Packet::Subscribe(Subscribe {
        packet_id,
        subscription_identifier: None,
        subscriptions: vec![Subscription { filter, options }],
        user_properties: Vec::new(),
    })
}
