//! Backpressure never blocks a packet that would relieve it.

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::time::Duration;

use bytes::Bytes;
use codec::{Ack, Packet, ProtocolVersion, Publish, Qos, ReasonCode};
use testkit::{Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass, wait_until};

use crate::harness::bulk::{Bulk, message, subscribe};
use crate::harness::operator::{gauge, insist};
use crate::harness::scene::{legacy, publisher};
use crate::mqtt::shared::session;

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(60);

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
    fill_through(cluster, 1, topic, count, bytes).await;
}

async fn fill_through(cluster: &Cluster, node: NodeId, topic: &str, count: usize, bytes: usize) {
    let payloads = repeat_n(Bytes::from(vec![b'x'; bytes]), count);
    let mut source = client(cluster, node, &format!("source-{node}")).await;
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

async fn consume(client: &mut Bulk, count: usize) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    for _ in 0..count {
        let messages = receive(client, 1).await;
        topics.insert(messages[0].topic.as_ref().unwrap().as_str().to_owned());
        acknowledge(client, &messages).await;
    }
    topics
}

async fn expect_every_node_to_acknowledge(cluster: &Cluster) {
    for node in cluster.ids() {
        let mut probe = publisher(cluster, node, "probe", V5).await;
        assert!(!probe.publish_qos1(1, "unrelated", "m").await.is_error());
    }
}

async fn wait_until_paused(cluster: &Cluster, node: NodeId, reason: &str) {
    wait_until(&format!("paused by {reason}"), IN_TIME, async || {
        let name = "holdfast_connections_blocked";
        cluster.metric(node, name, ("reason", reason)).await > 0.5
    })
    .await;
}

#[tokio::test]
async fn the_backlogs_of_many_declared_groups_pause_no_publisher() {
    let name = "the_backlogs_of_many_declared_groups_pause_no_publisher";
    let cluster = Cluster::start(name, legacy()).await;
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
    let cluster = Cluster::start(name, legacy()).await;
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

#[tokio::test]
async fn a_member_that_only_publishes_to_its_group_is_paused() {
    let cluster = Cluster::start(
        "a_member_that_only_publishes_to_its_group_is_paused",
        legacy(),
    )
    .await;
    let mut flood = member(
        &cluster,
        1,
        &session(false, "flood", V5).receive_maximum(1),
        "$share/g/jobs",
    )
    .await;
    assert!(matches!(flood.recv().await, Some(Packet::Suback(_))));
    let publish = async {
        for id in 1..=60 {
            let job = message("jobs", Qos::AtLeastOnce, id, vec![b'x'; 500_000].into());
            flood.send(&Packet::Publish(job)).await;
            while !matches!(flood.recv().await.unwrap(), Packet::Puback(_)) {}
        }
    };
    tokio::select! {
        () = publish => panic!("never paused"),
        () = wait_until_paused(&cluster, 1, "shared") => {}
    }
}

#[tokio::test]
async fn paused_clients_that_owe_acknowledgements_do_not_exhaust_the_buffers() {
    let name = "paused_clients_that_owe_acknowledgements_do_not_exhaust_the_buffers";
    let limits = "buffers_max_bytes = \"64MiB\"";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 1,
            limits,
            ..legacy()
        },
    )
    .await;
    let mut worker = member(&cluster, 1, &session(false, "worker", V5), "$share/g/jobs").await;
    assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
    let job = message("jobs", Qos::AtLeastOnce, 1, vec![b'x'; 100_000].into());
    let upload = testkit::wire::encode(&Packet::Publish(job), V5).repeat(70);
    let mut devices = Vec::new();
    for number in 0..12 {
        let (id, group) = (
            format!("device-{number}"),
            format!("$share/{number}/commands"),
        );
        let mut device = member(&cluster, 1, &session(false, &id, V5), &group).await;
        assert!(matches!(device.recv().await, Some(Packet::Suback(_))));
        devices.push(device);
    }
    fill(&cluster, "commands", 1, 1).await;
    // Nearly full, so that no device completes its upload before the others have begun.
    fill(&cluster, "jobs", 150, 100_000).await;
    let uploads = Vec::from_iter(devices.into_iter().map(|mut device| {
        let upload = upload.clone();
        tokio::spawn(async move { (device.write(&upload).await, device) })
    }));
    let blocked = ("holdfast_connections_blocked", ("reason", "shared"));
    wait_until("all devices are paused", IN_TIME, async || {
        cluster.metric(1, blocked.0, blocked.1).await > 11.5
    })
    .await;
    // Long enough to read all of their input, which would exceed the budget.
    let_pass(Duration::from_secs(2)).await;
    let used = gauge(cluster.admin(1), "holdfast_buffers_bytes").await;
    assert!(
        used < f64::from(24 << 20),
        "{used} bytes, of which the group holds 16 MiB"
    );
    consume(&mut worker, 150 + 12 * 70).await;
    for upload in uploads {
        assert!(upload.await.unwrap().0, "a device was closed");
    }
}

#[tokio::test]
async fn a_member_of_a_full_group_publishes_one_message_for_each_that_it_settles() {
    let name = "a_member_of_a_full_group_publishes_one_message_for_each_that_it_settles";
    let cluster = Cluster::start(name, legacy()).await;
    let narrow = session(false, "worker", V5).receive_maximum(1);
    let mut worker = member(&cluster, 1, &narrow, "$share/g/jobs").await;
    assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
    let payload = Bytes::from(vec![b'x'; 500_000]);
    let work = async {
        wait_until_paused(&cluster, 1, "shared").await;
        // Each of the first jobs causes another, which is published before the acknowledgement.
        for id in 1..=40 {
            let job = receive(&mut worker, 1).await;
            let next = message("jobs", Qos::AtLeastOnce, id, payload.clone());
            worker.send(&Packet::Publish(next)).await;
            acknowledge(&mut worker, &job).await;
        }
        consume(&mut worker, 60).await;
    };
    tokio::join!(fill(&cluster, "jobs", 60, 500_000), work);
}

