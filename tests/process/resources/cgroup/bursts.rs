//! Many admitted clients publish at the same time, and their messages together exceed the memory.

use std::collections::BTreeSet;

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use futures::future::join_all;
use testkit::{Cluster, ClusterOptions, ConnectOptions, skip, wire};

use super::MIB;
use super::connecting::prepare;
use super::groups::MemoryGroups;
use crate::harness::bulk::{Bulk, message};
use crate::harness::exchange::Sent;
use crate::harness::scene::{options, publisher};

const LIMIT_BYTES: u64 = 256 * MIB;
const PAYLOAD_BYTES: usize = 15_000;
const VERSION: ProtocolVersion = ProtocolVersion::V5;

/// What a client sends on its topic.
#[derive(Clone, Copy)]
enum Report {
    Retained(usize),
    Plain(usize),
}

/// Returns the PUBLISH packets of one client.
fn packets(client: usize, reports: &[Report]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (id, report) in (1..).zip(reports) {
        let (Report::Retained(size) | Report::Plain(size)) = *report;
        let payload = Bytes::from(vec![b'x'; size]);
        let mut publish = message(&format!("state/{client}"), Qos::AtLeastOnce, id, payload);
        publish.retain = matches!(report, Report::Retained(_));
        bytes.extend_from_slice(&wire::encode(&Packet::Publish(publish), VERSION));
    }
    bytes
}

/// Starts a small node. Returns `None` if this machine cannot limit its memory.
async fn start(name: &'static str, shards: u16) -> Option<(MemoryGroups, Cluster)> {
    let single = ClusterOptions {
        nodes: 1,
        shards,
        alone: true,
        ..options()
    };
    let groups = match prepare(&single, LIMIT_BYTES) {
        Ok(groups) => groups,
        Err(error) => {
            skip(name, &error.to_string());
            return None;
        }
    };
    let binary = groups.launcher();
    let cluster = Cluster::start(name, ClusterOptions { binary, ..single }).await;
    Some((groups, cluster))
}

/// Lets each client send the reports, and checks that every report gets a response.
async fn burst(name: &'static str, shards: u16, client_count: usize, reports: &[Report]) {
    let Some((groups, cluster)) = start(name, shards).await else {
        return;
    };
    let mut bystander = publisher(&cluster, 1, "bystander", VERSION).await;
    let archive = ConnectOptions::persistent("archive", VERSION);
    let mut archive = Bulk::connect(cluster.mqtt(1), &archive).await;
    let filters = ["state/#".to_owned()];
    archive.subscribe(&filters, Qos::AtLeastOnce).await;
    archive.disconnect().await;
    let mut clients = Vec::new();
    for number in 0..client_count {
        let options = ConnectOptions::transient(format!("device-{number}"), VERSION);
        let client = Bulk::connect(cluster.mqtt(1), &options).await;
        clients.push((client, packets(number, reports)));
    }

    let writes = clients
        .iter_mut()
        .map(|(client, bytes)| client.write(bytes));
    let written = join_all(writes).await;
    let (mut answered, mut accepted) = (0, 0);
    for (client, _) in &mut clients {
        for _ in reports {
            if let Some(Packet::Puback(ack)) = client.recv().await {
                answered += 1;
                accepted += usize::from(!ack.reason_code.is_error());
            }
        }
    }
    assert_eq!(groups.oom_kills(), 0);
    assert!(!written.contains(&false));
    assert_eq!(answered, client_count * reports.len());
    // The unread messages take memory in the kernel, so the node may reject many of them.
    assert!(accepted > 0);
    bystander.publish_qos1(1, "alive", "yes").await;
}

#[tokio::test]
async fn a_burst_of_retained_messages_is_paused_and_closes_nobody() {
    let name = "a_burst_of_retained_messages_is_paused_and_closes_nobody";
    burst(name, 1, 6_000, &[Report::Retained(PAYLOAD_BYTES); 2]).await;
}

#[tokio::test]
async fn a_burst_is_charged_for_the_copies_in_other_shards() {
    let name = "a_burst_is_charged_for_the_copies_in_other_shards";
    burst(name, 4, 6_000, &[Report::Retained(PAYLOAD_BYTES); 2]).await;
}

#[tokio::test]
async fn a_few_gateways_cannot_exhaust_a_node_with_many_shards() {
    let name = "a_few_gateways_cannot_exhaust_a_node_with_many_shards";
    burst(name, 16, 30, &[Report::Retained(PAYLOAD_BYTES); 100]).await;
}

#[tokio::test]
async fn a_burst_of_messages_that_wait_for_retained_ones_closes_nobody() {
    let name = "a_burst_of_messages_that_wait_for_retained_ones_closes_nobody";
    let reports = [Report::Retained(10), Report::Plain(2 * PAYLOAD_BYTES)];
    burst(name, 4, 6_000, &reports).await;
}

#[tokio::test]
async fn retained_wills_that_fall_due_together_cannot_exhaust_a_node_with_many_shards() {
    const CLIENTS: usize = 3_000;
    let name = "retained_wills_that_fall_due_together_cannot_exhaust_a_node_with_many_shards";
    let Some((groups, cluster)) = start(name, 16).await else {
        return;
    };
    let monitor = ConnectOptions::persistent("monitor", VERSION);
    let mut monitor = Bulk::connect(cluster.mqtt(1), &monitor).await;
    let filters = ["state/#".to_owned()];
    monitor.subscribe(&filters, Qos::AtLeastOnce).await;
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let topic = format!("state/{number}");
        let will = Sent::new(&topic, "x".repeat(PAYLOAD_BYTES), Qos::AtLeastOnce).retained();
        let options = ConnectOptions::transient(format!("device-{number}"), VERSION);
        clients.push(Bulk::connect(cluster.mqtt(1), &options.will(will.will(0))).await);
    }

    drop(clients);
    let mut topics = BTreeSet::new();
    while topics.len() < CLIENTS
        && let Some(will) = monitor.take().await
    {
        assert!(topics.insert(will.topic.unwrap().to_string()));
    }
    assert_eq!(groups.oom_kills(), 0);
    assert_eq!(topics.len(), CLIENTS);
}
