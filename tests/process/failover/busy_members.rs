//! Members with clean sessions have a backlog when the node of their publisher ends (G10).

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{Packet, ProtocolVersion, Qos};
use testkit::client::delivery;
use testkit::proxy::Mode;
use testkit::{Client, Cluster, ClusterOptions, NodeId, Receiver, let_pass, wait_until};

use crate::harness::operator::{balance_leaders, insist};
use crate::harness::scene::{options, payloads, publish_all, publisher};
use crate::mqtt::shared::{IN_TIME, good_member, got, member, session};

const V5: ProtocolVersion = ProtocolVersion::V5;
/// The node that publishes and leads.
const HOLDER: NodeId = 1;
const JOBS: u64 = 150;
/// Longer than a node needs to find that a member is behind.
const BEHIND_AFTER: Duration = Duration::from_secs(3);

async fn busy_member(cluster: &Cluster, node: NodeId) -> Client {
    let options = session(false, &format!("worker-{node}"), V5).receive_maximum(1);
    member(cluster, node, &options, "jobs").await
}

async fn publish(cluster: &Cluster, qos: Qos, jobs: &[String]) {
    let mut source = publisher(cluster, HOLDER, "source", V5).await;
    publish_all(&mut source, qos, "jobs", jobs).await;
    source.disconnect().await;
}

/// Handles the packets that have arrived.
async fn work(worker: &mut Client, done: &mut Vec<String>) {
    for packet in worker.ping_barrier().await {
        if let Packet::Pubrel(ack) = &packet {
            worker.pubcomp(ack.packet_id.get()).await;
        } else if let Some(job) = delivery(&packet) {
            match job.qos {
                Qos::ExactlyOnce => worker.pubrec(job.id).await,
                Qos::AtMostOnce | Qos::AtLeastOnce => worker.puback(job.id).await,
            }
            done.push(job.payload);
        }
    }
}

async fn members_keep_their_backlogs(mut cluster: Cluster, qos: Qos, is_graceful: bool) {
    let mut workers = [
        busy_member(&cluster, 2).await,
        busy_member(&cluster, 3).await,
    ];
    publish(&cluster, qos, &payloads("n", 0..JOBS)).await;
    if is_graceful {
        cluster.terminate_and_wait(HOLDER).await;
    } else {
        cluster.kill(HOLDER);
    }
    let_pass(BEHIND_AFTER).await;
    let mut done = Vec::new();
    for count in 1..=JOBS {
        wait_until("another job is done", IN_TIME, async || {
            for worker in &mut workers {
                work(worker, &mut done).await;
            }
            BTreeSet::from_iter(&done).len() as u64 >= count
        })
        .await;
    }
    assert_eq!(done.len() as u64, JOBS);
}

#[tokio::test]
async fn busy_members_keep_their_backlogs_when_the_publishers_node_stops() {
    let name = "busy_members_keep_their_backlogs_when_the_publishers_node_stops";
    let cluster = Cluster::start(name, options()).await;
    members_keep_their_backlogs(cluster, Qos::AtLeastOnce, true).await;
}

#[tokio::test]
async fn busy_members_keep_their_backlogs_when_the_publishers_node_is_killed() {
    let name = "busy_members_keep_their_backlogs_when_the_publishers_node_is_killed";
    let cluster = Cluster::start(name, options()).await;
    members_keep_their_backlogs(cluster, Qos::AtLeastOnce, false).await;
}

#[tokio::test]
async fn busy_members_of_a_declared_qos_2_group_keep_their_backlogs_when_the_leader_stops() {
    let name = "busy_members_of_a_declared_qos_2_group_keep_their_backlogs_when_the_leader_stops";
    let cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    insist(&cluster, HOLDER, "groups declare $share/group/jobs").await;
    members_keep_their_backlogs(cluster, Qos::ExactlyOnce, true).await;
}

async fn expect_all_but(heir: &Receiver, jobs: &[String], sent: Option<&str>) {
    let mut expected = Vec::from_iter(
        jobs.iter()
            .filter(|job| Some(job.as_str()) != sent)
            .cloned(),
    );
    expected.sort();
    wait_until("the other member has the backlog", IN_TIME, async || {
        heir.log().messages.len() >= expected.len()
    })
    .await;
    assert!(got(heir) == expected, "other jobs arrived, or some twice");
}

#[tokio::test]
async fn a_member_that_leaves_after_the_publishers_node_passes_its_backlog_on() {
    let name = "a_member_that_leaves_after_the_publishers_node_passes_its_backlog_on";
    let mut cluster = Cluster::start(name, options()).await;
    let mut leaving = busy_member(&cluster, 2).await;
    let jobs = payloads("n", 0..JOBS);
    publish(&cluster, Qos::ExactlyOnce, &jobs).await;
    let sent = leaving.expect_publish().await;
    cluster.terminate_and_wait(HOLDER).await;
    cluster.restart(HOLDER);
    cluster.wait_ready().await;
    let heir = good_member(&cluster, &[3], session(false, "heir", V5), "jobs").await;
    leaving.disconnect().await;
    expect_all_but(&heir, &jobs, Some(&sent.payload)).await;
}

#[tokio::test]
async fn a_member_that_leaves_before_the_publishers_node_is_declared_down_passes_its_backlog_on() {
    let name =
        "a_member_that_leaves_before_the_publishers_node_is_declared_down_passes_its_backlog_on";
    let mut cluster = Cluster::start(name, options()).await;
    balance_leaders(&cluster).await;
    insist(&cluster, HOLDER, "leader transfer --to 2").await;
    let leaving = busy_member(&cluster, 2).await;
    let jobs = payloads("n", 0..JOBS);
    publish(&cluster, Qos::AtLeastOnce, &jobs).await;
    let heir = good_member(&cluster, &[3], session(false, "heir", V5), "jobs").await;
    cluster.suspend(HOLDER).await;
    leaving.abandon();
    expect_all_but(&heir, &jobs, None).await;
}

#[tokio::test]
async fn a_node_passes_the_backlog_of_its_member_on_before_it_stops() {
    let name = "a_node_passes_the_backlog_of_its_member_on_before_it_stops";
    let options = ClusterOptions {
        proxied: true,
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    insist(&cluster, HOLDER, "leader transfer --to 2").await;
    let _stopped = busy_member(&cluster, HOLDER).await;
    let jobs = Vec::from_iter((0..JOBS).map(|number| format!("{number} {}", "x".repeat(60_000))));
    publish(&cluster, Qos::AtLeastOnce, &jobs).await;
    // It acknowledges nothing before the node has stopped, so only its own node can take the backlog.
    let mut heir = member(&cluster, 3, &session(false, "heir", V5), "jobs").await;
    // The backlog takes longer than the rest of the shutdown.
    cluster.set_mode(HOLDER, 3, Mode::Rate(5_000_000));
    cluster.terminate_and_wait(HOLDER).await;
    let mut done = BTreeSet::new();
    while done.len() < jobs.len() {
        done.insert(heir.take_message().await.payload);
    }
}
