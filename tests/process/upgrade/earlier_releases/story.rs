//! The state that clients leave in the old data directories, and must find after the upgrade. Each
//! kind of client exists in both versions and in every shard.
//!
//! The fixtures of earlier releases contain what [`begin`] writes, so it must not change.

use codec::{Packet, ProtocolVersion, Qos, ReasonCode, Will};
use testkit::{Client, Cluster, ConnectOptions, NodeId, Outgoing, VERSIONS};

use crate::harness::access::{refused, with_user};
use crate::harness::exchange::{Sent, publishes, take, text, texts};
use crate::harness::scene::{client_ids, publisher};

/// Owns a session in each shard.
pub(super) const OWNER: (&str, &str) = ("alice", "pencil");
/// Wants them.
pub(super) const STRANGER: (&str, &str) = ("bob", "pencil");

/// Packet id of the QoS 2 message whose publisher went away before it sent PUBREL.
const HALF_SENT: u16 = 7;
/// Until a will is due whose client does not come back.
const WILL_DELAY_S: u32 = 3_600;
/// What waits for an offline client when the directories are written.
const QUEUED: [(&str, Qos); 5] = [
    ("one/0", Qos::AtLeastOnce),
    ("one/1", Qos::AtLeastOnce),
    ("two/0", Qos::ExactlyOnce),
    ("two/1", Qos::ExactlyOnce),
    ("half", Qos::ExactlyOnce),
];

async fn connect(cluster: &Cluster, options: &ConnectOptions) -> Client {
    Client::connect_any(&cluster.mqtt_from(1), options, cluster.history()).await
}

/// The node on which somebody looks who did not write: another one, where there is one.
fn other_node(cluster: &Cluster) -> NodeId {
    cluster.ids().into_iter().max().unwrap_or(1)
}

/// A subscription of each kind, and messages that wait for it.
async fn begin_queue(cluster: &Cluster, version: ProtocolVersion, id: &str) {
    let options = ConnectOptions::persistent(id, version);
    let mut client = connect(cluster, &options).await;
    client
        .subscribe(&format!("to/{id}"), Qos::ExactlyOnce)
        .await;
    let shared = format!("$share/group/shared/{id}");
    client.subscribe(&shared, Qos::AtLeastOnce).await;
    client
        .subscribe(&format!("gone/{id}"), Qos::AtLeastOnce)
        .await;
    client.send_unsubscribe(&format!("gone/{id}")).await;
    client.commit_barrier().await;
    client.disconnect().await;

    let sender = ConnectOptions::persistent(format!("sender-of-{id}"), version);
    let mut sender = connect(cluster, &sender).await;
    let topic = format!("to/{id}");
    for (number, (payload, qos)) in (1..).zip(QUEUED) {
        if payload != "half" {
            sender
                .publish_acknowledged(qos, number, &topic, payload)
                .await;
        }
    }
    let shared = format!("shared/{id}");
    sender.publish_qos1(8, &shared, "shared").await;
    sender.publish(&half_sent(&topic, false)).await;
    sender.expect_pubrec(HALF_SENT).await;
    sender.abandon();
}

fn half_sent(topic: &str, dup: bool) -> Outgoing<'_> {
    Outgoing {
        id: HALF_SENT,
        dup,
        qos: Qos::ExactlyOnce,
        topic,
        payload: "half",
    }
}

