//! The entry that stores a retained value also delivers it, in order with its publisher's other messages.

use std::time::Duration;

use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use futures::future::join_all;
use testkit::cluster::READY_WITHIN;
use testkit::shards::client_id_in_shard;
use testkit::states::States;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, NodeId, let_pass};

use super::retained_order::both_kinds;
use crate::harness::exchange::{Sent, publishes, take, texts};
use crate::harness::operator::balance_leaders;
use crate::harness::scene::{all_of, options, payloads, publish_all, publisher, sharded};

const V5: ProtocolVersion = ProtocolVersion::V5;
/// Keeps the leader through a pause of a busy machine, for tests that stall a link by the roles of its ends.
pub(super) const STEADY_LEADER: &str = "election_timeout = [\"4s\", \"5s\"]";

pub(super) async fn subscriber(
    cluster: &Cluster,
    node: NodeId,
    options: &ConnectOptions,
    qos: Qos,
) -> Client {
    let mut client = Client::connect_any(&[cluster.mqtt(node)], options, cluster.history()).await;
    client.subscribe("t/#", qos).await;
    client
}

/// Returns the leader of shard 0 and its two followers.
pub(super) async fn roles(cluster: &Cluster) -> (NodeId, NodeId, NodeId) {
    // Any other leader would hand the shard to the preferred one during the test.
    balance_leaders(cluster).await;
    let leader = cluster.leaders().await[&0];
    let others = cluster.others(leader);
    (leader, others[0], others[1])
}

#[tokio::test]
async fn subscribers_end_on_the_stored_values_of_competing_writers() {
    for options in [options(), sharded()] {
        let mut cluster = Cluster::start(
            "subscribers_end_on_the_stored_values_of_competing_writers",
            options,
        )
        .await;
        let mut states = States::start(cluster.mqtt_from(1), cluster.random().next_u64());
        let_pass(Duration::from_secs(3)).await;
        cluster.kill(2);
        cluster.restart_all().await;
        let_pass(Duration::from_secs(2)).await;
        states.stop_writing();
        assert!(states.agree(READY_WITHIN).await.unwrap() > 0);
    }
}

#[tokio::test]
async fn a_script_that_connects_for_each_value_loses_none() {
    let cluster = Cluster::start(
        "a_script_that_connects_for_each_value_loses_none",
        options(),
    )
    .await;
    let mut hub = subscriber(
        &cluster,
        3,
        &ConnectOptions::transient("hub", V5),
        Qos::AtMostOnce,
    )
    .await;
    let topics = payloads("t/n", 0..100);
    for topic in &topics {
        let mut script = publisher(&cluster, 1, "script", V5).await;
        script
            .send(
                &Sent::new(topic, topic, Qos::AtMostOnce)
                    .retained()
                    .packet(1, false),
            )
            .await;
        script.abandon();
    }
    assert_eq!(texts(&take(&mut hub, topics.len()).await), topics);
}

