//! `mqtt.max_client_id_length`, and the sessions whose client IDs are longer.

use codec::{ProtocolVersion, Qos, ReasonCode};
use testkit::{Cluster, ClusterOptions, ConnectOptions, VERSIONS};

use crate::cli::commands::ask;
use crate::harness::bulk::Bulk;
use crate::harness::scene::{options, publisher, tag};

const V5: ProtocolVersion = ProtocolVersion::V5;
const RAISED_LIMIT: &str = "[mqtt]\nmax_client_id_length = 65535";
/// One copy of the client ID per subscription would take 600 MB.
const PEAK_BYTES_MAX: u64 = 300 << 20;

async fn connect(cluster: &Cluster, options: &ConnectOptions) -> Result<bool, ReasonCode> {
    let (client, is_present) = Bulk::try_connect(cluster.mqtt(1), options).await?;
    client.disconnect().await;
    Ok(is_present)
}

#[tokio::test]
async fn a_client_id_above_the_default_limit_is_rejected() {
    let name = "a_client_id_above_the_default_limit_is_rejected";
    let one_node = ClusterOptions {
        nodes: 1,
        ..options()
    };
    let cluster = Cluster::start(name, one_node).await;
    for version in VERSIONS {
        let with_length = |bytes: usize| {
            ConnectOptions::persistent(format!("{:x<bytes$}", tag(version)), version)
        };
        assert_eq!(connect(&cluster, &with_length(1_024)).await, Ok(false));
        assert_eq!(
            connect(&cluster, &with_length(1_025)).await,
            Err(ReasonCode::ClientIdentifierNotValid)
        );
    }
    let rejected = "holdfast_connections_rejected_total";
    assert!(cluster.metric(1, rejected, ("reason", "client_id")).await > 1.5);
}

#[tokio::test]
async fn a_session_with_a_long_client_id_and_many_subscriptions_is_cheap_and_resumes() {
    let name = "a_session_with_a_long_client_id_and_many_subscriptions_is_cheap_and_resumes";
    let raised = ClusterOptions {
        limits: RAISED_LIMIT,
        // On a starved machine, a node can lose its lease while it applies so many subscriptions.
        alone: true,
        ..options()
    };
    let mut cluster = Cluster::start(name, raised).await;
    let long = ConnectOptions::persistent("x".repeat(60_000), V5);
    let mut client = Bulk::connect(cluster.mqtt(1), &long).await;
    let filters: Vec<String> = (0..10_000).map(|number| format!("t/{number}")).collect();
    client.subscribe(&filters, Qos::AtLeastOnce).await;

    // The first restart replays the log, and the second one loads the saved rows.
    cluster.kill_all();
    for node in cluster.ids() {
        cluster.configure(node, |text| text.replace(RAISED_LIMIT, ""));
    }
    for topic in ["t/0", "t/9999"] {
        cluster.restart_all().await;
        let mut sender = publisher(&cluster, 2, "sender", V5).await;
        sender.publish_qos1(1, topic, "queued").await;
        let (mut client, is_present) = Bulk::try_connect(cluster.mqtt(3), &long).await.unwrap();
        assert!(is_present);
        let message = client.take().await.unwrap();
        assert_eq!(message.topic.unwrap().as_str(), topic);
        client.disconnect().await;
        ask(cluster.admin(1), &["compare"]).await;
        for node in cluster.ids() {
            let peak = cluster.peak_resident_bytes(node);
            assert!(peak < PEAK_BYTES_MAX, "node {node}: {peak} bytes");
        }
        cluster.terminate_and_wait(3).await;
        cluster.kill_all();
    }

    // Once the session has ended, its client ID is too long like any other.
    cluster.restart_all().await;
    let clean = ConnectOptions::transient(long.client_id.clone(), V5);
    assert_eq!(connect(&cluster, &clean).await, Ok(false));
    assert_eq!(
        connect(&cluster, &long).await,
        Err(ReasonCode::ClientIdentifierNotValid)
    );
}