async fn go_on_queue(cluster: &Cluster, version: ProtocolVersion, id: &str) {
    // The publisher goes on where it was: the message is not there twice.
    let sender = ConnectOptions::persistent(format!("sender-of-{id}"), version);
    let mut sender = connect(cluster, &sender).await;
    assert!(sender.session_present(), "the publisher of {id}");
    let topic = format!("to/{id}");
    sender.publish(&half_sent(&topic, true)).await;
    sender.expect_pubrec(HALF_SENT).await;
    sender.pubrel(HALF_SENT).await;
    sender.expect_pubcomp(HALF_SENT).await;
    sender.publish_qos1(1, &topic, "last").await;
    sender
        .publish_qos1(2, &format!("gone/{id}"), "nobody")
        .await;

    let options = ConnectOptions::persistent(id, version);
    let mut client = connect(cluster, &options).await;
    assert!(client.session_present(), "{id}");
    let mut expected: Vec<_> = QUEUED
        .map(|(payload, qos)| (payload.to_owned(), qos))
        .into();
    expected.push(("shared".to_owned(), Qos::AtLeastOnce));
    expected.push(("last".to_owned(), Qos::AtLeastOnce));
    let found = take(&mut client, expected.len()).await;
    let mut found: Vec<_> = found.iter().map(|it| (text(it), it.qos)).collect();
    expected.sort();
    found.sort();
    assert_eq!(found, expected, "{id}");
}

/// Four messages in flight; of each QoS, the first is acknowledged.
async fn begin_flight(cluster: &Cluster, version: ProtocolVersion, id: &str) {
    let options = ConnectOptions::persistent(id, version);
    let mut client = connect(cluster, &options).await;
    let topic = format!("to/{id}");
    client.subscribe(&topic, Qos::ExactlyOnce).await;
    let mut sender = publisher(cluster, 1, &format!("sender-of-{id}"), version).await;
    for (number, (payload, qos)) in (1..).zip(QUEUED).take(4) {
        sender
            .publish_acknowledged(qos, number, &topic, payload)
            .await;
        let delivery = client.expect_publish().await;
        assert_eq!((delivery.id, delivery.payload.as_str()), (number, payload));
    }
    client.puback(1).await;
    client.pubrec(3).await;
    client.expect_pubrel(3).await;
    client.commit_barrier().await;
    client.abandon();
    sender.disconnect().await;
}

async fn go_on_flight(cluster: &Cluster, version: ProtocolVersion, id: &str) {
    let options = ConnectOptions::persistent(id, version);
    let mut client = connect(cluster, &options).await;
    assert!(client.session_present(), "{id}");
    let mut found = Vec::new();
    for _ in 0..3 {
        found.push(match client.recv().await.unwrap() {
            Packet::Publish(publish) => {
                assert!(publish.dup, "{id}: {publish:?}");
                let number = publish.packet_id.map_or(0, codec::PacketId::get);
                (number, String::from_utf8(publish.payload.to_vec()).unwrap())
            }
            Packet::Pubrel(pubrel) => (pubrel.packet_id.get(), "PUBREL".to_owned()),
            packet => panic!("{id}: {packet:?}"),
        });
    }
    found.sort();
    let expected = [(2, "one/1"), (3, "PUBREL"), (4, "two/1")];
    assert_eq!(
        found,
        expected.map(|(number, what)| (number, what.to_owned()))
    );
    client.pubcomp(3).await;
    client.puback(2).await;
    client.pubrec(4).await;
    client.expect_pubrel(4).await;
    client.pubcomp(4).await;
    client.commit_barrier().await;
    client.disconnect().await;
}

fn will(id: &str) -> Will {
    Sent::new("wills", id, Qos::AtLeastOnce).will(WILL_DELAY_S)
}

/// Leaves everything behind that a shard stores.
pub(super) async fn begin(cluster: &Cluster) {
    let shards = cluster.shards();
    for (version, _, id) in client_ids("queue", shards) {
        begin_queue(cluster, version, &id).await;
    }
    for (version, _, id) in client_ids("flight", shards) {
        begin_flight(cluster, version, &id).await;
    }
    for (version, _, id) in client_ids("owned", shards) {
        let options = with_user(ConnectOptions::persistent(&id, version), OWNER);
        connect(cluster, &options).await.disconnect().await;
    }
    for (version, _, id) in client_ids("will", shards) {
        if version == ProtocolVersion::V5 {
            let options = ConnectOptions::persistent(&id, version).will(will(&id));
            connect(cluster, &options).await.abandon();
        }
    }
    let mut sender = publisher(cluster, 1, "keeper", ProtocolVersion::V5).await;
    for (_, _, id) in client_ids("retained", shards) {
        let kept = Sent::new(&format!("retained/{id}"), &id, Qos::AtLeastOnce).retained();
        kept.publish(&mut sender, 1).await;
    }
    sender.disconnect().await;
}

