//! Workers that hang, crash, fall behind or cannot take a job lose and delay no other job.

use std::num::NonZeroU32;
use std::time::Duration;

use codec::{Connect, Packet, ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until};

use super::logged_messages::roles;
use super::shared::{IN_TIME, connect, expect_publishes, good_member, member, session};
use crate::cli::commands::{ask, ask_json};
use crate::harness::scene::{options, payloads, publish_all, publisher, sharded};

const V5: ProtocolVersion = ProtocolVersion::V5;
const GROUP: &str = "$share/group/jobs";

async fn start(name: &'static str) -> Cluster {
    let limits = "[mqtt]\nshared_ack_timeout = \"3s\"\nshared_grace = \"2s\"";
    Cluster::start(
        name,
        ClusterOptions {
            limits,
            ..sharded()
        },
    )
    .await
}

async fn group(cluster: &Cluster) -> Value {
    ask_json(cluster.admin(1), &["groups", "show", GROUP]).await["groups"][0].clone()
}

async fn publish(cluster: &Cluster, topic: &str, payloads: &[String]) {
    let mut source = publisher(cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, topic, payloads).await;
}

/// Starts a healthy worker, and waits until it has this many jobs.
async fn expect_jobs(cluster: &Cluster, count: usize) {
    let worker = good_member(cluster, &[3], session(false, "healthy", V5), "jobs").await;
    wait_until("the jobs have arrived", IN_TIME, async || {
        worker.log().messages.len() >= count
    })
    .await;
}

#[tokio::test]
async fn workers_that_hang_together_keep_their_undeclared_group() {
    let cluster = start("workers_that_hang_together_keep_their_undeclared_group").await;
    let mut hung = Vec::new();
    for node in cluster.ids() {
        let options = session(false, &format!("hung-{node}"), V5).receive_maximum(2);
        hung.push(member(&cluster, node, &options, "jobs").await);
    }
    publish(&cluster, "jobs", &payloads("n", 0..100)).await;
    let_pass(Duration::from_secs(7)).await;
    assert_eq!(group(&cluster).await["messages"], 100);
    expect_jobs(&cluster, 100).await;
}

#[tokio::test]
async fn a_worker_that_unsubscribes_and_hangs_is_listed_and_times_out() {
    let cluster = start("a_worker_that_unsubscribes_and_hangs_is_listed_and_times_out").await;
    let mut hung = member(&cluster, 2, &session(false, "hung", V5), "jobs").await;
    publish(&cluster, "jobs", &payloads("n", 0..3)).await;
    expect_publishes(&mut hung, 3).await;
    hung.send_unsubscribe(GROUP).await;
    wait_until("it is listed as stalled", IN_TIME, async || {
        group(&cluster).await["members"][0]["state"] == "stalled"
    })
    .await;
    expect_jobs(&cluster, 3).await;
}

