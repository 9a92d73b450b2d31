//! Clients that wait for the cluster are reported, and those that wait for each other are not.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, Outgoing, let_pass, wait_until};

use crate::harness::operator::command;
use crate::harness::scene::{options, payloads, publish_all, publisher};
use crate::mqtt::shared::{connect, member, session};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);

async fn stalled(cluster: &Cluster, direction: &str) -> Option<f64> {
    let label = ("direction", direction);
    cluster
        .reported(1, "holdfast_connections_stalled", label)
        .await
}

async fn is_healthy(cluster: &Cluster) -> bool {
    command(cluster, 1, "status")
        .await
        .out
        .contains(": healthy")
}

#[tokio::test]
async fn a_node_that_commits_nothing_reports_its_stalled_clients() {
    let name = "a_node_that_commits_nothing_reports_its_stalled_clients";
    let options = ClusterOptions {
        nodes: 1,
        shim: true,
        mirror: false,
        cluster: "election_timeout = [\"10s\", \"20s\"]".to_owned(),
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let mut backend = connect(
        &cluster,
        1,
        &session(true, "backend", V5).receive_maximum(1),
    )
    .await;
    backend.subscribe("t", Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "t", &payloads("n", 0..2)).await;
    cluster.shim(1).hold();
    backend.take_message().await;
    let (id, dup, qos) = (1, false, Qos::AtLeastOnce);
    source
        .publish(&Outgoing {
            id,
            dup,
            qos,
            topic: "t",
            payload: "m",
        })
        .await;
    wait_until("both clients are stalled", IN_TIME, async || {
        (
            stalled(&cluster, "in").await,
            stalled(&cluster, "out").await,
        ) == (Some(1.0), Some(1.0))
    })
    .await;
    let alerts = command(&cluster, 1, "alerts").await.out;
    assert!(
        alerts.contains("not acknowledging messages: client \"source\""),
        "{alerts}"
    );
    assert!(
        alerts.contains("Client backend on node 1 has a backlog"),
        "{alerts}"
    );
    assert!(!is_healthy(&cluster).await);
    cluster.shim(1).release();
    source.expect_puback(1).await;
    wait_until("the node is healthy", IN_TIME, async || {
        stalled(&cluster, "out").await == Some(0.0) && is_healthy(&cluster).await
    })
    .await;
}

#[tokio::test]
async fn clients_that_acknowledge_nothing_leave_their_node_healthy() {
    let name = "clients_that_acknowledge_nothing_leave_their_node_healthy";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            ..options()
        },
    )
    .await;
    let _hung = member(
        &cluster,
        1,
        &session(false, "hung", V5).receive_maximum(1),
        "jobs",
    )
    .await;
    let mut full = connect(&cluster, 1, &session(true, "full", V5).receive_maximum(1)).await;
    full.subscribe("jobs", Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "jobs", &payloads("n", 0..40)).await;
    // Longer than a connection may wait for the cluster.
    let_pass(Duration::from_secs(14)).await;
    assert_eq!(
        (
            stalled(&cluster, "in").await,
            stalled(&cluster, "out").await
        ),
        (Some(0.0), Some(0.0))
    );
    assert!(is_healthy(&cluster).await);
}
