//! Several clients write the same retained topics, and subscribers of every kind must end on the stored
//! values (G13).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use codec::{
    Ack, Message, MessageProperties, Packet, PacketId, ProtocolVersion, Publish, Qos, Subscribe,
    Subscription, SubscriptionOptions, Will,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::link::{Closed, Link, READ_BYTES, TICK};
use crate::{ConnectOptions, Random, let_pass};

const LEVELS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];
const V5: ProtocolVersion = ProtocolVersion::V5;
/// All writers use one topic for this long, and never again, so that no later value repairs an error.
const TOPIC_INTERVAL_MS: u64 = 40;

/// The last value of each topic that a subscriber has received on its current connection.
type Values = Arc<Mutex<BTreeMap<String, Bytes>>>;

/// The running clients.
#[derive(Debug)]
pub struct States {
    addresses: Vec<SocketAddr>,
    watchers: Vec<(String, Values)>,
    watching: JoinSet<()>,
    writing: JoinSet<()>,
}

impl States {
    /// Starts six subscribers and four writers. Writers reconnect, take themselves over and leave wills.
    #[must_use]
    pub fn start(addresses: Vec<SocketAddr>, seed: u64) -> Self {
        let mut states = Self {
            addresses,
            watchers: Vec::new(),
            watching: JoinSet::new(),
            writing: JoinSet::new(),
        };
        for (number, qos) in LEVELS.into_iter().cycle().take(6).enumerate() {
            let name = format!("watcher-{number}-qos-{}", qos.as_u8());
            let (options, values) = (
                session(&name, number < 3).clean_start(true),
                Values::default(),
            );
            states.addresses.rotate_left(number % 2);
            states.watching.spawn(watch(
                states.addresses.clone(),
                options,
                qos,
                Arc::clone(&values),
            ));
            states.watchers.push((name, values));
        }
        let started = Instant::now();
        for number in 0..4 {
            let options = session(&format!("writer-{number}"), number < 2).clean_start(true);
            states.writing.spawn(write(
                states.addresses.clone(),
                options,
                started,
                Random::new(seed ^ number),
            ));
        }
        states
    }

    /// Closes the sockets of the writers, whose wills follow.
    pub fn stop_writing(&mut self) {
        self.writing.abort_all();
    }

    /// Waits until every subscriber has the values that a new subscription reads, and returns their number.
    ///
    /// # Errors
    /// A difference remains after `limit`.
    ///
    /// # Panics
    /// A subscriber has panicked.
    pub async fn agree(&self, limit: Duration) -> Result<usize, String> {
        let (deadline, mut pause) = (Instant::now() + limit, 4 * TICK);
        loop {
            let stored = Values::default();
            let reading = watch(
                self.addresses.clone(),
                session("reader", false),
                Qos::AtMostOnce,
                Arc::clone(&stored),
            );
            tokio::select! {
                () = reading => {}
                () = let_pass(pause) => pause += 4 * TICK,
            }
            let stored = stored.lock().unwrap();
            match self.difference(&stored) {
                None => return Ok(stored.len()),
                Some(difference) if Instant::now() > deadline => return Err(difference),
                Some(_) => {}
            }
        }
    }

    fn difference(&self, stored: &BTreeMap<String, Bytes>) -> Option<String> {
        for (name, values) in &self.watchers {
            let values = values.lock().unwrap();
            for topic in values.keys().chain(stored.keys()) {
                let (last, wanted) = (values.get(topic), stored.get(topic));
                if last != wanted {
                    return Some(format!(
                        "{name} ends on {last:?} for {topic}, but {wanted:?} is stored"
                    ));
                }
            }
        }
        None
    }
}

fn session(client_id: &str, is_persistent: bool) -> ConnectOptions {
    let options = if is_persistent {
        ConnectOptions::persistent(client_id, V5)
    } else {
        ConnectOptions::transient(client_id, V5)
    };
    options.keep_alive_s(0)
}

