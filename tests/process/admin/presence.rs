//! Presence events describe every connection, in order, whatever happens to its node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, Random, Receiver, scale, wait_until,
};

use crate::harness::access::connected;
use crate::harness::scene::sharded;

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);

async fn observed(name: &'static str) -> (Cluster, Receiver) {
    let limits = "[sys_topics]\npresence = true";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            limits,
            ..sharded()
        },
    )
    .await;
    let filters = [("$SYS/clients/+/+", Qos::ExactlyOnce)];
    let options = ConnectOptions::persistent("observer", V5);
    let observer =
        Receiver::start(options, cluster.mqtt_from(1), &filters, cluster.history()).await;
    (cluster, observer)
}

/// Returns the topic and payload of each event, apart from those of the observer.
fn events(observer: &Receiver) -> Vec<(String, Value)> {
    let messages = observer.log().messages.into_iter();
    let events = messages.map(|it| {
        (
            it.topic,
            serde_json::from_str::<Value>(&it.payload).unwrap(),
        )
    });
    events
        .filter(|(_, event)| event["client_id"] != "observer")
        .collect()
}

#[tokio::test]
async fn presence_events_give_the_reason_of_each_disconnect() {
    let (mut cluster, observer) =
        observed("presence_events_give_the_reason_of_each_disconnect").await;
    let device = ConnectOptions::transient("a/#", V5);
    let seen = async |count: usize| {
        wait_until("the events arrive", IN_TIME, async || {
            events(&observer).len() >= count
        })
        .await
    };
    connected(&cluster, 2, &device).await.disconnect().await;
    seen(2).await;
    connected(&cluster, 2, &device).await.abandon();
    seen(4).await;
    let _clients = [
        connected(&cluster, 2, &device).await,
        connected(&cluster, 3, &device).await,
    ];
    cluster.kill(3);
    seen(8).await;
    let events = events(&observer);
    let reasons = [
        ("disconnect", 2),
        ("connection_lost", 2),
        ("takeover", 2),
        ("node_down", 3),
    ];
    for (pair, (reason, node)) in events.chunks(2).zip(reasons) {
        let ((first_topic, first), (last_topic, last)) = (&pair[0], &pair[1]);
        assert_eq!(first_topic, "$SYS/clients/a%2F%23/connected");
        assert_eq!(last_topic, "$SYS/clients/a%2F%23/disconnected");
        assert!(
            last["reason"] == reason && last["node"] == node && last["client_id"] == "a/#",
            "{last}"
        );
        assert!(
            first["epoch"] == last["epoch"] && first["time"].is_string(),
            "{first} {last}"
        );
    }
}

#[tokio::test]
async fn folded_presence_events_equal_the_connected_clients_after_node_failures() {
    let name = "folded_presence_events_equal_the_connected_clients_after_node_failures";
    let (mut cluster, observer) = observed(name).await;
    let (mut random, start) = (Random::from_environment(), Instant::now());
    let mut open: BTreeMap<String, (u16, Client)> = BTreeMap::new();
    while start.elapsed() < Duration::from_secs(12) * scale() {
        for _ in 0..40 {
            let (id, node) = (
                format!("device-{}", random.below(25)),
                *random.choose(&cluster.ids()),
            );
            if random.below(3) == 0 {
                open.remove(&id);
                continue;
            }
            let options = [
                ConnectOptions::transient(&id, V5),
                ConnectOptions::persistent(&id, V5),
            ];
            let client = Client::connect_any(
                &[cluster.mqtt(node)],
                random.choose(&options),
                cluster.history(),
            )
            .await;
            open.insert(id, (node, client));
        }
        let failed = *random.choose(&cluster.ids());
        cluster.kill(failed);
        open.retain(|_, (node, _)| *node != failed);
        cluster.restart(failed);
        cluster.wait_ready().await;
    }
    let seed = random.seed();
    wait_until(
        &format!("the events agree with the connections, seed {seed}"),
        IN_TIME,
        async || {
            let mut epochs: BTreeMap<String, Value> = BTreeMap::new();
            for (_, event) in events(&observer) {
                let (id, epoch) = (event["client_id"].as_str().unwrap(), &event["epoch"]);
                if event["event"] == "connected" {
                    assert_eq!(
                        epochs.insert(id.to_owned(), epoch.clone()),
                        None,
                        "seed {seed}: {event}"
                    );
                } else {
                    assert_eq!(
                        epochs.remove(id).as_ref(),
                        Some(epoch),
                        "seed {seed}: {event}"
                    );
                }
            }
            BTreeSet::from_iter(epochs.keys()) == BTreeSet::from_iter(open.keys())
        },
    )
    .await;
}

#[tokio::test]
async fn a_disconnect_just_before_a_reconnect_is_no_takeover() {
    let (cluster, observer) = observed("a_disconnect_just_before_a_reconnect_is_no_takeover").await;
    let device = ConnectOptions::transient("device", V5);
    for node in [1, 1, 2, 2, 3, 3].repeat(5) {
        let mut client = connected(&cluster, node, &device).await;
        client.send_raw(&[0xe0, 0]).await;
        client.abandon();
    }
    wait_until("the events arrive", IN_TIME, async || {
        events(&observer).len() >= 60
    })
    .await;
    for pair in events(&observer).chunks(2) {
        let (first, last) = (&pair[0].1, &pair[1].1);
        assert!(
            first["epoch"] == last["epoch"] && last["reason"] == "disconnect",
            "{first} {last}"
        );
    }
}