#[tokio::test]
async fn a_member_that_always_returns_at_once_does_not_keep_its_job() {
    let cluster = start("a_member_that_always_returns_at_once_does_not_keep_its_job").await;
    let options = session(true, "crasher", V5);
    let mut crasher = member(&cluster, 2, &options, "jobs").await;
    publish(&cluster, "jobs", &payloads("n", 0..1)).await;
    crasher.expect_publish().await;
    let healthy = good_member(&cluster, &[3], session(false, "healthy", V5), "jobs").await;
    wait_until("the job has moved", IN_TIME, async || {
        crasher = connect(&cluster, 2, &options).await;
        !healthy.log().messages.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_job_that_is_too_large_waits_for_an_offline_member_at_every_qos() {
    let cluster = start("a_job_that_is_too_large_waits_for_an_offline_member_at_every_qos").await;
    let large = session(true, "large", V5);
    member(&cluster, 3, &large, "jobs").await.disconnect().await;
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let options = ConnectOptions {
            packet_bytes_max: NonZeroU32::new(500),
            ..session(false, "small", V5)
        };
        let mut small = connect(&cluster, 2, &options).await;
        small.subscribe(GROUP, qos).await;
        publish(
            &cluster,
            "jobs",
            &[format!("{qos:?}").repeat(100), "small".to_owned()],
        )
        .await;
        assert_eq!(small.take_message().await.payload, "small");
        small.disconnect().await;
    }
    let mut large = connect(&cluster, 3, &large).await;
    for _ in 0..3 {
        assert!(large.take_message().await.payload.len() > 500);
    }
}

#[tokio::test]
async fn jobs_pass_the_ordinary_backlog_of_their_member() {
    let cluster = start("jobs_pass_the_ordinary_backlog_of_their_member").await;
    for is_persistent in [false, true] {
        let options = session(is_persistent, "backend", V5).receive_maximum(1);
        let mut backend = member(&cluster, 2, &options, "jobs").await;
        backend.subscribe("own", Qos::AtLeastOnce).await;
        let own = payloads("own", 0..200);
        publish(&cluster, "own", &own).await;
        publish(&cluster, "jobs", &["job".to_owned()]).await;
        let mut received = Vec::new();
        while received.len() <= own.len() {
            received.push(backend.take_message().await.payload);
            if !received.iter().any(|it| it == "job") {
                let_pass(Duration::from_millis(100)).await;
            }
        }
        assert_eq!(received.last(), own.last());
        received.retain(|it| it != "job");
        assert_eq!(received, own);
        backend.disconnect().await;
    }
}

#[tokio::test]
async fn removing_a_group_without_members_reports_what_it_drops() {
    let cluster = start("removing_a_group_without_members_reports_what_it_drops").await;
    ask(cluster.admin(1), &["groups", "declare", GROUP]).await;
    publish(&cluster, "jobs", &payloads("n", 0..57)).await;
    let text = ask(cluster.admin(1), &["groups", "remove", GROUP]).await;
    assert!(text.contains("57 messages dropped"), "{text}");
}

#[tokio::test]
async fn the_only_member_of_a_group_times_out_only_if_its_session_lasts() {
    let cluster = start("the_only_member_of_a_group_times_out_only_if_its_session_lasts").await;
    let mut hung = Vec::new();
    for session_expiry_interval_s in [3_599, 3_600] {
        let name = format!("hung-{session_expiry_interval_s}");
        let options = ConnectOptions {
            session_expiry_interval_s,
            ..session(true, &name, V5).receive_maximum(1)
        };
        let mut worker = member(&cluster, 2, &options, "jobs").await;
        worker
            .subscribe(&format!("$share/{name}/own"), Qos::AtLeastOnce)
            .await;
        hung.push(worker);
    }
    publish(&cluster, "jobs", &payloads("n", 0..2)).await;
    for worker in &mut hung {
        worker.expect_publish().await;
    }
    publish(&cluster, "own", &payloads("own", 0..2)).await;
    expect_jobs(&cluster, 1).await;
    let first = group(&cluster).await["members"][0].clone();
    assert!(
        first["client_id"] == "hung-3599" && first["state"] == "stalled",
        "{first}"
    );
}

#[tokio::test]
async fn a_hung_worker_times_out_although_it_acknowledges_another_topic() {
    let cluster = start("a_hung_worker_times_out_although_it_acknowledges_another_topic").await;
    let mut hung = member(&cluster, 2, &session(false, "hung", V5), "jobs").await;
    hung.subscribe("control", Qos::AtLeastOnce).await;
    publish(&cluster, "jobs", &payloads("n", 0..3)).await;
    expect_publishes(&mut hung, 3).await;
    let healthy = good_member(&cluster, &[3], session(false, "healthy", V5), "jobs").await;
    wait_until("the jobs have moved", IN_TIME, async || {
        publish(&cluster, "control", &payloads("c", 0..1)).await;
        if let Ok(Packet::Publish(control)) = hung.recv().await {
            hung.puback(control.packet_id.unwrap().get()).await;
        }
        healthy.log().messages.len() >= 3
    })
    .await;
}

#[tokio::test]
async fn the_only_persistent_worker_gets_past_a_job_that_crashes_it() {
    let name = "the_only_persistent_worker_gets_past_a_job_that_crashes_it";
    let limits = "[mqtt]\nshared_grace = \"100ms\"";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            limits,
            ..sharded()
        },
    )
    .await;
    let options = session(true, "crasher", V5).receive_maximum(1);
    member(&cluster, 2, &options, "jobs")
        .await
        .disconnect()
        .await;
    publish(&cluster, "jobs", &["poison".to_owned(), "good".to_owned()]).await;
    wait_until("the second job arrives", IN_TIME, async || {
        let mut crasher = connect(&cluster, 2, &options).await;
        crasher.expect_publish().await.payload == "good"
    })
    .await;
}

