//! The shard assigns packet IDs ahead for a fast consumer, whose window on the wire stays the same.

use std::time::Duration;

use codec::{Packet, ProtocolVersion, Qos};
use testkit::client::delivery;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, wait_until};

use crate::cli::commands::{ask, ask_json};
use crate::harness::access::connected;
use crate::harness::exchange::{Sent, take_up_to};
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const WINDOW: u16 = 20;
const BACKLOG: u64 = 20_000;
const IN_TIME: Duration = Duration::from_secs(60);

fn backend() -> ConnectOptions {
    ConnectOptions::persistent("backend", V5).receive_maximum(WINDOW)
}

/// Queues `count` messages for the backend, and connects it to node 1.
async fn with_backlog(cluster: &Cluster, filter: &str, qos: Qos, count: u64) -> Client {
    let mut client = connected(cluster, 1, &backend()).await;
    client.subscribe(filter, qos).await;
    client.disconnect().await;
    // A message that is assigned to the old connection would arrive with DUP.
    wait_until("the backend is offline", IN_TIME, async || {
        let shown = ask_json(cluster.admin(1), &["sessions", "show", "backend"]).await;
        shown["client"]["connected"] == false
    })
    .await;
    let mut source = publisher(cluster, 2, "source", V5).await;
    publish_all(&mut source, qos, "t/x", &payloads("n", 0..count)).await;
    connected(cluster, 1, &backend()).await
}

async fn in_flight(cluster: &Cluster) -> u64 {
    let session = ask_json(cluster.admin(2), &["sessions", "show", "backend"]).await;
    session["client"]["session"]["in_flight"]
        .as_u64()
        .unwrap_or_else(|| panic!("{session}"))
}

fn number(payload: &str) -> u64 {
    payload.strip_prefix("n/").unwrap().parse().unwrap()
}

/// Acknowledges whole windows until the shard has more in flight, and leaves the last one
/// unacknowledged. Returns the number of its first message.
async fn widen(cluster: &Cluster, client: &mut Client) -> u64 {
    for first in (0..BACKLOG).step_by(WINDOW.into()) {
        let mut window = Vec::new();
        for expected in first..first + u64::from(WINDOW) {
            let message = client.expect_publish().await;
            assert_eq!((number(&message.payload), message.dup), (expected, false));
            window.push(message.id);
        }
        if first % 1_000 == 980 && in_flight(cluster).await > 2 * u64::from(WINDOW) {
            let more = client.ping_barrier().await;
            assert!(
                !more.iter().any(|it| matches!(it, Packet::Publish(_))),
                "{more:?}"
            );
            return first;
        }
        for id in window {
            client.puback(id).await;
        }
    }
    panic!("the window was never widened");
}

/// Receives the rest of the backlog in order, from `unacknowledged` or an earlier message.
async fn expect_rest(client: &mut Client, unacknowledged: u64) {
    let mut window = Vec::new();
    for _ in 0..WINDOW {
        window.push(client.expect_publish().await);
    }
    assert!(
        client
            .ping_barrier()
            .await
            .iter()
            .all(|it| delivery(it).is_none())
    );
    let first = number(&window[0].payload);
    assert!(first <= unacknowledged, "{first} follows {unacknowledged}");
    for message in window {
        client.puback(message.id).await;
    }
    for expected in first + u64::from(WINDOW)..BACKLOG {
        assert_eq!(number(&client.take_message().await.payload), expected);
    }
}

#[tokio::test]
async fn a_widened_window_survives_a_kill() {
    let mut cluster = Cluster::start("a_widened_window_survives_a_kill", options()).await;
    let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, BACKLOG).await;
    let unacknowledged = widen(&cluster, &mut client).await;
    cluster.kill(1);
    let mut client =
        Client::connect_any(&cluster.mqtt_of_others(1), &backend(), cluster.history()).await;
    expect_rest(&mut client, unacknowledged).await;
}