async fn watch(addresses: Vec<SocketAddr>, options: ConnectOptions, qos: Qos, values: Values) {
    for address in addresses.into_iter().cycle() {
        if let Ok((mut link, _)) = Link::open(address, &options).await {
            values.lock().unwrap().clear();
            link.queue(&Packet::Subscribe(Subscribe {
                packet_id: PacketId::new(1).unwrap(),
                subscription_identifier: None,
                user_properties: Vec::new(),
                subscriptions: vec![Subscription {
                    filter: "states/#".try_into().unwrap(),
                    options: SubscriptionOptions::new(qos),
                }],
            }));
            while serve(&mut link, &values, Instant::now() + 20 * TICK)
                .await
                .is_ok()
            {}
        }
        let_pass(TICK).await;
    }
}

/// Records values and completes handshakes until the deadline.
async fn serve(link: &mut Link, values: &Values, deadline: Instant) -> Result<(), Closed> {
    while Instant::now() < deadline {
        link.exchange(READ_BYTES, deadline).await?;
        while let Some(packet) = link.next_packet() {
            if let Packet::Publish(publish) = packet {
                let topic = publish.topic.unwrap().as_str().to_owned();
                let mut values = values.lock().unwrap();
                if publish.payload.is_empty() {
                    values.remove(&topic)
                } else {
                    values.insert(topic, publish.payload)
                };
                let acknowledge = if publish.qos == Qos::ExactlyOnce {
                    Packet::Pubrec
                } else {
                    Packet::Puback
                };
                if let Some(id) = publish.packet_id {
                    link.queue(&acknowledge(Ack::success(id)));
                }
            } else if let Packet::Pubrec(ack) = packet {
                link.queue(&Packet::Pubrel(Ack::success(ack.packet_id)));
            } else if let Packet::Pubrel(ack) = packet {
                link.queue(&Packet::Pubcomp(Ack::success(ack.packet_id)));
            } else if matches!(packet, Packet::Suback(it) if it.reason_codes[0].is_error()) {
                return Err(Closed);
            }
        }
    }
    Ok(())
}

fn value(interval: u64, random: &mut Random) -> Message {
    let qos = *random.choose(&LEVELS);
    let payload = format!("{} at QoS {}", random.below(1_000_000), qos.as_u8());
    Message {
        topic: format!("states/{interval}").as_str().try_into().unwrap(),
        payload: if random.below(10) == 0 {
            Bytes::new()
        } else {
            payload.into()
        },
        qos,
        retain: true,
        properties: MessageProperties::default(),
    }
}

async fn write(
    addresses: Vec<SocketAddr>,
    options: ConnectOptions,
    started: Instant,
    mut random: Random,
) {
    let now = || u64::try_from(started.elapsed().as_millis()).unwrap() / TOPIC_INTERVAL_MS;
    let mut former = None;
    loop {
        let last = now() + random.below(20);
        let will = Will {
            message: value(last, &mut random),
            delay_interval_s: 0,
        };
        let opened = Link::open(*random.choose(&addresses), &options.clone().will(will)).await;
        drop(former.take());
        let Ok((mut link, _)) = opened else {
            let_pass(TICK).await;
            continue;
        };
        for id in 1.. {
            let (interval, message) = (now(), value(now(), &mut random));
            link.queue(&Packet::Publish(Publish {
                dup: false,
                qos: message.qos,
                retain: true,
                topic: Some(message.topic),
                packet_id: PacketId::new(id).filter(|_| message.qos != Qos::AtMostOnce),
                topic_alias: None,
                subscription_identifiers: Vec::new(),
                properties: message.properties,
                payload: message.payload,
            }));
            if random.below(4) == 0 {
                continue;
            }
            let next = started + Duration::from_millis((interval + 1) * TOPIC_INTERVAL_MS);
            if serve(&mut link, &Values::default(), next).await.is_err() || now() >= last {
                break;
            }
        }
        // The next connection takes this one over, or follows its end.
        former = (random.below(2) == 0).then_some(link);
    }
}
