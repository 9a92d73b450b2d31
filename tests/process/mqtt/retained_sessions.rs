//! A session receives every retained message of its subscription once, even if the connection is
//! lost partway: on the same node, on another node, and after `kill -9` of its node or of all nodes
//! [MQTT-3.3.1-9].

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{ProtocolVersion, Qos, RetainHandling, SubscriptionOptions};
use testkit::{Client, Cluster, ConnectOptions, NodeId, VERSIONS, wait_until};

use crate::harness::exchange::{Sent, Taker, text};
use crate::harness::scene::{all_of, client_ids, publisher, sharded, tag};

const TOPICS: usize = 300;
/// After so many messages the connection is lost.
const TAKEN: usize = 50;
const IN_TIME: Duration = Duration::from_secs(30);
/// From here on sessions keep what is left to read.
const CLUSTER_VERSION: f64 = 4.0;

/// A cluster with retained messages at QoS 1 and 2, whose members know that they are all new.
async fn start(name: &'static str) -> Cluster {
    let cluster = Cluster::start(name, sharded()).await;
    let mut sources = Vec::new();
    for part in 0..4_usize {
        let (node, id) = (cluster.ids()[part % 3], format!("rs-{part}"));
        sources.push((
            part,
            publisher(&cluster, node, &id, ProtocolVersion::V5).await,
        ));
    }
    let stored = sources.into_iter().map(|(part, mut source)| async move {
        for number in (part..TOPICS).step_by(4) {
            let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][number / 4 % 2];
            let sent = Sent::new(&format!("rs/{number}"), number.to_string(), qos);
            sent.retained().publish(&mut source, 1).await;
        }
    });
    all_of(stored).await;
    for node in cluster.ids() {
        wait_until("every member is known to be new", IN_TIME, async || {
            let samples = cluster.metrics(node).await;
            let version = |sample: &testkit::http::Sample| {
                sample.name == "holdfast_cluster_version" && sample.value >= CLUSTER_VERSION
            };
            samples.iter().any(version)
        })
        .await;
    }
    cluster
}

/// One session, over all its connections.
struct Subscriber {
    options: ConnectOptions,
    client: Client,
    taker: Taker,
}

impl Subscriber {
    async fn connect(cluster: &Cluster, node: NodeId, options: ConnectOptions) -> Self {
        let address = [cluster.mqtt(node)];
        let client = Client::connect_any(&address, &options, cluster.history()).await;
        Self {
            options,
            client,
            taker: Taker::default(),
        }
    }

    /// Takes so many packets, and completes no handshake more than that.
    async fn take(&mut self, packets: usize) {
        for _ in 0..packets {
            let packet = self.client.recv().await.unwrap();
            self.taker.on_packet(&mut self.client, packet).await;
        }
    }

    /// Subscribes, and takes the first messages.
    async fn begin(&mut self) {
        for packet in self.client.subscribe("rs/#", Qos::ExactlyOnce).await {
            self.taker.on_packet(&mut self.client, packet).await;
        }
        while self.taker.messages.len() < TAKEN {
            self.take(1).await;
        }
    }

    /// Loses its connection and comes back, without a word about the subscription.
    async fn come_back(self, cluster: &Cluster, node: NodeId) -> Self {
        self.client.abandon();
        let again = Self::connect(cluster, node, self.options).await;
        assert!(
            again.client.session_present(),
            "{}",
            again.options.client_id
        );
        Self {
            taker: self.taker,
            ..again
        }
    }

    /// The same before anybody has noticed that the former connection is lost.
    async fn take_over(self, cluster: &Cluster, node: NodeId) -> Self {
        let again = Self::connect(cluster, node, self.options).await;
        self.client.abandon();
        Self {
            taker: self.taker,
            ..again
        }
    }

    /// Takes until everything has come; a message that comes twice is a repeat at QoS 1 and says
    /// so.
    async fn check(&mut self, source: &mut Client) {
        let name = self.options.client_id.clone();
        let topic = format!("rs/{name}");
        let all = |messages: &[codec::Publish]| {
            let seen: BTreeSet<String> = messages.iter().map(text).collect();
            seen.len() >= TOPICS
        };
        let what = format!("all retained messages for {name}");
        self.taker.take_until(&mut self.client, &what, all).await;
        let end = Sent::new(&topic, "end", Qos::AtLeastOnce);
        end.publish(source, 1).await;
        let is_over = |messages: &[codec::Publish]| messages.iter().any(|m| text(m) == "end");
        self.taker
            .take_until(&mut self.client, "end", is_over)
            .await;
        let mut seen = BTreeSet::new();
        for message in &self.taker.messages {
            let Ok(number) = text(message).parse::<usize>() else {
                continue;
            };
            let may_repeat = message.dup && message.qos == Qos::AtLeastOnce;
            assert!(seen.insert(number) || may_repeat, "{name}: {message:?}");
            assert!(message.retain, "{name}: {message:?}");
        }
        assert_eq!(seen, (0..TOPICS).collect(), "{name}");
    }
}

