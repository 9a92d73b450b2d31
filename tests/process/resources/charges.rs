//! The limits count the memory that a request takes, which may be far more than its size on the wire.

use bytes::{Bytes, BytesMut};
use codec::{
    Packet, PacketId, ProtocolVersion, Publish, Qos, Subscribe, Subscription,
    SubscriptionIdentifier, SubscriptionOptions, TopicFilter,
};
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until, wire};

use crate::harness::bulk::{self, Bulk, message};
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;
const MIB: u64 = 1 << 20;
/// The default sizes of the buffers and caches follow `memory_high`.
const LIMITS: &str = "memory_high = \"410MiB\"";
/// Each test would take several times as much if its cost were not counted.
const GROWTH_BYTES_MAX: u64 = 150 * MIB;

/// One node, and its peak memory before the test.
struct Measured {
    cluster: Cluster,
    peak_before: u64,
}

impl Measured {
    async fn start(name: &'static str) -> Self {
        let options = ClusterOptions {
            nodes: 1,
            limits: LIMITS,
            inflight_max: 100,
            ..options()
        };
        let cluster = Cluster::start(name, options).await;
        Self {
            peak_before: cluster.peak_resident_bytes(1),
            cluster,
        }
    }

    async fn connect(&self, options: &ConnectOptions) -> Bulk {
        Bulk::connect(self.cluster.mqtt(1), options).await
    }

    async fn subscriber(&self, options: &ConnectOptions, filter: &str) -> Bulk {
        let mut subscriber = self.connect(options).await;
        subscriber
            .subscribe(&[filter.to_owned()], Qos::AtLeastOnce)
            .await;
        subscriber
    }

    /// Publishes a QoS 1 message `count` times, and waits for each acknowledgement.
    async fn publish(&self, publish: &Publish, count: u16) {
        let mut publisher = self.connect(&ConnectOptions::transient("pub", V5)).await;
        let ids: Vec<u16> = (1..=count).collect();
        for window in ids.chunks(50) {
            let mut bytes = BytesMut::new();
            for id in window {
                let publish = Publish {
                    packet_id: PacketId::new(*id),
                    ..publish.clone()
                };
                bytes.extend(wire::encode(&Packet::Publish(publish), V5));
            }
            assert!(publisher.write(&bytes).await);
            for _ in window {
                let response = publisher.recv().await;
                assert!(matches!(response, Some(Packet::Puback(_))), "{response:?}");
            }
        }
    }

    async fn buffers_bytes(&self) -> f64 {
        let samples = self.cluster.metrics(1).await;
        let gauge = samples
            .iter()
            .find(|it| it.name == "holdfast_buffers_bytes");
        gauge.map_or(0.0, |it| it.value)
    }

    fn check_growth(&self) {
        let growth = self.cluster.peak_resident_bytes(1) - self.peak_before;
        assert!(growth < GROWTH_BYTES_MAX, "{} MiB", growth / MIB);
    }
}

/// Returns a message of 5 KB on the wire and 64 KB in memory, whose size is 2.
fn with_empty_properties() -> Publish {
    let mut publish = message("t", Qos::AtLeastOnce, 1, Bytes::from_static(b"x"));
    publish.properties.user_properties = vec![Default::default(); 1_024];
    publish
}

/// Subscribes to 4,096 filters that match `a/a/a/a/a/a/a/a/a/a/a/a`, with a Subscription Identifier.
async fn subscribe_overlapping(client: &mut Bulk) -> String {
    const LEVELS: usize = 12;
    let filter = |bits: usize| {
        let level = |at: usize| if bits >> at & 1 == 1 { "+" } else { "a" };
        (0..LEVELS).map(level).collect::<Vec<_>>().join("/")
    };
    let subscriptions = (0..1 << LEVELS).map(|bits| Subscription {
        filter: TopicFilter::try_from(filter(bits).as_str()).unwrap(),
        options: SubscriptionOptions::new(Qos::AtLeastOnce),
    });
    let subscribe = Subscribe {
        packet_id: PacketId::new(1).unwrap(),
        subscription_identifier: SubscriptionIdentifier::new(1),
        subscriptions: subscriptions.collect(),
        user_properties: Vec::new(),
    };
    client.send(&Packet::Subscribe(subscribe)).await;
    assert!(matches!(client.recv().await, Some(Packet::Suback(_))));
    filter(0)
}

