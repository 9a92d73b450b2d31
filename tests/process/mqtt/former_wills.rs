//! A client's publishes follow the will of its previous connection (section 3.1.4), for every
//! subscriber and in the retained message, whichever nodes fail in between. A device with the will
//! `offline` that publishes `online` on reconnecting appears online to all subscribers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use codec::{Disconnect, Packet, ProtocolVersion, Qos, ReasonCode};
use futures::future::join_all;
use testkit::proxy::Mode;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, Receiver, wait_until};

use crate::harness::exchange::{Sent, publishes, take, text};
use crate::harness::scene::{client_ids, leader_of_some, publisher, sharded, spread_leaders, tag};

const IN_TIME: Duration = Duration::from_secs(30);
const QOS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

/// How the connection before ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Before {
    /// The new one takes it over.
    Open,
    /// The client closes it without a word, just before it connects again.
    Lost,
    /// The client says good-bye, and connects again without waiting.
    GoodBye,
}

#[derive(Debug, Clone)]
struct Device {
    options: ConnectOptions,
    /// It says `online` with this one.
    qos: Qos,
    before: Before,
}

impl Device {
    fn topic(&self) -> String {
        format!("state/{}", self.options.client_id)
    }

    fn payload(&self, state: &str) -> String {
        format!("{}/{state}", self.options.client_id)
    }

    async fn connect(self, address: SocketAddr, cluster: &Cluster) -> Client {
        let will = Sent::new(&self.topic(), self.payload("offline"), Qos::AtLeastOnce);
        let options = self.options.will(will.retained().will(0));
        Client::connect_any(&[address], &options, cluster.history()).await
    }

    /// CONNECT and PUBLISH go out together.
    async fn come_back(
        self,
        addresses: Vec<SocketAddr>,
        before: Option<Client>,
        history: testkit::History,
    ) -> Client {
        let mut open = None;
        match (self.before, before) {
            (Before::Lost, Some(before)) => before.abandon(),
            (Before::GoodBye, Some(mut before)) => {
                before
                    .send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)))
                    .await;
                open = Some(before);
            }
            (_, before) => open = before,
        }
        let mut client = None;
        let mut next = addresses.iter().cycle();
        wait_until("a node takes it", IN_TIME, async || {
            client = self.say_online(*next.next().unwrap(), &history).await;
            client.is_some()
        })
        .await;
        drop(open);
        client.unwrap()
    }

    async fn say_online(&self, address: SocketAddr, history: &testkit::History) -> Option<Client> {
        let ConnectOptions {
            client_id, version, ..
        } = &self.options;
        let mut client = Client::open(address, client_id, *version, history)
            .await
            .ok()?;
        client
            .send(&Packet::Connect(Box::new(self.options.packet())))
            .await;
        let online = Sent::new(&self.topic(), self.payload("online"), self.qos).retained();
        let id = u16::from(self.qos != Qos::AtMostOnce);
        client.send(&online.packet(id, false)).await;
        match client.recv().await {
            Ok(Packet::Connack(connack)) if connack.reason_code == ReasonCode::Success => {}
            _ => return None,
        }
        match self.qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => drop(client.expect_puback(id).await),
            Qos::ExactlyOnce => {
                client.expect_pubrec(id).await;
                client.pubrel(id).await;
                client.expect_pubcomp(id).await;
            }
        }
        Some(client)
    }
}

/// Two dozen of them, in every shard and in both versions.
fn devices(name: &str, befores: &[Before], qos: &[Qos]) -> Vec<Device> {
    let mut devices = Vec::new();
    for before in befores {
        for (version, _, client_id) in client_ids(&format!("fw-{name}-{before:?}"), 4) {
            let options = match devices.len() % 2 {
                0 => ConnectOptions::persistent(client_id, version),
                _ => ConnectOptions::transient(client_id, version),
            };
            let qos = qos[devices.len() / 2 % qos.len()];
            devices.push(Device {
                options,
                qos,
                before: *before,
            });
        }
    }
    devices
}

/// A persistent and a transient subscriber on each of these nodes.
async fn watchers(cluster: &Cluster, name: &str, nodes: &[NodeId]) -> Vec<Receiver> {
    let mut watchers = Vec::new();
    for node in nodes {
        for version in [ProtocolVersion::V311, ProtocolVersion::V5] {
            let id = format!("fw-watch-{name}-{}-{node}", tag(version));
            let options = match version {
                ProtocolVersion::V5 => ConnectOptions::transient(id, version),
                _ => ConnectOptions::persistent(id, version),
            };
            let filters = [("state/#", Qos::ExactlyOnce)];
            let address = vec![cluster.mqtt(*node)];
            watchers.push(Receiver::start(options, address, &filters, cluster.history()).await);
        }
    }
    watchers
}

