//! `holdfast trace`: the path of a message across nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{Cluster, ConnectOptions, let_pass, wait_until};

use crate::cli::commands::{ask, ask_json};
use crate::harness::access::{cluster, connected};
use crate::harness::exchange::Sent;
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(30);

/// Node, step and client of what was seen.
fn seen(trace: &Value) -> Vec<(u64, String, String)> {
    let steps = trace["steps"].as_array().unwrap().iter();
    let text = |step: &Value, member: &str| step[member].as_str().unwrap().to_owned();
    steps
        .map(|step| {
            let node = step["node"].as_u64().unwrap();
            (node, text(step, "step"), text(step, "client_id"))
        })
        .collect()
}

#[tokio::test]
async fn the_way_of_a_message_is_seen_from_its_publisher_to_its_subscriber() {
    let name = "the_way_of_a_message_is_seen_from_its_publisher_to_its_subscriber";
    let cluster = Cluster::start(name, options()).await;
    let mut subscriber = connected(&cluster, 2, &ConnectOptions::persistent("sub", V5)).await;
    subscriber.subscribe("way/#", Qos::AtLeastOnce).await;
    let mut publisher = connected(&cluster, 1, &ConnectOptions::transient("pub", V5)).await;

    let start = async |by: &str, what: &str| {
        let started = ask_json(cluster.admin(3), &["trace", "start", by, what]).await;
        started["id"].as_str().unwrap().to_owned()
    };
    let by_client = start("--client", "pub").await;
    let by_topic = start("--topic", "way/+").await;
    Sent::new("way/1", "here", Qos::AtLeastOnce)
        .publish(&mut publisher, 7)
        .await;
    assert_eq!(subscriber.take_message().await.payload, "here");
    Sent::new("elsewhere", "x", Qos::AtLeastOnce)
        .publish(&mut publisher, 8)
        .await;

    let step = |node, step: &str, client: &str| (node, step.to_owned(), client.to_owned());
    let way = [
        step(1, "received", "pub"),
        step(1, "stored", "pub"),
        step(1, "acknowledged", "pub"),
        step(2, "sent", "sub"),
        step(2, "taken", "sub"),
    ];
    for (id, others) in [(&by_topic, 0), (&by_client, 2)] {
        wait_until("all steps are there", IN_TIME, async || {
            let trace = ask_json(cluster.admin(3), &["trace", "show", id]).await;
            let seen = seen(&trace);
            way.iter().all(|step| seen.contains(step)) && seen.len() >= way.len() + others
        })
        .await;
        let shown = ask(cluster.admin(1), &["trace", "show", id]).await;
        assert!(shown.contains("PUBACK after"), "{shown}");
        ask(cluster.admin(1), &["trace", "stop", id]).await;
    }
}

#[tokio::test]
async fn an_expired_client_trace_keeps_its_last_steps_with_milliseconds() {
    let name = "an_expired_client_trace_keeps_its_last_steps_with_milliseconds";
    let cluster = cluster(name, 1, "anonymous = true".to_owned()).await;
    let admin = cluster.admin(1);
    let mut subscriber = connected(&cluster, 1, &ConnectOptions::persistent("sub", V5)).await;
    subscriber.subscribe("t", Qos::AtLeastOnce).await;
    let mut publisher = connected(&cluster, 1, &ConnectOptions::transient("pub", V5)).await;
    let started = ask_json(admin, &["trace", "start", "--client", "pub", "--for", "3s"]).await;
    let id = started["id"].as_str().unwrap();
    Sent::new("t", "in time", Qos::AtLeastOnce)
        .publish(&mut publisher, 1)
        .await;
    let delivery = subscriber.expect_publish().await;

    // The trace expires before the next message and before the subscriber's PUBACK.
    let_pass(Duration::from_secs(3)).await;
    Sent::new("other", "late", Qos::AtLeastOnce)
        .publish(&mut publisher, 2)
        .await;
    subscriber.puback(delivery.id).await;
    subscriber.ping_barrier().await;

    let trace = ask_json(admin, &["trace", "show", id]).await;
    let kinds: BTreeSet<String> = seen(&trace).into_iter().map(|(_, kind, _)| kind).collect();
    let expected = ["received", "stored", "acknowledged", "sent", "taken"];
    assert_eq!(kinds, BTreeSet::from(expected.map(str::to_owned)));
    for step in trace["steps"].as_array().unwrap() {
        assert_eq!(step["topic"], "t");
        let fraction = format!(".{:03}Z", step["at_us"].as_u64().unwrap() / 1_000 % 1_000);
        assert!(step["at"].as_str().unwrap().ends_with(&fraction), "{step}");
    }
}