#[tokio::test]
async fn empty_user_properties_count_for_a_slow_subscriber() {
    let node = Measured::start("empty_user_properties_count_for_a_slow_subscriber").await;
    let _slow = node
        .subscriber(&ConnectOptions::transient("slow", V5), "t")
        .await;
    node.publish(&with_empty_properties(), 5_000).await;
    node.check_growth();
}

#[tokio::test]
async fn empty_user_properties_count_in_the_caches_of_a_shard() {
    let node = Measured::start("empty_user_properties_count_in_the_caches_of_a_shard").await;
    let offline = ConnectOptions::persistent("offline", V5);
    node.subscriber(&offline, "t").await.disconnect().await;
    let publish = with_empty_properties();
    node.publish(&publish, 5_000).await;
    node.check_growth();
    let received = node.connect(&offline).await.take().await.unwrap();
    assert_eq!(received.properties, publish.properties);
}

#[tokio::test]
async fn subscription_identifiers_count_for_a_slow_subscriber() {
    let node = Measured::start("subscription_identifiers_count_for_a_slow_subscriber").await;
    let mut slow = node.connect(&ConnectOptions::transient("slow", V5)).await;
    let topic = subscribe_overlapping(&mut slow).await;
    let publish = message(&topic, Qos::AtLeastOnce, 1, Bytes::new());
    // 16 KiB of identifiers each: more than the buffers hold, but far less than the queue limits.
    node.publish(&publish, 4_000).await;
    let closed = "holdfast_connections_closed_total";
    wait_until("the subscriber is closed", READY_WITHIN, async || {
        node.cluster.metric(1, closed, ("reason", "overload")).await > 0.5
    })
    .await;
}

#[tokio::test]
async fn deep_filters_cost_little_more_than_their_length() {
    let node = Measured::start("deep_filters_cost_little_more_than_their_length").await;
    for name in ["a", "b"] {
        let mut client = node.connect(&ConnectOptions::persistent(name, V5)).await;
        let deep = |number| format!("{name}{number}{}", "/".repeat(63));
        let filters: Vec<String> = (0..10_000).map(deep).collect();
        client.subscribe(&filters, Qos::AtLeastOnce).await;
    }
    node.check_growth();
}

#[tokio::test]
async fn persistent_devices_that_stop_reading_hold_no_messages_in_memory() {
    let name = "persistent_devices_that_stop_reading_hold_no_messages_in_memory";
    let mut node = Measured::start(name).await;
    let payload = Bytes::from(vec![b'x'; 500_000]);
    // Storing the messages fills the caches and write buffers, even if no device is connected.
    let offline = ConnectOptions::persistent("offline", V5);
    node.subscriber(&offline, "t").await.disconnect().await;
    let publish = message("t", Qos::AtLeastOnce, 1, payload.clone());
    node.publish(&publish, 200).await;
    node.peak_before = node.cluster.peak_resident_bytes(1);
    let mut devices = Vec::new();
    for number in 0..6 {
        let (name, topic) = (format!("device-{number}"), format!("firmware/{number}"));
        let options = ConnectOptions::persistent(name, V5);
        devices.push(node.subscriber(&options, &topic).await);
        let publish = message(&topic, Qos::AtLeastOnce, 1, payload.clone());
        node.publish(&publish, 100).await;
    }
    node.check_growth();
    for _ in 0..100 {
        assert_eq!(devices[0].take().await.unwrap().payload, payload);
    }
}

#[tokio::test]
async fn a_clean_session_that_reads_without_acknowledging_takes_no_buffers() {
    let name = "a_clean_session_that_reads_without_acknowledging_takes_no_buffers";
    let node = Measured::start(name).await;
    let options = ConnectOptions::transient("silent", V5);
    let mut silent = node.subscriber(&options, "t").await;
    let publish = message("t", Qos::AtLeastOnce, 1, vec![b'x'; 500_000].into());
    node.publish(&publish, 40).await;
    wait_until("the unread messages count", READY_WITHIN, async || {
        node.buffers_bytes().await > 5e6
    })
    .await;
    for _ in 0..40 {
        assert!(matches!(silent.recv().await, Some(Packet::Publish(_))));
    }
    wait_until("the buffers are free", READY_WITHIN, async || {
        node.buffers_bytes().await < 1e6
    })
    .await;
}

