//! A client's QoS 2 messages stay in order when it changes between a persistent and a transient
//! session, although the two kinds send them by different routes (G4).

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use futures::future::join_all;
use testkit::cluster::READY_WITHIN;
use testkit::proxy::Mode;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, Outgoing, Receiver, wait_until};

use crate::harness::scene::{client_ids, sharded};

const IN_TIME: Duration = Duration::from_secs(30);
/// Longer than a reconnection takes, shorter than the election timeout.
const SLOW: Mode = Mode::Delay(Duration::from_millis(300));

/// Publishers connect to node 1 and belong to a shard that node 2 leads, so their direct route to
/// node 3 is the link from node 1, and their outbox route is the link from node 2.
struct Scene {
    cluster: Cluster,
    publishers: Vec<(ProtocolVersion, String)>,
    /// On node 3: a transient one, and a persistent one in each shard.
    subscribers: Vec<Receiver>,
}

impl Scene {
    async fn start(name: &'static str) -> Self {
        let options = ClusterOptions {
            proxied: true,
            ..sharded()
        };
        let cluster = Cluster::start(name, options).await;
        let mut leaders = cluster.leaders().await;
        wait_until("every node leads a shard", READY_WITHIN, async || {
            leaders = cluster.leaders().await;
            (1..=3).all(|node| leaders.values().any(|leader| *leader == node))
        })
        .await;
        let publishers = client_ids("publisher", cluster.shards()).into_iter();
        let publishers = publishers.filter(|(_, shard, _)| leaders[shard] == 2);
        let publishers = publishers.map(|(version, _, id)| (version, id)).collect();
        let persistent = client_ids("subscriber", cluster.shards()).into_iter();
        let persistent = persistent.map(|(version, _, id)| ConnectOptions::persistent(id, version));
        let transient = ConnectOptions::transient("subscriber", ProtocolVersion::V5);
        let mut subscribers = Vec::new();
        for options in persistent.chain([transient]) {
            let (address, filters) = (vec![cluster.mqtt(3)], [("order", Qos::ExactlyOnce)]);
            subscribers.push(Receiver::start(options, address, &filters, cluster.history()).await);
        }
        Self {
            cluster,
            publishers,
            subscribers,
        }
    }

    async fn connect(&self, options: ConnectOptions) -> Client {
        Client::connect_any(&[self.cluster.mqtt(1)], &options, self.cluster.history()).await
    }

    /// Waits until everything that node 1 has sent directly has reached the subscribers.
    async fn flush(&self) {
        let options = ConnectOptions::transient("last", ProtocolVersion::V5);
        self.connect(options)
            .await
            .publish_qos2(1, "order", "last/0")
            .await;
        for subscriber in &self.subscribers {
            subscriber.wait_for("last/0", IN_TIME).await;
        }
    }

    async fn assert_order(&self) {
        let mut reordered = Vec::new();
        for subscriber in &self.subscribers {
            for (_, id) in &self.publishers {
                for number in 0..2 {
                    subscriber
                        .wait_for(&format!("{id}/{number}"), IN_TIME)
                        .await;
                }
                if subscriber.sequence(id) != [0, 1] {
                    reordered.push((id, subscriber.name()));
                }
            }
        }
        assert!(reordered.is_empty(), "{reordered:?}");
    }
}

/// [MQTT-4.6.0-5]
#[tokio::test]
async fn a_transient_session_does_not_overtake_the_persistent_one_before_it() {
    let name = "a_transient_session_does_not_overtake_the_persistent_one_before_it";
    let mut scene = Scene::start(name).await;
    scene.cluster.set_mode(2, 3, SLOW);
    let change = async |(version, id): &(ProtocolVersion, String)| {
        let mut old = scene
            .connect(ConnectOptions::persistent(id, *version))
            .await;
        old.publish_qos2(1, "order", &format!("{id}/0")).await;
        old.disconnect().await;
        let mut new = scene.connect(ConnectOptions::transient(id, *version)).await;
        new.publish_qos2(1, "order", &format!("{id}/1")).await;
    };
    join_all(scene.publishers.iter().map(change)).await;
    scene.assert_order().await;
}

/// [MQTT-4.6.0-5]
#[tokio::test]
async fn a_persistent_session_does_not_overtake_the_transient_one_before_it() {
    let name = "a_persistent_session_does_not_overtake_the_transient_one_before_it";
    let mut scene = Scene::start(name).await;
    scene.cluster.set_mode(1, 3, SLOW);
    let change = async |(version, id): &(ProtocolVersion, String)| {
        let mut old = scene.connect(ConnectOptions::transient(id, *version)).await;
        let first = Outgoing {
            id: 1,
            dup: false,
            qos: Qos::ExactlyOnce,
            topic: "order",
            payload: &format!("{id}/0"),
        };
        old.publish(&first).await;
        // The node has sent the message on, and does not yet have its receipts.
        old.ping_barrier().await;
        let mut new = scene
            .connect(ConnectOptions::persistent(id, *version))
            .await;
        new.publish_qos2(1, "order", &format!("{id}/1")).await;
    };
    join_all(scene.publishers.iter().map(change)).await;
    scene.flush().await;
    let transient = scene.subscribers.pop().unwrap();
    scene.assert_order().await;
    for (_, id) in &scene.publishers {
        transient.wait_for(&format!("{id}/1"), IN_TIME).await;
        // The first message was never acknowledged, and node 3 drops it if the takeover's fence arrives first.
        let sequence = transient.sequence(id);
        assert!(sequence == [0, 1] || sequence == [1], "{id}: {sequence:?}");
    }
}