#[tokio::test]
async fn the_last_worker_keeps_its_jobs_after_it_has_unsubscribed() {
    let cluster = start("the_last_worker_keeps_its_jobs_after_it_has_unsubscribed").await;
    let options = session(true, "last", V5);
    let mut worker = member(&cluster, 2, &options, "jobs").await;
    publish(&cluster, "jobs", &payloads("n", 0..3)).await;
    expect_publishes(&mut worker, 3).await;
    worker.send_unsubscribe(GROUP).await;
    worker.commit_barrier().await;
    for _ in 0..2 {
        worker.disconnect().await;
        let_pass(Duration::from_secs(2)).await;
        worker = connect(&cluster, 2, &options).await;
        assert_eq!(expect_publishes(&mut worker, 3).await.len(), 3);
    }
}

#[tokio::test]
async fn a_qos_2_job_that_is_too_large_passes_on_if_its_node_fails_before_the_decline() {
    let name = "a_qos_2_job_that_is_too_large_passes_on_if_its_node_fails_before_the_decline";
    let mut cluster = Cluster::start(name, options()).await;
    let (leader, follower, _) = roles(&cluster).await;
    let large = session(true, "large", V5);
    member(&cluster, leader, &large, "jobs")
        .await
        .disconnect()
        .await;
    let small = ConnectOptions {
        packet_bytes_max: NonZeroU32::new(500),
        ..session(true, "small", V5)
    };
    let mut first = connect(&cluster, follower, &small).await;
    first.subscribe(GROUP, Qos::ExactlyOnce).await;
    let mut source = publisher(&cluster, leader, "source", V5).await;
    cluster.suspend(follower).await;
    source.publish_qos2(1, "jobs", &"x".repeat(600)).await;
    cluster.kill(follower);
    let _resumed = connect(&cluster, leader, &small).await;
    let mut large = connect(&cluster, leader, &large).await;
    assert_eq!(large.take_message().await.payload.len(), 600);
}

#[tokio::test]
async fn a_qos_2_job_that_fits_only_with_a_topic_alias_passes_on() {
    let cluster = Cluster::start(
        "a_qos_2_job_that_fits_only_with_a_topic_alias_passes_on",
        options(),
    )
    .await;
    let topic = "t".repeat(300);
    let large = session(true, "large", V5);
    member(&cluster, 1, &large, &topic).await.disconnect().await;
    let hello = Connect {
        maximum_packet_size: NonZeroU32::new(500),
        topic_alias_maximum: Some(5),
        ..session(true, "small", V5).packet()
    };
    let mut small = Client::open(cluster.mqtt(1), "small", V5, cluster.history())
        .await
        .unwrap();
    small.send(&Packet::Connect(Box::new(hello))).await;
    assert!(matches!(small.recv().await, Ok(Packet::Connack(_))));
    small
        .subscribe(&format!("$share/group/{topic}"), Qos::ExactlyOnce)
        .await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    source.publish_qos1(1, &topic, "defines the alias").await;
    small.take_message().await;
    source.publish_qos2(2, &topic, &"x".repeat(300)).await;
    source.publish_qos2(3, &topic, "fits").await;
    assert_eq!(small.take_message().await.payload, "fits");
    let mut large = connect(&cluster, 1, &large).await;
    assert_eq!(large.take_message().await.payload.len(), 300);
}