/// All have seen each device go and come, in this order; who reads now finds it online.
async fn check(cluster: &Cluster, watchers: &[Receiver], devices: &[Device]) {
    for watcher in watchers {
        for device in devices {
            watcher.wait_for(&device.payload("online"), IN_TIME).await;
            let log = watcher.log();
            let of_device = log.messages.iter().map(|message| message.payload.as_str());
            let prefix = device.payload("");
            let mut seen: Vec<&str> = of_device
                .filter_map(|payload| payload.strip_prefix(&prefix))
                .collect();
            // It may have had to say so on two nodes.
            seen.dedup();
            let expected = match device.before {
                Before::GoodBye => &["online"][..],
                Before::Open | Before::Lost => &["offline", "online"],
            };
            assert_eq!(seen, expected, "{} sees {device:?}", watcher.name());
        }
    }
    for node in cluster.running() {
        let options = ConnectOptions::transient(format!("fw-late-{node}"), ProtocolVersion::V5);
        let mut reader =
            Client::connect_any(&[cluster.mqtt(node)], &options, cluster.history()).await;
        let early = reader.subscribe("state/#", Qos::AtMostOnce).await;
        let mut messages = publishes(&early);
        let mut retained = BTreeMap::new();
        loop {
            for message in messages {
                let topic = message.topic.as_ref().unwrap().as_str().to_owned();
                retained.insert(topic, text(&message));
            }
            let is_there = |device: &Device| retained.contains_key(&device.topic());
            if devices.iter().all(is_there) {
                break;
            }
            messages = take(&mut reader, 1).await;
        }
        for device in devices {
            let found = &retained[&device.topic()];
            assert_eq!(*found, device.payload("online"), "on node {node}");
        }
    }
}

/// All devices leave `from`, in their ways, and are back at one of `to`.
async fn move_all(
    cluster: &Cluster,
    devices: &[Device],
    before: Vec<Option<Client>>,
    to: impl Fn(usize) -> Vec<SocketAddr>,
) -> Vec<Client> {
    let moves = devices.iter().zip(before).enumerate();
    let moves = moves.map(|(number, (device, before))| {
        let history = cluster.history().clone();
        device.clone().come_back(to(number), before, history)
    });
    join_all(moves).await
}

async fn connect_all(
    cluster: &Cluster,
    devices: &[Device],
    node: impl Fn(usize) -> NodeId,
) -> Vec<Option<Client>> {
    let mut clients = Vec::new();
    for (number, device) in devices.iter().enumerate() {
        let address = cluster.mqtt(node(number));
        clients.push(Some(device.clone().connect(address, cluster).await));
    }
    clients
}

/// From each node to each, while one of them hears of everything late that the others tell it.
#[tokio::test]
async fn a_device_that_is_back_is_online_for_everybody() {
    let name = "a_device_that_is_back_is_online_for_everybody";
    let options = ClusterOptions {
        proxied: true,
        ..sharded()
    };
    let mut cluster = Cluster::start(name, options).await;
    let watchers = watchers(&cluster, "move", &[1, 2, 3]).await;
    let befores = [Before::Open, Before::Lost, Before::GoodBye];
    let prompt = devices("prompt", &befores, &QOS);
    let node = |number: usize| NodeId::try_from(number % 3 + 1).unwrap();
    let before = connect_all(&cluster, &prompt, node).await;
    let to = |number: usize| vec![cluster.mqtt(node(number / 3 + number))];
    let stay = move_all(&cluster, &prompt, before, to).await;
    check(&cluster, &watchers, &prompt).await;
    // What node 1 sends arrives, what node 2 sends comes late: also the log of the shards that it
    // leads.
    let late = devices("late", &befores, &QOS);
    let before = connect_all(&cluster, &late, |_| 2).await;
    cluster.set_mode(2, 3, Mode::Delay(Duration::from_millis(100)));
    let to = |_: usize| vec![cluster.mqtt(1)];
    let stay_too = move_all(&cluster, &late, before, to).await;
    check(&cluster, &watchers, &late).await;
    drop((stay, stay_too));
}

