//! The routes behind the dashboard's charts and its Queues view.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{Cluster, ClusterOptions, ConnectOptions, NodeId, wait_until};

use crate::harness::access::connected;
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);

async fn get(cluster: &Cluster, node: NodeId, path: &str) -> Value {
    let response = cluster.get(node, &format!("/api/v1/{path}")).await;
    serde_json::from_str(&response.unwrap().1).unwrap()
}

/// Returns the values of one field of a node's samples, oldest first.
async fn series(cluster: &Cluster, node: NodeId, field: &str) -> Vec<u64> {
    let history = get(cluster, node, "cluster/history").await;
    let samples = history["samples"].as_array().into_iter().flatten();
    samples.filter_map(|it| it[field].as_u64()).collect()
}

async fn wait_for_sample(cluster: &Cluster, field: &str, value: u64) {
    wait_until(&format!("{field} is {value}"), IN_TIME, async || {
        series(cluster, 1, field).await.last() == Some(&value)
    })
    .await;
}

#[tokio::test]
async fn the_history_outlives_a_node_and_returns_to_it() {
    let mut cluster =
        Cluster::start("the_history_outlives_a_node_and_returns_to_it", options()).await;
    let mut source = publisher(&cluster, 3, "source", V5).await;
    wait_for_sample(&cluster, "connections", 1).await;
    wait_until(
        "both peers have the latency of node 3",
        IN_TIME,
        async || {
            publish_all(&mut source, Qos::AtLeastOnce, "a", &payloads("m", 0..1)).await;
            !series(&cluster, 1, "ack_p99_us").await.is_empty()
                && !series(&cluster, 2, "ack_p99_us").await.is_empty()
        },
    )
    .await;
    cluster.kill(3);
    wait_for_sample(&cluster, "connections", 0).await;
    assert!(series(&cluster, 1, "connections").await.contains(&1));
    cluster.restart(3);
    cluster.wait_ready().await;
    wait_until("node 3 has its past again", IN_TIME, async || {
        series(&cluster, 3, "connections").await.contains(&1)
    })
    .await;
    assert_eq!(
        get(&cluster, 3, "cluster/history?range=24h").await["every_s"],
        60
    );
    assert_eq!(
        get(&cluster, 3, "cluster/history?range=1y").await["status"],
        400
    );
}

#[tokio::test]
async fn queues_are_listed_by_size_and_a_sink_is_not_a_client() {
    // It never responds, so the sink keeps its messages.
    let webhook = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let auth = format!(
        "anonymous = true\n[[sink]]\nname = \"s\"\nurl = \"http://{}\"\ntopics = [\"a/#\"]\n",
        webhook.local_addr().unwrap()
    );
    let name = "queues_are_listed_by_size_and_a_sink_is_not_a_client";
    let cluster = Cluster::start(name, ClusterOptions { auth, ..options() }).await;
    for (id, filter) in [("few", "a/1"), ("many", "a/#"), ("worker", "$share/g/b")] {
        let mut client = connected(&cluster, 2, &ConnectOptions::persistent(id, V5)).await;
        client.subscribe(filter, Qos::AtLeastOnce).await;
        client.disconnect().await;
    }
    wait_until(
        "the sink runs and the clients are offline",
        IN_TIME,
        async || {
            let status = get(&cluster, 1, "cluster").await;
            status["internal_sessions"] == 2
                && status["internal_sessions_disconnected"] == 1
                && status["sessions_disconnected"] == 4
        },
    )
    .await;
    wait_for_sample(&cluster, "connections", 0).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for topic in ["a/1", "a/2"] {
        publish_all(&mut source, Qos::AtLeastOnce, topic, &payloads("m", 0..5)).await;
    }
    wait_for_sample(&cluster, "queued", 25).await;
    assert_eq!(series(&cluster, 1, "sent").await.iter().sum::<u64>(), 0);
    assert_eq!(
        get(&cluster, 2, "nodes/1").await["listeners"][0]["connections"],
        1
    );

    for (path, expected) in [
        ("queues", &["many", "few"][..]),
        ("queues?limit=1", &["many"]),
    ] {
        let queues = get(&cluster, 1, path).await;
        let offline = queues["offline"].as_array().unwrap().iter();
        let ids: Vec<_> = offline
            .map(|it| it["client_id"].as_str().unwrap())
            .collect();
        assert_eq!(ids, expected);
        assert_eq!(queues["connectors"][0]["client_id"], "$sink/s");
    }
    let few = get(&cluster, 1, "queues/few").await;
    assert!(
        few["messages"] == 5 && few["oldest_age_s"].is_u64(),
        "{few}"
    );
    assert_eq!(get(&cluster, 1, "queues/source").await["status"], 404);

    let enqueued = async || {
        get(&cluster, 1, "groups").await["groups"][0]["enqueued"]
            .as_u64()
            .unwrap()
    };
    let before = enqueued().await;
    publish_all(&mut source, Qos::AtLeastOnce, "b", &payloads("m", 0..3)).await;
    wait_until("the group counts its messages", IN_TIME, async || {
        enqueued().await == before + 3
    })
    .await;
}
