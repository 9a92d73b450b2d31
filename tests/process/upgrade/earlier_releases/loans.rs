//! Shared subscriptions at cluster version 8: open loans to a persistent member in each shard, a dead
//! letter, and a job that becomes one at its next failure.
//!
//! The fixtures contain what [`create`] writes, so it must not change.

use codec::{Packet, PacketId, ProtocolVersion, Qos};
use testkit::{Cluster, ConnectOptions, client_id_in_shard, wait_until};

use super::groups::{drain, filter, group, wait_for_backlog};
use super::{IN_TIME, Source};
use crate::cli::commands::ask;
use crate::harness::access::connected;
use crate::harness::exchange::{take, text};
use crate::harness::scene::{payloads, publish_all, publisher};
use crate::mqtt::shared::member;
use crate::storage::paging::subscribe_offline;

const V5: ProtocolVersion = ProtocolVersion::V5;
/// The topic of an undeclared group whose members are offline with full windows.
const LENT: &str = "lent";
/// The topic of a declared group whose jobs fail.
const FAILING: &str = "failing";
const DEAD_LETTER_TOPIC: &str = "dead";
/// The persistent session that stores the dead letters.
const ARCHIVE: &str = "dead-letter-archive";
const DELIVERIES_MAX: u32 = 4;
/// The Receive Maximum of each member of [`LENT`].
const WINDOW: u16 = 2;
const WAITING_MESSAGES: u64 = 10;

/// The members of [`LENT`], with the payloads that each has borrowed.
fn borrowers(cluster: &Cluster) -> Vec<(ConnectOptions, Vec<String>)> {
    let borrower = |shard| {
        let id = client_id_in_shard("borrower", shard, cluster.shards());
        let loans = payloads(&format!("loan-{shard}"), 0..WINDOW.into());
        let options = ConnectOptions::persistent(id, V5).receive_maximum(WINDOW);
        (options, loans)
    };
    (0..cluster.shards()).map(borrower).collect()
}

fn waiting() -> Vec<String> {
    payloads("waiting", 0..WAITING_MESSAGES)
}

/// Receives the next job of [`FAILING`] as a clean member, and leaves without an acknowledgement.
async fn fail(cluster: &Cluster, payload: &str) {
    let options = ConnectOptions::transient("failing-member", V5);
    let mut worker = member(cluster, 1, &options, FAILING).await;
    assert_eq!(worker.expect_publish().await.payload, payload);
    worker.abandon();
    wait_until("the member has ended", IN_TIME, async || {
        group(cluster, FAILING).await["members_connected"] == 0
    })
    .await;
}

pub(super) async fn create(cluster: &Cluster) {
    let mut source = publisher(cluster, 1, "loan-source", V5).await;
    // QoS 2 messages stay with a member while it is offline.
    for (options, loans) in borrowers(cluster) {
        let mut worker = member(cluster, 1, &options, LENT).await;
        publish_all(&mut source, Qos::ExactlyOnce, LENT, &loans).await;
        for payload in loans {
            assert_eq!(worker.expect_publish().await.payload, payload);
        }
        worker.abandon();
    }
    publish_all(&mut source, Qos::ExactlyOnce, LENT, &waiting()).await;

    subscribe_offline(cluster, ARCHIVE, DEAD_LETTER_TOPIC).await;
    let declare = format!(
        "groups declare {} --dead-letter-topic {DEAD_LETTER_TOPIC} --max-deliveries {DELIVERIES_MAX}",
        filter(FAILING)
    );
    ask(cluster.admin(1), &Vec::from_iter(declare.split(' '))).await;
    source.publish_qos1(1, FAILING, "first").await;
    for _ in 0..DELIVERIES_MAX {
        fail(cluster, "first").await;
    }
    wait_for_backlog(cluster, FAILING, 0).await;
    source.publish_qos1(1, FAILING, "second").await;
    for _ in 1..DELIVERIES_MAX {
        fail(cluster, "second").await;
    }
    source.disconnect().await;
}

pub(super) async fn verify(cluster: &Cluster, source: Source) {
    verify_loans(cluster, source).await;
    verify_dead_letters(cluster).await;
}

/// Verifies that each message arrives once: a loan at its borrower, and the rest at a new member.
async fn verify_loans(cluster: &Cluster, source: Source) {
    let borrowers = borrowers(cluster);
    let lent = Vec::from_iter(borrowers.iter().flat_map(|(_, loans)| loans.clone()));
    wait_for_backlog(cluster, LENT, lent.len() + waiting().len()).await;
    let mut available = waiting();
    match source {
        // A restore returns every loan to its group.
        Source::Backup => available.extend(lent),
        Source::Directories => {
            // Otherwise the group would end with its last borrower.
            ask(cluster.admin(1), &["groups", "declare", &filter(LENT)]).await;
            for (options, loans) in &borrowers {
                complete_loans(cluster, options, loans).await;
            }
        }
    }
    let available = available.into_iter().map(|it| (it, Qos::ExactlyOnce));
    drain(cluster, LENT, available.collect()).await;
}

/// Resumes a borrower, which leaves the group before it acknowledges, so that it borrows nothing more.
async fn complete_loans(cluster: &Cluster, options: &ConnectOptions, loans: &[String]) {
    let mut worker = connected(cluster, 1, options).await;
    worker.send_unsubscribe(&filter(LENT)).await;
    let is_unsuback = |packet: &Packet| matches!(packet, Packet::Unsuback(_));
    let early = worker.recv_until("UNSUBACK", is_unsuback).await;
    worker.unread(early);
    let received = take(&mut worker, loans.len()).await;
    for ((id, payload), message) in (1..).zip(loans).zip(&received) {
        let found = (message.packet_id.map(PacketId::get), message.dup);
        assert_eq!((&text(message), found), (payload, (Some(id), true)));
    }
    worker.commit_barrier().await;
    worker.disconnect().await;
}

/// Verifies the stored dead letter, and that the earlier failures of the second job still count.
async fn verify_dead_letters(cluster: &Cluster) {
    let declared = group(cluster, FAILING).await;
    assert_eq!(declared["dead_letter_topic"], DEAD_LETTER_TOPIC);
    assert_eq!(declared["max_deliveries"], DELIVERIES_MAX);
    fail(cluster, "second").await;
    wait_for_backlog(cluster, FAILING, 0).await;

    let mut archive = connected(cluster, 1, &ConnectOptions::persistent(ARCHIVE, V5)).await;
    let letters = take(&mut archive, 2).await;
    for (letter, payload) in letters.iter().zip(["first", "second"]) {
        assert_eq!(text(letter), payload);
        let properties = &letter.properties.user_properties;
        let expected = [
            ("holdfast-topic", FAILING),
            ("holdfast-reason", "max_deliveries"),
        ];
        for (name, value) in expected {
            let is_present = properties
                .iter()
                .any(|it| it.0.as_str() == name && it.1.as_str() == value);
            assert!(is_present, "{payload} lacks {name}: {properties:?}");
        }
    }
}