#[tokio::test]
async fn a_device_is_online_again_whichever_nodes_have_died() {
    let name = "a_device_is_online_again_whichever_nodes_have_died";
    let mut cluster = Cluster::start(name, sharded()).await;
    let home = leader_of_some(&spread_leaders(&cluster).await);
    let [near, far] = cluster.others(home)[..] else {
        panic!("three nodes")
    };
    let there = watchers(&cluster, "there", &[near, far]).await;

    // The leader of some of their shards dies, not their node.
    let led = devices("led", &[Before::Open, Before::Lost], &QOS);
    let before = connect_all(&cluster, &led, |_| near).await;
    // Their own node dies, which leads some of their shards.
    let orphans = devices("orphan", &[Before::Open], &QOS);
    let gone = connect_all(&cluster, &orphans, |_| home).await;
    cluster.kill(home);
    let to = |_: usize| vec![cluster.mqtt(far)];
    let (stay, stay_too) = tokio::join!(
        move_all(&cluster, &led, before, to),
        move_all(&cluster, &orphans, gone, to),
    );
    check(&cluster, &there, &led).await;
    check(&cluster, &there, &orphans).await;
    drop((stay, stay_too));
    cluster.restart_all().await;

    let all = devices("all", &[Before::Open], &QOS[1..]);
    let before = connect_all(&cluster, &all, |number| [near, far][number % 2]).await;
    cluster.kill_all();
    for node in cluster.ids() {
        cluster.restart(node);
    }
    let everywhere = cluster.mqtt_from(near);
    let stay = move_all(&cluster, &all, before, |_| everywhere.clone()).await;
    cluster.wait_ready().await;
    let persistent: Vec<Receiver> = there
        .into_iter()
        .filter(|watcher| watcher.name().contains(tag(ProtocolVersion::V311)))
        .collect();
    check(&cluster, &persistent, &all).await;
    drop(stay);
}

/// What a connection sent at QoS 0 has no acknowledgement. It still comes before its will and
/// before what the client's next connection sends, or not at all.
#[tokio::test]
async fn a_late_message_of_an_older_connection_is_not_the_last_one() {
    let name = "a_late_message_of_an_older_connection_is_not_the_last_one";
    let options = ClusterOptions {
        proxied: true,
        ..sharded()
    };
    let mut cluster = Cluster::start(name, options).await;
    let mut watchers = Vec::new();
    for (kind, filter) in [("all", "late/#"), ("shared", "$share/one/late/#")] {
        let options = ConnectOptions::transient(format!("fw-late-{kind}"), ProtocolVersion::V5);
        let filters = [(filter, Qos::AtMostOnce)];
        let address = vec![cluster.mqtt(3)];
        watchers.push(Receiver::start(options, address, &filters, cluster.history()).await);
    }
    let mut last = publisher(&cluster, 2, "fw-late-last", ProtocolVersion::V5).await;
    cluster.set_mode(2, 3, Mode::Delay(Duration::from_millis(300)));
    let clients = client_ids("fw-late", cluster.shards());
    let mut stay = Vec::new();
    for (number, (version, _, client_id)) in clients.iter().enumerate() {
        let options = match number % 2 {
            0 => ConnectOptions::persistent(client_id, *version),
            _ => ConnectOptions::transient(client_id, *version),
        };
        let message = |state: &str| {
            let topic = format!("late/{client_id}");
            let mut message = Sent::new(&topic, format!("{client_id}/{state}"), Qos::AtMostOnce);
            message.retain = number < clients.len() / 2;
            message
        };
        let is_lost = number / 2 % 2 == 0;
        let first = match is_lost {
            true => options.clone().will(message("new").will(0)),
            false => options.clone(),
        };
        let mut client = Client::connect_any(&[cluster.mqtt(2)], &first, cluster.history()).await;
        message("old").publish(&mut client, 0).await;
        // It has arrived there.
        client.ping_barrier().await;
        if is_lost {
            client.abandon();
            continue;
        }
        client
            .send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)))
            .await;
        client.expect_closed(IN_TIME).await;
        let mut client = Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
        message("new").publish(&mut client, 0).await;
        stay.push(client);
    }
    // Behind everything that node 2 has sent to node 3.
    let behind = Sent::new("late/last", "last", Qos::AtLeastOnce);
    behind.publish(&mut last, 1).await;
    for watcher in watchers {
        watcher.wait_for("last", IN_TIME).await;
        for (_, _, client_id) in &clients {
            let new = format!("{client_id}/new");
            watcher.wait_for(&new, IN_TIME).await;
            let log = watcher.log();
            let of_client = log.messages.iter().rev();
            let mut of_client = of_client.filter(|message| message.payload.starts_with(client_id));
            let newest = of_client.next().unwrap();
            assert_eq!(newest.payload, new, "{}", watcher.name());
        }
    }
}