/// Finds it all again, and goes on with it.
pub(super) async fn go_on(cluster: &Cluster) {
    let shards = cluster.shards();
    for (version, _, id) in client_ids("queue", shards) {
        go_on_queue(cluster, version, &id).await;
    }
    for (version, _, id) in client_ids("flight", shards) {
        go_on_flight(cluster, version, &id).await;
    }
    for (version, _, id) in client_ids("owned", shards) {
        let client = connect_as_owner(cluster, version, &id).await;
        assert!(client.session_present(), "{id}");
    }
    go_on_wills(cluster).await;
    go_on_retained(cluster).await;
}

/// The same after a restore, which reports Session Present 0 once and resets all packet ids.
pub(super) async fn go_on_restored(cluster: &Cluster) {
    let queued = ["half", "one/0", "one/1", "shared", "two/0", "two/1"];
    let unacknowledged = ["one/1", "two/1"];
    for (prefix, expected) in [("queue", &queued[..]), ("flight", &unacknowledged)] {
        for (version, _, id) in client_ids(prefix, cluster.shards()) {
            let mut client = connect(cluster, &ConnectOptions::persistent(&id, version)).await;
            assert!(!client.session_present(), "{id}");
            let mut found = texts(&take(&mut client, expected.len()).await);
            found.sort();
            assert_eq!(found, expected, "{id}");
        }
    }
    for (version, _, id) in client_ids("owned", cluster.shards()) {
        connect_as_owner(cluster, version, &id).await;
    }
    go_on_wills(cluster).await;
    go_on_retained(cluster).await;
}

/// Verifies first that another user cannot take the session.
async fn connect_as_owner(cluster: &Cluster, version: ProtocolVersion, id: &str) -> Client {
    let options = ConnectOptions::persistent(id, version);
    let stranger = with_user(options.clone(), STRANGER);
    let code = refused(cluster, other_node(cluster), &stranger).await;
    assert_eq!(code, Some(ReasonCode::NotAuthorized), "{id}");
    connect(cluster, &with_user(options, OWNER)).await
}

async fn go_on_retained(cluster: &Cluster) {
    let shards = cluster.shards();
    for version in VERSIONS {
        let mut reader = publisher(cluster, other_node(cluster), "reader", version).await;
        reader.subscribe("retained/#", Qos::AtLeastOnce).await;
        let mut expected: Vec<_> = client_ids("retained", shards)
            .into_iter()
            .map(|(_, _, id)| id)
            .collect();
        let mut found = texts(&take(&mut reader, expected.len()).await);
        expected.sort();
        found.sort();
        assert_eq!(found, expected);
        reader.disconnect().await;
    }
}

/// The wills still wait: they are due when their sessions end.
async fn go_on_wills(cluster: &Cluster) {
    let version = ProtocolVersion::V5;
    let mut watcher = publisher(cluster, other_node(cluster), "watcher", version).await;
    watcher.subscribe("wills", Qos::AtLeastOnce).await;
    assert!(publishes(&watcher.ping_barrier().await).is_empty());
    for (_, _, id) in client_ids("will", cluster.shards())
        .into_iter()
        .filter(|(of, ..)| *of == version)
    {
        let options = ConnectOptions::transient(&id, version);
        let client = connect(cluster, &options).await;
        assert!(!client.session_present(), "{id}");
        assert_eq!(watcher.take_message().await.payload, id);
    }
    assert!(publishes(&watcher.ping_barrier().await).is_empty());
}
