//! Retained and plain messages stay in order during a rolling upgrade.

use std::cell::Cell;

use codec::{ProtocolVersion, Qos};
use serde_json::json;
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, wait_until};

use super::rolling_upgrade::PREVIOUS;
use crate::cli::commands::{ask, ask_json};
use crate::harness::exchange::{Sent, take, texts};
use crate::harness::scene::{options, payloads, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;

/// A publisher on one node, and a subscriber of each kind on another.
struct Traffic {
    topic: String,
    source: Client,
    hubs: Vec<Client>,
}

impl Traffic {
    async fn connect(cluster: &Cluster, from: NodeId, to: NodeId) -> Self {
        let (topic, mut hubs) = (format!("{from}-{to}"), Vec::new());
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
            let name = format!("{topic}-{qos:?}");
            for options in [
                ConnectOptions::persistent(format!("{name}-p"), V5),
                ConnectOptions::transient(name, V5),
            ] {
                let mut hub =
                    Client::connect_any(&[cluster.mqtt(to)], &options, cluster.history()).await;
                hub.subscribe(&topic, qos).await;
                hubs.push(hub);
            }
        }
        let source = publisher(cluster, from, &topic, V5).await;
        Self {
            topic,
            source,
            hubs,
        }
    }

    async fn check_burst(&mut self) {
        let sent = payloads("n", 0..30);
        for (id, payload) in (1..).zip(&sent) {
            let plain = Sent::new(&self.topic, payload, Qos::AtLeastOnce);
            let message = if id % 3 == 0 { plain } else { plain.retained() };
            self.source.send(&message.packet(id, false)).await;
        }
        for id in 1..=30 {
            self.source.expect_puback(id).await;
        }
        for hub in &mut self.hubs {
            assert_eq!(texts(&take(hub, sent.len()).await), sent);
        }
    }

    async fn check_during(&mut self, change: impl Future<Output = ()>) {
        let is_done = Cell::new(false);
        let bursts = async {
            while !is_done.get() {
                self.check_burst().await;
            }
            self.check_burst().await;
        };
        tokio::join!(bursts, async {
            change.await;
            is_done.set(true);
        });
    }
}

#[tokio::test]
#[ignore = "make test-upgrade"]
async fn retained_values_stay_in_order_through_an_upgrade() {
    let name = "retained_values_stay_in_order_through_an_upgrade";
    let Some(binary) = PREVIOUS.binary(name) else {
        return;
    };
    for shards in [1, 4] {
        let mut cluster = Cluster::start(
            name,
            ClusterOptions {
                binary: binary.clone(),
                shards,
                ..options()
            },
        )
        .await;
        for (upgraded, from, to) in [(1, 2, 3), (2, 3, 1), (3, 1, 2)] {
            let mut traffic = Traffic::connect(&cluster, from, to).await;
            let upgrade = async {
                cluster.terminate_and_wait(upgraded).await;
                cluster.use_binary(upgraded, &options().binary);
                cluster.restart_all().await;
            };
            traffic.check_during(upgrade).await;
        }
        wait_until("every node reports its version", READY_WITHIN, async || {
            ask_json(cluster.admin(1), &["upgrade", "status"]).await["version"]["waits_for"]
                == json!([])
        })
        .await;
        let finalize = async { drop(ask(cluster.admin(1), &["upgrade", "finalize"]).await) };
        let mut traffic = Traffic::connect(&cluster, 2, 1).await;
        traffic.check_during(finalize).await;
    }
}
