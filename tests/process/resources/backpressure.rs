//! The backlog of a group applies no backpressure to publishers.

use std::iter::repeat_n;

use bytes::Bytes;
use codec::{Ack, Packet, ProtocolVersion, Publish, ReasonCode};
use testkit::{Cluster, ConnectOptions, NodeId};

use crate::harness::bulk::{Bulk, subscribe};
use crate::harness::operator::insist;
use crate::harness::scene::{options, publisher};
use crate::mqtt::shared::session;

const V5: ProtocolVersion = ProtocolVersion::V5;

async fn client(cluster: &Cluster, node: NodeId, id: &str) -> Bulk {
    Bulk::connect(cluster.mqtt(node), &ConnectOptions::transient(id, V5)).await
}

/// A member that reads nothing yet.
async fn member(cluster: &Cluster, node: NodeId, options: &ConnectOptions, group: &str) -> Bulk {
    let mut member = Bulk::connect(cluster.mqtt(node), options).await;
    member.write(&subscribe(V5, &[group.to_owned()])).await;
    member
}

async fn fill(cluster: &Cluster, topic: &str, count: usize, bytes: usize) {
    let payloads = repeat_n(Bytes::from(vec![b'x'; bytes]), count);
    let mut source = client(cluster, 1, "source").await;
    let published = source.publish(topic, 20, payloads).await;
    assert_eq!(published.acknowledged, count as u64);
}

/// Returns the next messages without acknowledging them.
async fn receive(client: &mut Bulk, count: usize) -> Vec<Publish> {
    let mut messages = Vec::new();
    while messages.len() < count {
        if let Packet::Publish(publish) = client.recv().await.expect("still connected") {
            messages.push(publish);
        }
    }
    messages
}

async fn acknowledge(client: &mut Bulk, messages: &[Publish]) {
    for message in messages {
        let ack = Ack::new(message.packet_id.unwrap(), ReasonCode::Success);
        client.send(&Packet::Puback(ack)).await;
    }
}

async fn consume(client: &mut Bulk, count: usize) {
    for _ in 0..count {
        let messages = receive(client, 1).await;
        acknowledge(client, &messages).await;
    }
}

async fn expect_every_node_to_acknowledge(cluster: &Cluster) {
    for node in cluster.ids() {
        let mut probe = publisher(cluster, node, "probe", V5).await;
        assert!(!probe.publish_qos1(1, "unrelated", "m").await.is_error());
    }
}

#[tokio::test]
async fn the_backlogs_of_many_declared_groups_pause_no_publisher() {
    let name = "the_backlogs_of_many_declared_groups_pause_no_publisher";
    let cluster = Cluster::start(name, options()).await;
    let groups = Vec::from_iter((0..18).map(|number| format!("$share/g{number}/jobs")));
    for group in &groups {
        insist(&cluster, 1, &format!("groups declare {group}")).await;
    }
    fill(&cluster, "jobs", 12, 500_000).await;
    let mut workers = Vec::new();
    for (group, node) in groups.iter().zip(cluster.ids().into_iter().cycle()) {
        let mut worker = member(
            &cluster,
            node,
            &session(false, &group.replace("$share", ""), V5),
            group,
        )
        .await;
        // Together, more than the bound of an outbox.
        let unacknowledged = receive(&mut worker, 8).await;
        workers.push((worker, unacknowledged));
    }
    expect_every_node_to_acknowledge(&cluster).await;
    for (worker, unacknowledged) in &mut workers {
        acknowledge(worker, unacknowledged).await;
        consume(worker, 4).await;
    }
}

#[tokio::test]
async fn the_window_of_an_ended_member_pauses_no_publisher() {
    let name = "the_window_of_an_ended_member_pauses_no_publisher";
    let cluster = Cluster::start(name, options()).await;
    let mut ended = member(&cluster, 1, &session(true, "ended", V5), "$share/g/jobs").await;
    assert!(matches!(ended.recv().await, Some(Packet::Suback(_))));
    fill(&cluster, "jobs", 100, 750_000).await;
    let mut heir = member(&cluster, 2, &session(false, "heir", V5), "$share/g/jobs").await;
    assert!(matches!(heir.recv().await, Some(Packet::Suback(_))));
    insist(&cluster, 1, "sessions kick ended --purge").await;
    let first = receive(&mut heir, 1).await;
    expect_every_node_to_acknowledge(&cluster).await;
    acknowledge(&mut heir, &first).await;
    consume(&mut heir, 99).await;
}