#[tokio::test]
async fn a_puback_completes_no_message_that_was_only_assigned_ahead() {
    let name = "a_puback_completes_no_message_that_was_only_assigned_ahead";
    let cluster = Cluster::start(name, options()).await;
    let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, BACKLOG).await;
    let unacknowledged = widen(&cluster, &mut client).await;
    // Packet IDs count from 1, so this is the first message after the window.
    let unsent = unacknowledged + u64::from(WINDOW) + 1;
    client.puback(unsent.try_into().unwrap()).await;
    client.ping_barrier().await;
    client.commit_barrier().await;
    expect_rest(
        &mut connected(&cluster, 1, &backend()).await,
        unacknowledged,
    )
    .await;
}

#[tokio::test]
async fn a_widened_window_survives_a_takeover() {
    let cluster = Cluster::start("a_widened_window_survives_a_takeover", options()).await;
    let mut former = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, BACKLOG).await;
    let unacknowledged = widen(&cluster, &mut former).await;
    expect_rest(
        &mut connected(&cluster, 3, &backend()).await,
        unacknowledged,
    )
    .await;
}

#[tokio::test]
async fn an_acl_change_withholds_the_messages_that_were_assigned_ahead() {
    let name = "an_acl_change_withholds_the_messages_that_were_assigned_ahead";
    let cluster = Cluster::start(name, options()).await;
    let rules = async |words: &str| {
        let words: Vec<&str> = ["rules"].into_iter().chain(words.split(' ')).collect();
        ask(cluster.admin(2), &words).await;
    };
    rules("add --who all --allow publish,subscribe t/other").await;
    rules("add --who all --allow publish,subscribe t/#").await;
    let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, BACKLOG).await;
    let unacknowledged = widen(&cluster, &mut client).await;
    rules("remove 2").await;
    // Packet IDs count from 1.
    let next = unacknowledged + u64::from(WINDOW);
    for id in unacknowledged + 1..=next {
        client.puback(id.try_into().unwrap()).await;
    }
    assert!(
        client
            .ping_barrier()
            .await
            .iter()
            .all(|it| delivery(it).is_none())
    );
    rules("add --who all --allow publish,subscribe t/#").await;
    for expected in next..BACKLOG {
        assert_eq!(number(&client.take_message().await.payload), expected);
    }
}

#[tokio::test]
async fn the_window_shrinks_when_the_consumer_is_idle() {
    let cluster = Cluster::start("the_window_shrinks_when_the_consumer_is_idle", options()).await;
    let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, 3_000).await;
    for _ in 0..3_000 {
        client.take_message().await;
    }
    testkit::let_pass(Duration::from_secs(3)).await;
    let mut source = publisher(&cluster, 2, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "t/x", &payloads("n", 0..100)).await;
    wait_until("one window is in flight", IN_TIME, async || {
        in_flight(&cluster).await == u64::from(WINDOW)
    })
    .await;
}

#[tokio::test]
async fn the_window_of_a_shared_subscription_is_not_widened() {
    let name = "the_window_of_a_shared_subscription_is_not_widened";
    let cluster = Cluster::start(
        name,
        ClusterOptions {
            nodes: 2,
            ..options()
        },
    )
    .await;
    let mut client = with_backlog(&cluster, "$share/g/t/#", Qos::AtLeastOnce, 3_000).await;
    for _ in 0..2_000 {
        client.take_message().await;
    }
    assert!(in_flight(&cluster).await <= u64::from(WINDOW));
}

