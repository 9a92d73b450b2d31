//! Mosquitto bridges to Holdfast in each protocol version. The bridges use Mosquitto's defaults,
//! which include a nonstandard protocol level and a will under `$SYS/`.

use std::collections::BTreeMap;
use std::path::Path;

use codec::{Packet, ProtocolVersion, Qos};
use testkit::client::PATIENCE;
use testkit::ports::Port;
use testkit::process::{Process, ProcessOptions};
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, Outgoing, skip, wait_until};
use tokio::process::Command;

use crate::{ALL, options, succeeds};

/// Configures one bridge per version, on disjoint topics so that none forwards another's messages.
fn configuration(listener: &Port, cluster: &Cluster) -> String {
    let mut lines = format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nlog_type all\n",
        listener.address().port()
    );
    for version in ALL {
        lines.push_str(&format!(
            "connection {version}\naddress {}\ntopic {version}/# both 1\n",
            cluster.mqtt(1)
        ));
        match version {
            // Mosquitto's default.
            "v311" => {}
            "v5" => lines.push_str("bridge_protocol_version mqttv50\n"),
            old => lines.push_str(&format!("bridge_protocol_version mqtt{old}\n")),
        }
    }
    lines
}

/// A publisher and a subscriber to all topics, both connected to one of the brokers.
struct Side {
    publisher: Client,
    subscriber: Client,
}

impl Side {
    async fn connect(address: std::net::SocketAddr, cluster: &Cluster) -> Self {
        let connect = async |name| {
            let options = ConnectOptions::transient(name, ProtocolVersion::V311);
            Client::connect_any(&[address], &options, cluster.history()).await
        };
        let mut subscriber = connect("subscriber").await;
        subscriber.subscribe("#", Qos::AtLeastOnce).await;
        Self {
            publisher: connect("publisher").await,
            subscriber,
        }
    }

    /// Publishes on this side, and expects it as the next message on both sides.
    async fn publish(&mut self, other: &mut Self, topic: &str, retain: bool) {
        let mut publish = Outgoing {
            id: 1,
            dup: false,
            qos: Qos::AtLeastOnce,
            topic,
            payload: topic,
        }
        .packet();
        publish.retain = retain;
        self.publisher.send(&Packet::Publish(publish)).await;
        self.publisher.expect_puback(1).await;
        for side in [self, other] {
            assert_eq!(side.subscriber.take_message().await.topic, topic);
        }
    }
}

/// Waits until every bridge reports the expected state.
async fn expect_states(monitor: &mut Client, expected: &str) {
    let mut states = BTreeMap::new();
    let are_all = |states: &BTreeMap<String, String>| {
        ALL.iter().all(|version| {
            let end = format!(".{version}/state");
            let mut of_version = states.iter().filter(|(topic, _)| topic.ends_with(&end));
            of_version.any(|(_, state)| state == expected)
        })
    };
    while !are_all(&states) {
        let message = monitor.take_message().await;
        states.insert(message.topic, message.payload);
    }
}

#[tokio::test]
async fn a_mosquitto_bridge_forwards_in_both_directions() {
    let name = "a_mosquitto_bridge_forwards_in_both_directions";
    // Debian installs it in a directory that is only in root's PATH.
    let in_sbin = Path::new("/usr/sbin/mosquitto");
    let binary = if in_sbin.exists() {
        in_sbin
    } else {
        Path::new("mosquitto")
    };
    if !succeeds(
        Command::new("sh")
            .args(["-c", "command -v \"$0\""])
            .arg(binary),
    )
    .await
    {
        return skip(name, "the broker mosquitto is not installed");
    }
    let one = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, one).await;
    let monitor = ConnectOptions::transient("monitor", ProtocolVersion::V5);
    let mut monitor = Client::connect_any(&[cluster.mqtt(1)], &monitor, cluster.history()).await;
    let states = "$SYS/broker/connection/+/state";
    monitor.subscribe(states, Qos::AtLeastOnce).await;

    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("mosquitto.conf");
    let listener = Port::reserve();
    std::fs::write(&file, configuration(&listener, &cluster)).expect("the directory is writable");
    let mut mosquitto = Process::start(&ProcessOptions {
        binary: binary.to_owned(),
        arguments: vec!["-c".into(), file.into()],
        environment: Vec::new(),
        log: directory.path().join("mosquitto.log"),
    });
    // A bridge reports that it is up before it subscribes.
    expect_states(&mut monitor, "1").await;
    wait_until("subscriptions of all bridges", PATIENCE, async || {
        mosquitto
            .log_tail(10_000)
            .matches("Received SUBACK")
            .count()
            >= ALL.len()
    })
    .await;

    let mut here = Side::connect(cluster.mqtt(1), &cluster).await;
    let mut there = Side::connect(listener.address(), &cluster).await;
    for version in ALL {
        // A message that looped back to its origin would arrive before that of the second round.
        for round in ["first", "second"] {
            there
                .publish(&mut here, &format!("{version}/out/{round}"), false)
                .await;
            here.publish(&mut there, &format!("{version}/in/{round}"), false)
                .await;
        }
        // A retained message is also retained on the other side.
        let kept = format!("{version}/kept");
        here.publish(&mut there, &kept, true).await;
        let late = ConnectOptions::transient("late", ProtocolVersion::V311);
        let mut late = Client::connect_any(&[listener.address()], &late, cluster.history()).await;
        late.subscribe(&kept, Qos::AtLeastOnce).await;
        assert_eq!(late.take_message().await.topic, kept);
    }
    mosquitto.kill();
    expect_states(&mut monitor, "0").await;
}
