//! `holdfast trace` and `[otlp]`: the path of a message across nodes.

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::access::http_auth::Service;
use crate::cli::commands::{ask, ask_json};
use crate::harness::access::connected;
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
    let collector = Service::default();
    let address = collector.start().await;
    let options = ClusterOptions {
        auth: format!("anonymous = true\n[otlp]\nendpoint = \"http://{address}\"\nsample = 1.0\n"),
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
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

    // The same as spans: that of the subscriber is below that of the publisher.
    wait_until("spans came", IN_TIME, async || {
        let spans = collector.spans();
        let of = |name: &str| spans.iter().find(|span| span["name"] == name).cloned();
        let (Some(publish), Some(deliver)) = (of("publish way/1"), of("deliver way/1")) else {
            return false;
        };
        assert_eq!(publish["traceId"], deliver["traceId"]);
        assert_eq!(publish["spanId"], deliver["parentSpanId"]);
        true
    })
    .await;
}