#[tokio::test]
async fn a_sent_message_that_has_expired_is_resent_even_beyond_a_smaller_window() {
    let name = "a_sent_message_that_has_expired_is_resent_even_beyond_a_smaller_window";
    let cluster = Cluster::start(name, options()).await;
    let mut client = connected(&cluster, 1, &backend().receive_maximum(100)).await;
    client.subscribe("t/#", Qos::AtLeastOnce).await;
    let mut source = publisher(&cluster, 2, "source", V5).await;
    for payload in payloads("n", 0..60) {
        let expiring = Sent::new("t/x", payload, Qos::AtLeastOnce).expires_after_s(2);
        expiring.publish(&mut source, 1).await;
    }
    source.publish_qos1(1, "t/x", "last").await;
    client.disconnect().await;
    testkit::let_pass(Duration::from_secs(3)).await;
    let mut client = connected(&cluster, 3, &backend()).await;
    assert_eq!(
        take_up_to(&mut client, "last")
            .await
            .iter()
            .filter(|it| it.payload != "last")
            .count(),
        60
    );
}

#[tokio::test]
async fn the_shard_assigns_no_expiring_or_large_message_ahead_for_a_connection_that_hangs() {
    let name = "the_shard_assigns_no_expiring_or_large_message_ahead_for_a_connection_that_hangs";
    for (expiry_s, bytes, assigned_max) in [(Some(60), 1, WINDOW), (None, 100_000, 42)] {
        let mut cluster = Cluster::start(name, options()).await;
        let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, 4_000).await;
        let mut source = publisher(&cluster, 2, "source", V5).await;
        for _ in 0..4_000 {
            client.take_message().await;
        }
        // The connection can no longer give up the lookahead that it has requested.
        client.commit_barrier().await;
        cluster.suspend(1).await;
        let mut sent = Sent::new("t/x", "x".repeat(bytes), Qos::AtLeastOnce);
        sent.properties.message_expiry_interval = expiry_s;
        for id in 1..=100 {
            source.send(&sent.packet(id, false)).await;
        }
        for id in 1..=100 {
            source.expect_puback(id).await;
        }
        assert!(in_flight(&cluster).await <= assigned_max.into());
    }
}

#[tokio::test]
async fn a_purge_leaves_only_the_window_of_the_client() {
    let cluster = Cluster::start("a_purge_leaves_only_the_window_of_the_client", options()).await;
    for reconnects in [false, true] {
        let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, BACKLOG).await;
        let unacknowledged = widen(&cluster, &mut client).await;
        client.commit_barrier().await;
        if reconnects {
            client.half_close().await;
            client.expect_closed(IN_TIME).await;
        }
        ask(cluster.admin(1), &["queue", "purge", "backend"]).await;
        wait_until("node 2 has applied the purge", IN_TIME, async || {
            in_flight(&cluster).await == u64::from(WINDOW)
        })
        .await;
        if reconnects {
            client = connected(&cluster, 3, &backend()).await;
        } else {
            // Packet IDs count from 1.
            for id in unacknowledged + 1..=unacknowledged + u64::from(WINDOW) {
                client.puback(id.try_into().unwrap()).await;
            }
        }
        publisher(&cluster, 2, "source", V5)
            .await
            .publish_qos1(1, "t/x", "last")
            .await;
        let survivors = take_up_to(&mut client, "last").await;
        assert_eq!(
            survivors.len() - 1,
            usize::from(reconnects) * usize::from(WINDOW)
        );
        connected(&cluster, 2, &backend().clean_start(true))
            .await
            .disconnect()
            .await;
    }
}

#[tokio::test]
async fn there_is_no_lookahead_at_a_window_of_one_or_if_it_is_turned_off() {
    let name = "there_is_no_lookahead_at_a_window_of_one_or_if_it_is_turned_off";
    for (inflight_max, limits) in [(1, ""), (WINDOW, "lookahead = false")] {
        let environment = &[("HOLDFAST_TEST_THRESHOLDS", "lookahead_acks=1")];
        let options = ClusterOptions {
            nodes: 2,
            inflight_max,
            limits,
            environment,
            ..options()
        };
        let cluster = Cluster::start(name, options).await;
        let mut client = with_backlog(&cluster, "t/#", Qos::AtLeastOnce, 1_000).await;
        for _ in 0..400 {
            client.take_message().await;
        }
        assert!(in_flight(&cluster).await <= inflight_max.into());
    }
}