#[tokio::test]
async fn retained_and_plain_messages_on_one_topic_stay_in_order() {
    for options in [options(), sharded()] {
        let mut cluster = Cluster::start(
            "retained_and_plain_messages_on_one_topic_stay_in_order",
            options,
        )
        .await;
        // The responses of a group must not count as those of the topic's shard.
        let mut worker = publisher(&cluster, 1, "worker", V5).await;
        worker.subscribe("$share/g/t/#", Qos::AtLeastOnce).await;
        let mut hubs = Vec::new();
        for (node, qos) in [(2, Qos::AtMostOnce), (3, Qos::ExactlyOnce)] {
            for options in both_kinds(&node.to_string()) {
                hubs.push(subscriber(&cluster, node, &options, qos).await);
            }
        }
        for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
            for options in both_kinds(&format!("{qos:?}")) {
                let mut source =
                    Client::connect_any(&[cluster.mqtt(1)], &options, cluster.history()).await;
                let sent = payloads("n", 0..50);
                for (id, payload) in (1..).zip(&sent) {
                    let plain = Sent::new("t/x", payload, qos);
                    let message = if cluster.random().below(2) == 0 {
                        plain.retained()
                    } else {
                        plain
                    };
                    source.send(&message.packet(id, false)).await;
                }
                for hub in &mut hubs {
                    assert_eq!(texts(&take(hub, sent.len()).await), sent, "{options:?}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_change_of_qos_loses_and_repeats_nothing() {
    let cluster = Cluster::start("a_change_of_qos_loses_and_repeats_nothing", sharded()).await;
    let mut hub = subscriber(
        &cluster,
        2,
        &ConnectOptions::persistent("hub", V5),
        Qos::AtMostOnce,
    )
    .await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for (round, qos) in (0..40).zip([Qos::AtLeastOnce, Qos::AtMostOnce].into_iter().cycle()) {
        let sent = payloads(&round.to_string(), 0..10);
        let (early, ()) = tokio::join!(
            hub.subscribe("t/#", qos),
            publish_all(&mut source, Qos::AtLeastOnce, "t/x", &sent)
        );
        hub.unread(early);
        let mut received = texts(&take(&mut hub, sent.len()).await);
        received.sort();
        assert_eq!(received, sent);
    }
}

/// Returns a subscriber whose node has stopped applying entries, and two publishers on the other follower.
async fn behind_the_log(
    name: &'static str,
    environment: &'static [(&str, &str)],
) -> (Cluster, [Client; 3]) {
    let mut cluster = Cluster::start(
        name,
        ClusterOptions {
            proxied: true,
            cluster: format!("{STEADY_LEADER}\nlease = \"20s\"\nnode_down_after = \"60s\""),
            environment,
            ..options()
        },
    )
    .await;
    let (leader, lagging, third) = roles(&cluster).await;
    let hub = subscriber(
        &cluster,
        lagging,
        &ConnectOptions::transient("hub", V5),
        Qos::AtLeastOnce,
    )
    .await;
    let mut source = publisher(&cluster, third, "source", V5).await;
    let other = publisher(&cluster, third, "other", V5).await;
    cluster.stall(leader, lagging);

    Sent::new("t/x", "logged", Qos::AtLeastOnce)
        .retained()
        .publish(&mut source, 1)
        .await;

    (cluster, [hub, source, other])
}

#[tokio::test]
async fn a_plain_message_waits_for_a_lagging_replica_and_delays_no_other_client() {
    let (mut cluster, [mut hub, mut source, mut other]) = behind_the_log(
        "a_plain_message_waits_for_a_lagging_replica_and_delays_no_other_client",
        &[],
    )
    .await;
    source.publish_qos1(1, "t/x", "live").await;
    let_pass(Duration::from_millis(1_500)).await;
    other.publish_qos1(1, "t/x", "other").await;
    assert_eq!(texts(&take(&mut hub, 1).await), ["other"]);
    cluster.heal();
    assert_eq!(texts(&take(&mut hub, 2).await), ["logged", "live"]);
}

#[tokio::test]
async fn a_subscriber_is_closed_once_too_many_messages_wait_for_its_replica() {
    let environment = &[("HOLDFAST_TEST_THRESHOLDS", "ahead_of_log_bytes=20000")];
    let (mut cluster, [mut hub, mut source, _]) = behind_the_log(
        "a_subscriber_is_closed_once_too_many_messages_wait_for_its_replica",
        environment,
    )
    .await;
    publish_all(&mut source, Qos::AtLeastOnce, "t/x", &payloads("n", 0..100)).await;
    let last = hub.expect_closed(READY_WITHIN).await;
    assert!(
        matches!(&last[..], [Packet::Disconnect(it)] if it.reason_code == ReasonCode::UseAnotherServer),
        "{last:?}"
    );
    cluster.heal();
}

#[tokio::test]
async fn a_silent_node_delays_a_retained_message_only_behind_one_on_its_topic() {
    let options = ClusterOptions {
        cluster: "node_down_after = \"60s\"".to_owned(),
        ..options()
    };
    let mut cluster = Cluster::start(
        "a_silent_node_delays_a_retained_message_only_behind_one_on_its_topic",
        options,
    )
    .await;
    let (leader, silent, _) = roles(&cluster).await;
    let _remote = subscriber(
        &cluster,
        silent,
        &ConnectOptions::transient("remote", V5),
        Qos::AtMostOnce,
    )
    .await;
    let mut hub = subscriber(
        &cluster,
        leader,
        &ConnectOptions::transient("hub", V5),
        Qos::AtMostOnce,
    )
    .await;
    let mut source = publisher(&cluster, leader, "source", V5).await;
    cluster.suspend(silent).await;
    let message = |topic, payload| Sent::new(topic, payload, Qos::AtMostOnce);
    for sent in [
        message("t/a", "1"),
        message("t/b", "2").retained(),
        message("t/a", "3").retained(),
    ] {
        source.send(&sent.packet(1, false)).await;
    }
    assert_eq!(texts(&take(&mut hub, 2).await), ["1", "2"]);
    let_pass(Duration::from_millis(500)).await;
    assert_eq!(publishes(&hub.ping_barrier().await), []);
    cluster.wake(silent);
    assert_eq!(texts(&take(&mut hub, 1).await), ["3"]);
}

#[tokio::test]
async fn a_full_queue_in_any_shard_rejects_a_retained_message() {
    let options = ClusterOptions {
        nodes: 1,
        limits: "queue_max_messages = 1\nqueue_overflow = \"reject\"",
        ..sharded()
    };
    let cluster = Cluster::start(
        "a_full_queue_in_any_shard_rejects_a_retained_message",
        options,
    )
    .await;
    let full = ConnectOptions::persistent(client_id_in_shard("full", 0, cluster.shards()), V5)
        .receive_maximum(1);
    let _full = subscriber(&cluster, 1, &full, Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for (number, topic) in payloads("t/n", 0..12).iter().enumerate() {
        source
            .send(
                &Sent::new(topic, "x", Qos::AtLeastOnce)
                    .retained()
                    .packet(1, false),
            )
            .await;
        assert_eq!(
            source.expect_puback(1).await == ReasonCode::QuotaExceeded,
            number >= 2,
            "{topic}"
        );
    }
}

#[tokio::test]
async fn a_value_beyond_the_retained_limit_is_acknowledged_if_a_group_matches() {
    let name = "a_value_beyond_the_retained_limit_is_acknowledged_if_a_group_matches";
    let options = ClusterOptions {
        nodes: 1,
        limits: "retained_max = 20",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let mut worker = publisher(&cluster, 1, "worker", V5).await;
    worker.subscribe("$share/g/t/#", Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for id in 1..=40 {
        let value = Sent::new(&format!("t/{id}"), "x", Qos::AtLeastOnce).retained();
        source.send(&value.packet(id, false)).await;
    }
    for id in 1..=40 {
        let is_rejected = source.expect_puback(id).await == ReasonCode::QuotaExceeded;
        assert_eq!(is_rejected, id > 20, "{id}");
    }
}

#[tokio::test]
async fn a_slow_subscriber_on_another_node_slows_the_publishers_of_retained_values() {
    let name = "a_slow_subscriber_on_another_node_slows_the_publishers_of_retained_values";
    let options = ClusterOptions {
        limits: "queue_max_messages = 1000",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let (leader, follower, _) = roles(&cluster).await;
    let hub = ConnectOptions::transient("hub", V5).receive_maximum(1);
    let mut hub = subscriber(&cluster, leader, &hub, Qos::AtLeastOnce).await;
    let mut devices = Vec::new();
    for name in payloads("t/device", 0..20) {
        let mut device = publisher(&cluster, follower, &name, V5).await;
        devices.push(async move {
            for id in 1..=100 {
                let value = Sent::new(&name, id.to_string(), Qos::AtLeastOnce).retained();
                value.publish(&mut device, id).await;
            }
        });
    }
    let read_slowly = async {
        for _ in 0..2_000 {
            hub.take_message().await;
            let_pass(Duration::from_millis(2)).await;
        }
    };
    tokio::join!(all_of(devices), read_slowly);
}

#[tokio::test]
async fn a_publisher_that_waits_for_a_slow_subscriber_still_gets_its_pings() {
    let name = "a_publisher_that_waits_for_a_slow_subscriber_still_gets_its_pings";
    let options = ClusterOptions {
        limits: "queue_max_messages = 1000",
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let hub = ConnectOptions::transient("hub", V5).receive_maximum(1);
    let mut hub = subscriber(&cluster, 2, &hub, Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "t/x", &payloads("n", 0..245)).await;
    let publish = async {
        for id in 1..=80 {
            let value = Sent::new("t/v", id.to_string(), Qos::AtLeastOnce).retained();
            source.send(&value.packet(id, false)).await;
            source.ping_barrier().await;
        }
    };
    // At this pace, a paused publisher would get fewer than 80 of its messages through.
    let read_slowly = async {
        for _ in 0..50 {
            hub.take_message().await;
            let_pass(Duration::from_millis(400)).await;
        }
    };
    tokio::select! {
        () = publish => {}
        () = read_slowly => panic!("the pings wait for the subscriber"),
    }
}

#[tokio::test]
async fn a_slow_subscriber_slows_scripts_that_use_a_new_client_id_for_each_message() {
    let name = "a_slow_subscriber_slows_scripts_that_use_a_new_client_id_for_each_message";
    let options = ClusterOptions {
        limits: "queue_max_messages = 60",
        ..sharded()
    };
    let cluster = Cluster::start(name, options).await;
    let hub = ConnectOptions::transient("hub", V5).receive_maximum(1);
    let mut hub = subscriber(&cluster, 2, &hub, Qos::AtLeastOnce).await;
    let values = [
        Sent::new("t/a", "logged", Qos::AtLeastOnce).retained(),
        Sent::new("t/b", "relayed", Qos::ExactlyOnce).retained(),
        Sent::new("t/c", "in-outbox", Qos::ExactlyOnce),
    ];
    let mut scripts = Vec::new();
    for node in [1, 2] {
        for (kind, value) in values.iter().enumerate() {
            let cluster = &cluster;
            scripts.push(async move {
                for id in payloads(&format!("script-{node}-{kind}"), 0..50) {
                    let options = ConnectOptions::persistent(id, V5);
                    let mut script =
                        Client::connect_any(&[cluster.mqtt(node)], &options, cluster.history())
                            .await;
                    value.publish(&mut script, 1).await;
                    script.disconnect().await;
                }
            });
        }
    }
    let read_slowly = async {
        for _ in 0..300 {
            hub.take_message().await;
            let_pass(Duration::from_millis(40)).await;
        }
    };
    tokio::join!(join_all(scripts), read_slowly);
}

#[tokio::test]
async fn a_lagging_replica_delays_acknowledgements_beyond_its_receipt_window() {
    let name = "a_lagging_replica_delays_acknowledgements_beyond_its_receipt_window";
    let (mut cluster, [mut hub, mut source, mut other]) = behind_the_log(name, &[]).await;
    let payload = "x".repeat(300_000);
    let plain = Sent::new("t/plain", &payload, Qos::AtLeastOnce);
    let retained = Sent::new("t/retained", &payload, Qos::AtLeastOnce).retained();
    retained.publish(&mut other, 1).await;
    other.send(&retained.packet(2, false)).await;
    plain.publish(&mut source, 1).await;
    source.send(&plain.packet(2, false)).await;
    let_pass(Duration::from_secs(1)).await;
    assert_eq!(other.ping_barrier().await, []);
    assert_eq!(source.ping_barrier().await, []);
    cluster.heal();
    assert_eq!(take(&mut hub, 5).await.len(), 5);
    assert_eq!(other.expect_puback(2).await, ReasonCode::Success);
    assert_eq!(source.expect_puback(2).await, ReasonCode::Success);
}

/// A group responds from shard 0, whose log is longer than that of the topic's shard.
#[tokio::test]
async fn a_retained_message_for_a_group_and_a_transient_subscriber_is_acknowledged() {
    let name = "a_retained_message_for_a_group_and_a_transient_subscriber_is_acknowledged";
    let cluster = Cluster::start(name, sharded()).await;
    let worker = ConnectOptions::persistent("worker", V5);
    let mut worker = Client::connect_any(&[cluster.mqtt(1)], &worker, cluster.history()).await;
    worker.subscribe("$share/g/t/#", Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    for job in payloads("job", 0..200).chunks(1) {
        publish_all(&mut source, Qos::AtLeastOnce, "t/jobs", job).await;
    }
    let dashboard = ConnectOptions::transient("dashboard", V5);
    let _dashboard = subscriber(&cluster, 1, &dashboard, Qos::AtLeastOnce).await;

    // The order of the two responses varies.
    for id in 1..=48 {
        let value = Sent::new(&format!("t/{id}"), "v", Qos::AtLeastOnce).retained();
        source.send(&value.packet(id, false)).await;
        source.expect_puback(id).await;
    }
}
