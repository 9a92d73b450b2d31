//! A member of a shared subscription that stops reading owes no acknowledgement, and must still
//! strand no message.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, ClusterOptions, Receiver, wait_until};

use super::shared::{connect, good_member, member, session};
use crate::cli::commands::{ask, ask_json};
use crate::harness::scene::{options, payloads, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const GROUP: &str = "$share/group/jobs";
const IN_TIME: Duration = Duration::from_secs(90);

async fn start(name: &'static str, limits: &'static str) -> Cluster {
    Cluster::start(
        name,
        ClusterOptions {
            limits,
            ..options()
        },
    )
    .await
}

/// Returns payloads of 16 KiB, of which socket buffers hold a few hundred.
fn large(source: u64, count: u64) -> Vec<String> {
    let padding = "x".repeat(16 << 10);
    Vec::from_iter((0..count).map(|number| format!("{source}/{number} {padding}")))
}

fn received(member: &Receiver) -> Vec<String> {
    Vec::from_iter(member.log().messages.into_iter().map(|it| it.payload))
}

async fn wait_for_alert(cluster: &Cluster) {
    wait_until("an alert names the member", IN_TIME, async || {
        let alerts = ask(cluster.admin(1), &["alerts"]).await;
        alerts.contains("Client unread, a member of")
    })
    .await;
}

async fn stop_reading_at_qos_0(name: &'static str, limits: &'static str, is_persistent: bool) {
    let cluster = start(name, limits).await;
    let mut unread = connect(&cluster, 2, &session(is_persistent, "unread", V5)).await;
    unread.subscribe(GROUP, Qos::AtMostOnce).await;
    let healthy = good_member(&cluster, &[3], session(false, "healthy", V5), "jobs").await;
    for number in 0..40 {
        let mut source = publisher(&cluster, 1, &format!("source-{number}"), V5).await;
        publish_all(&mut source, Qos::AtLeastOnce, "jobs", &large(number, 100)).await;
    }
    wait_until("the group has no message left", IN_TIME, async || {
        let shown = ask_json(cluster.admin(1), &["groups", "show", GROUP]).await;
        shown["groups"][0]["messages"] == 0
    })
    .await;
    wait_for_alert(&cluster).await;
    // It has outlasted the timeout, because it holds nothing that a disconnect would return.
    let mut all = received(&healthy);
    while all.len() < 4_000 {
        all.push(unread.take_message().await.payload);
    }
    assert_eq!(BTreeSet::from_iter(all).len(), 4_000);

    drop(healthy.stop());
    let mut source = publisher(&cluster, 1, "source", V5).await;
    source.publish_qos1(1, "jobs", "again").await;
    assert_eq!(unread.take_message().await.payload, "again");
}

#[tokio::test]
async fn a_persistent_qos_0_member_that_stops_reading_returns_its_unsent_messages() {
    let name = "a_persistent_qos_0_member_that_stops_reading_returns_its_unsent_messages";
    stop_reading_at_qos_0(name, "[mqtt]\nshared_ack_timeout = \"3s\"", true).await;
}

#[tokio::test]
async fn a_clean_qos_0_member_that_stops_reading_gives_up_its_keys() {
    let name = "a_clean_qos_0_member_that_stops_reading_gives_up_its_keys";
    let limits = "[mqtt]\nshared_ack_timeout = \"3s\"\nshared_strategy = \"publisher\"";
    stop_reading_at_qos_0(name, limits, false).await;
}

#[tokio::test]
async fn messages_move_from_members_whose_sockets_are_full_of_other_traffic() {
    let name = "messages_move_from_members_whose_sockets_are_full_of_other_traffic";
    let cluster = start(
        name,
        "[mqtt]\nshared_ack_timeout = \"15s\"\nshared_grace = \"1s\"",
    )
    .await;
    let mut unread = Vec::new();
    for (is_persistent, id) in [(true, "persistent"), (false, "clean")] {
        let mut client = member(&cluster, 2, &session(is_persistent, id, V5), "jobs").await;
        client.subscribe("noise", Qos::AtMostOnce).await;
        unread.push(client);
    }
    let healthy = good_member(&cluster, &[3], session(false, "healthy", V5), "jobs").await;
    let mut source = publisher(&cluster, 2, "source", V5).await;
    publish_all(&mut source, Qos::AtMostOnce, "noise", &large(0, 1_000)).await;
    publish_all(&mut source, Qos::AtLeastOnce, "jobs", &payloads("n", 0..90)).await;
    wait_until("every message has arrived", IN_TIME, async || {
        BTreeSet::from_iter(received(&healthy)).len() == 90
    })
    .await;
    assert_eq!(received(&healthy).len(), 90);
}

#[tokio::test]
async fn a_persistent_member_that_holds_no_message_stays_connected() {
    let name = "a_persistent_member_that_holds_no_message_stays_connected";
    let cluster = start(name, "[mqtt]\nshared_ack_timeout = \"3s\"").await;
    let mut unread = member(&cluster, 2, &session(true, "unread", V5), "jobs").await;
    unread.subscribe("noise", Qos::AtMostOnce).await;
    let _other = good_member(&cluster, &[3], session(false, "other", V5), "jobs").await;
    let mut source = publisher(&cluster, 2, "source", V5).await;
    publish_all(&mut source, Qos::AtMostOnce, "noise", &large(0, 1_000)).await;
    wait_for_alert(&cluster).await;
    for payload in large(0, 1_000) {
        assert!(unread.take_message().await.payload == payload);
    }
}