fn session(name: &str, version: ProtocolVersion) -> ConnectOptions {
    let options = ConnectOptions::persistent(format!("{name}-{}", tag(version)), version);
    match version {
        ProtocolVersion::V5 => options.receive_maximum(10),
        ProtocolVersion::V31 | ProtocolVersion::V311 => options,
    }
}

#[tokio::test]
async fn a_session_gets_the_rest_of_the_retained_messages_on_its_next_connection() {
    let name = "a_session_gets_the_rest_of_the_retained_messages_on_its_next_connection";
    let mut cluster = start(name).await;
    let mut source = publisher(&cluster, 1, "rs-end", ProtocolVersion::V5).await;
    // Where a session begins, and where it goes on.
    for (how, from, to) in [("same", 2, 2), ("other", 2, 3), ("killed", 3, 1)] {
        let mut sessions = Vec::new();
        for version in VERSIONS {
            let options = session(&format!("rs-{how}"), version);
            let mut subscriber = Subscriber::connect(&cluster, from, options).await;
            subscriber.begin().await;
            sessions.push(subscriber);
        }
        if how == "killed" {
            cluster.kill(from);
        }
        for subscriber in sessions {
            let mut subscriber = subscriber.come_back(&cluster, to).await;
            subscriber.check(&mut source).await;
        }
    }
    cluster.restart_all().await;
    let mut sessions = Vec::new();
    for version in VERSIONS {
        let options = session("rs-all", version);
        let mut subscriber = Subscriber::connect(&cluster, 2, options).await;
        subscriber.begin().await;
        sessions.push(subscriber);
    }
    cluster.kill_all();
    cluster.restart_all().await;
    let mut source = publisher(&cluster, 1, "rs-end-2", ProtocolVersion::V5).await;
    for subscriber in sessions {
        let mut subscriber = subscriber.come_back(&cluster, 3).await;
        subscriber.check(&mut source).await;
    }
}

#[tokio::test]
async fn a_connection_that_is_lost_again_and_again_loses_and_repeats_no_retained_message() {
    let name = "a_connection_that_is_lost_again_and_again_loses_and_repeats_no_retained_message";
    let mut cluster = start(name).await;
    let mut source = publisher(&cluster, 1, "rs-end", ProtocolVersion::V5).await;
    for (version, shard, client_id) in client_ids("rs-often", cluster.shards()) {
        let options = session(&client_id, version);
        let node = 1 + shard % 3;
        let mut subscriber = Subscriber::connect(&cluster, node, options).await;
        let client = &mut subscriber.client;
        for packet in client.subscribe("rs/#", Qos::ExactlyOnce).await {
            subscriber.taker.on_packet(client, packet).await;
        }
        for round in 0..6 {
            let packets = usize::try_from(cluster.random().below(40)).unwrap();
            let node = 1 + NodeId::try_from(cluster.random().below(3)).unwrap();
            // The first time it leaves with its SUBACK, perhaps before anything is read.
            subscriber = match round % 2 {
                0 => subscriber.come_back(&cluster, node).await,
                _ => subscriber.take_over(&cluster, node).await,
            };
            subscriber.take(packets).await;
        }
        subscriber.check(&mut source).await;
    }
}

/// [MQTT-3.3.1-10] speaks of subscriptions that are there. Whoever got no SUBACK does not know of
/// his.
#[tokio::test]
async fn who_got_no_suback_and_subscribes_again_gets_what_is_stored() {
    let name = "who_got_no_suback_and_subscribes_again_gets_what_is_stored";
    let cluster = start(name).await;
    for (_, shard, client_id) in client_ids("rs-suback", cluster.shards()) {
        let options = ConnectOptions::persistent(client_id, ProtocolVersion::V5);
        let node = 1 + shard % 3;
        let mut subscriber = Subscriber::connect(&cluster, node, options).await;
        let wanted = SubscriptionOptions {
            retain_handling: RetainHandling::SendIfNew,
            ..SubscriptionOptions::new(Qos::AtLeastOnce)
        };
        subscriber
            .client
            .send_subscribe_with("rs/#", wanted, None)
            .await;
        subscriber.client.ping_barrier().await;
        let node = 1 + (shard + 1) % 3;
        let mut subscriber = subscriber.come_back(&cluster, node).await;
        let client = &mut subscriber.client;
        for packet in client.subscribe_with("rs/#", wanted, None).await {
            subscriber.taker.on_packet(client, packet).await;
        }
        let all = |messages: &[codec::Publish]| {
            let seen: BTreeSet<String> = messages.iter().map(text).collect();
            seen.len() >= TOPICS
        };
        let what = "all retained messages";
        subscriber.taker.take_until(client, what, all).await;
    }
}