#[tokio::test]
async fn input_that_takes_many_turns_is_processed_completely_and_in_order() {
    let name = "input_that_takes_many_turns_is_processed_completely_and_in_order";
    let short_turns = ClusterOptions {
        environment: &[("HOLDFAST_TEST_THRESHOLDS", "turn_micros=1")],
        ..options()
    };
    let cluster = Cluster::start(name, short_turns).await;
    let connect = async |node, name| {
        Bulk::connect(cluster.mqtt(node), &ConnectOptions::transient(name, V5)).await
    };
    let mut subscriber = connect(2, "sub").await;
    subscriber.subscribe(&["t".into()], Qos::AtMostOnce).await;
    let numbers = || (0..2_000).map(|number: u32| Bytes::from(number.to_string()));
    let mut burst = BytesMut::new();
    for payload in numbers() {
        let publish = Packet::Publish(message("t", Qos::AtMostOnce, 0, payload));
        burst.extend(wire::encode(&publish, V5));
    }
    let mut publisher = connect(1, "pub").await;
    assert!(publisher.write(&burst).await);
    publisher.disconnect().await;
    for payload in numbers() {
        assert_eq!(subscriber.take().await.unwrap().payload, payload);
    }
    for node in [1, 2] {
        let reached = "holdfast_thresholds_reached_total";
        let turn = ("threshold", "turn_micros");
        assert!(cluster.metric(node, reached, turn).await > 100.0, "{node}");
    }
}

/// Returns the CPU time of a node, in clock ticks.
fn cpu_ticks(cluster: &Cluster) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.process_id(1))).unwrap();
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let user_and_system = fields.split_whitespace().skip(11).take(2);
    user_and_system.map(|it| it.parse::<u64>().unwrap()).sum()
}

#[tokio::test]
async fn many_wildcard_filters_are_searched_in_turns_after_their_suback() {
    let node =
        Measured::start("many_wildcard_filters_are_searched_in_turns_after_their_suback").await;
    let mut client = node.connect(&ConnectOptions::transient("hub", V5)).await;
    for number in 1..=2_000 {
        let mut publish = message(&format!("{number}/v"), Qos::AtLeastOnce, number, "x".into());
        publish.retain = true;
        client.send(&Packet::Publish(publish)).await;
    }
    for _ in 1..=2_000 {
        assert!(matches!(client.recv().await, Some(Packet::Puback(_))));
    }
    // Each of these filters visits every topic, and only the last one finds a message.
    let mut filters: Vec<String> = (0..2_000).map(|number| format!("+/x{number}")).collect();
    filters.push("1/v".to_owned());
    let before = cpu_ticks(&node.cluster);
    client.subscribe(&filters, Qos::AtMostOnce).await;
    let until_suback = cpu_ticks(&node.cluster) - before;
    assert_eq!(client.take().await.unwrap().topic.unwrap().as_str(), "1/v");
    let in_total = cpu_ticks(&node.cluster) - before;
    assert!(until_suback * 3 < in_total, "{until_suback} of {in_total}");
}

#[tokio::test]
async fn small_subscribes_of_many_clients_do_not_pass_the_memory_limit_together() {
    let node =
        Measured::start("small_subscribes_of_many_clients_do_not_pass_the_memory_limit_together")
            .await;
    let mut clients = Vec::new();
    for number in 0..200 {
        clients.push(
            node.connect(&ConnectOptions::persistent(format!("c{number}"), V5))
                .await,
        );
    }
    for (number, client) in clients.iter_mut().enumerate() {
        let filters = Vec::from_iter((0..2_000).map(|it| format!("$share/g/{number}/{it}")));
        let packets = Vec::from_iter(filters.chunks(40).map(|it| bulk::subscribe(V5, it)));
        assert!(client.write(&packets.concat()).await);
    }
    for client in &mut clients {
        for _ in 0..50 {
            assert!(matches!(client.recv().await, Some(Packet::Suback(_))));
        }
    }
    let peak = node.cluster.peak_resident_bytes(1) / MIB;
    assert!(peak < 700, "{peak} MiB");
}