#[tokio::test]
async fn a_member_of_a_full_group_publishes_before_it_acknowledges_its_window() {
    let name = "a_member_of_a_full_group_publishes_before_it_acknowledges_its_window";
    let cluster = Cluster::start(name, legacy()).await;
    let narrow = session(false, "worker", V5).receive_maximum(5);
    let mut worker = member(&cluster, 1, &narrow, "$share/g/jobs").await;
    assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
    let work = async {
        wait_until_paused(&cluster, 1, "shared").await;
        let jobs = receive(&mut worker, 5).await;
        for id in 1..=5 {
            let next = message("jobs", Qos::AtLeastOnce, id, vec![b'x'; 100_000].into());
            worker.send(&Packet::Publish(next)).await;
        }
        acknowledge(&mut worker, &jobs).await;
        consume(&mut worker, 40).await;
    };
    tokio::join!(fill(&cluster, "jobs", 40, 500_000), work);
}

#[tokio::test]
async fn a_member_that_waits_for_its_own_group_gives_up_its_backlog_and_loses_no_result() {
    let name = "a_member_that_waits_for_its_own_group_gives_up_its_backlog_and_loses_no_result";
    let cluster = Cluster::start(name, legacy()).await;
    let narrow = session(false, "worker", V5).receive_maximum(1);
    let mut worker = member(&cluster, 1, &narrow, "$share/g/jobs/#").await;
    assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
    let work = async {
        wait_until_paused(&cluster, 1, "shared").await;
        let job = receive(&mut worker, 1).await;
        for id in 1..=5 {
            let next = message(&format!("jobs/{id}"), Qos::AtLeastOnce, id, Bytes::new());
            worker.send(&Packet::Publish(next)).await;
        }
        acknowledge(&mut worker, &job).await;
        let disconnect = codec::Disconnect::new(ReasonCode::Success);
        worker.send(&Packet::Disconnect(disconnect)).await;
        let mut heir = member(&cluster, 2, &session(false, "heir", V5), "$share/g/jobs/#").await;
        assert_eq!(consume(&mut heir, 39 + 5).await.len(), 1 + 5);
    };
    tokio::join!(fill(&cluster, "jobs/first", 40, 500_000), work);
}

#[tokio::test]
async fn stalled_members_that_wait_for_each_other_give_up_their_backlogs() {
    let name = "stalled_members_that_wait_for_each_other_give_up_their_backlogs";
    let cluster = Cluster::start(name, legacy()).await;
    let mut workers = Vec::new();
    for (node, group) in [(1, "$share/g/one"), (2, "$share/g/two")] {
        let narrow = session(false, &format!("worker-{node}"), V5).receive_maximum(1);
        let mut worker = member(&cluster, node, &narrow, group).await;
        assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
        workers.push(worker);
    }
    let work = async {
        // Each publishes to the group that its node has filled, and whose backlog the other has.
        for ((node, topic), worker) in [(1, "two"), (2, "one")].into_iter().zip(&mut workers) {
            wait_until_paused(&cluster, node, "shared").await;
            receive(worker, 1).await;
            for id in 1..=2 {
                let result = message(topic, Qos::AtLeastOnce, id, Bytes::new());
                worker.send(&Packet::Publish(result)).await;
            }
        }
        let mut heir = member(&cluster, 3, &session(false, "heir", V5), "$share/g/one").await;
        // `mqtt.shared_ack_timeout` would take longer than a read waits.
        consume(&mut heir, 20).await;
    };
    tokio::select! {
        _ = async { tokio::join!(fill_through(&cluster, 1, "two", 80, 500_000), fill_through(&cluster, 2, "one", 40, 500_000)) } => panic!("never paused"),
        () = work => {}
    }
}

#[tokio::test]
async fn a_job_is_not_settled_while_its_result_waits_for_another_group() {
    let name = "a_job_is_not_settled_while_its_result_waits_for_another_group";
    let cluster = Cluster::start(name, legacy()).await;
    let mut stalled = member(
        &cluster,
        2,
        &session(false, "stalled", V5),
        "$share/g/results",
    )
    .await;
    assert!(matches!(stalled.recv().await, Some(Packet::Suback(_))));
    let narrow = session(false, "worker", V5).receive_maximum(1);
    let mut worker = member(&cluster, 1, &narrow, "$share/g/jobs").await;
    assert!(matches!(worker.recv().await, Some(Packet::Suback(_))));
    fill(&cluster, "jobs", 3, 1).await;
    let work = async {
        wait_until_paused(&cluster, 1, "shared").await;
        // The first result finds the group full, and the second waits.
        for id in 1..=2 {
            let job = receive(&mut worker, 1).await;
            let result = message("results", Qos::AtLeastOnce, id, Bytes::new());
            worker.send(&Packet::Publish(result)).await;
            acknowledge(&mut worker, &job).await;
        }
        let third = tokio::time::timeout(Duration::from_secs(1), receive(&mut worker, 1));
        assert!(third.await.is_err(), "the second job was settled");
        consume(&mut stalled, 42).await;
        receive(&mut worker, 1).await;
    };
    tokio::join!(fill(&cluster, "results", 40, 500_000), work);
}
