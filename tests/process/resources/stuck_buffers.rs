//! Many connections that each hold a little cannot keep the budget for buffers full.

use std::num::NonZeroU16;
use std::time::Duration;

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos};
use testkit::ports::Port;
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass, wait_until, wire};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::options;
use crate::transports::{listener, tls};

const LIMITS: &str = "buffers_max_bytes = \"4MiB\"";
const BUFFERS_MAX_BYTES: f64 = 4.0 * 1024.0 * 1024.0;
/// With about 12 KB of the budget each, these clients exceed the limit.
const STUCK_CLIENTS: u32 = 450;
const IN_TIME: Duration = Duration::from_secs(40);
const VERSION: ProtocolVersion = ProtocolVersion::V5;

async fn start(name: &'static str) -> Cluster {
    let single = ClusterOptions {
        nodes: 1,
        limits: LIMITS,
        ..options()
    };
    Cluster::start(name, single).await
}

async fn connect(cluster: &Cluster, client_id: &str) -> Bulk {
    Bulk::connect(
        cluster.mqtt(1),
        &ConnectOptions::transient(client_id, VERSION),
    )
    .await
}

fn payloads(count: usize, bytes: usize) -> impl Iterator<Item = Bytes> {
    std::iter::repeat_n(Bytes::from(vec![b'x'; bytes]), count)
}

/// Connects clients that send the first 9,000 bytes of a packet of 15 KB.
async fn start_uploads(cluster: &Cluster) -> Vec<Bulk> {
    let publish = message("t", Qos::AtMostOnce, 0, Bytes::from(vec![b'x'; 15_000]));
    let packet = wire::encode(&Packet::Publish(publish), VERSION);
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        stuck.push(connect(cluster, &format!("stuck-{number}")).await);
    }
    for client in &mut stuck {
        assert!(client.write(&packet[..9_000]).await);
    }
    stuck
}

async fn assert_recovers(cluster: &Cluster) {
    assert_recovers_below(cluster, BUFFERS_MAX_BYTES).await;
}

/// Checks that the node closes enough of the stuck clients to accept a large message at the first attempt.
async fn assert_recovers_below(cluster: &Cluster, buffers_max_bytes: f64) {
    let closed = async || {
        let name = "holdfast_connections_closed_total";
        cluster.metric(1, name, ("reason", "overload")).await
    };
    wait_until("stuck clients are closed", IN_TIME, async || {
        let samples = cluster.metrics(1).await;
        let used = samples
            .iter()
            .find(|it| it.name == "holdfast_buffers_bytes");
        closed().await > 0.0 && used.is_some_and(|it| it.value < buffers_max_bytes * 0.8)
    })
    .await;
    let mut publisher = connect(cluster, "large").await;
    assert!(publisher.is_acknowledged(100_000).await);
    assert!(closed().await < f64::from(STUCK_CLIENTS));
}

/// Like [`assert_recovers`], while each of the `clients` keeps sending these `bytes`.
async fn assert_recovers_while_sending(cluster: &Cluster, clients: &mut [Bulk], bytes: &[u8]) {
    let trickle = async {
        loop {
            for client in &mut *clients {
                client.write(bytes).await;
            }
            let_pass(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = assert_recovers(cluster) => {}
        () = trickle => {}
    }
}

#[tokio::test]
async fn subscribers_with_short_queues_are_closed_if_they_fill_the_budget() {
    let cluster = start("subscribers_with_short_queues_are_closed_if_they_fill_the_budget").await;
    let filters = ["all".to_owned()];
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        let options =
            ConnectOptions::transient(format!("stuck-{number}"), VERSION).receive_maximum(1);
        let mut subscriber = Bulk::connect(cluster.mqtt(1), &options).await;
        subscriber.subscribe(&filters, Qos::AtLeastOnce).await;
        stuck.push(subscriber);
    }
    let mut healthy = connect(&cluster, "healthy").await;
    healthy.subscribe(&filters, Qos::AtLeastOnce).await;
    let mut publisher = connect(&cluster, "publisher").await;

    let published = publisher.publish("all", 1, payloads(12, 1_000)).await;
    assert_eq!(published.acknowledged, 12);
    assert_recovers(&cluster).await;

    let published = publisher.publish("all", 1, payloads(1, 10)).await;
    assert_eq!(published.acknowledged, 1);
    for _ in 0..13 {
        assert!(healthy.take().await.is_some());
    }
}

#[tokio::test]
async fn short_unfinished_packets_are_closed_if_they_fill_the_budget() {
    let cluster = start("short_unfinished_packets_are_closed_if_they_fill_the_budget").await;
    let _stuck = start_uploads(&cluster).await;
    assert_recovers(&cluster).await;
}

#[tokio::test]
async fn stalls_that_start_at_different_times_do_not_leave_the_budget_nearly_full() {
    /// Each of these holds 12 KiB of the budget, and together they exceed it by 2%.
    const CLIENTS: usize = 348;
    const EARLY_CLIENTS: usize = 15;
    let name = "stalls_that_start_at_different_times_do_not_leave_the_budget_nearly_full";
    let cluster = start(name).await;
    let mut stuck = Vec::new();
    for number in 0..CLIENTS {
        stuck.push(connect(&cluster, &format!("stuck-{number}")).await);
    }
    let mut publish = message(&"t".repeat(9_000), Qos::AtMostOnce, 0, Bytes::new());
    publish.topic_alias = Some(NonZeroU16::MIN);
    let publish = Packet::Publish(publish);
    for (number, client) in stuck.iter_mut().enumerate() {
        if number == EARLY_CLIENTS {
            let_pass(Duration::from_secs(2)).await;
        }
        client.send(&publish).await;
    }
    assert_recovers(&cluster).await;
}

#[tokio::test]
async fn active_clients_with_long_aliases_are_closed_if_they_fill_the_budget() {
    let cluster =
        start("active_clients_with_long_aliases_are_closed_if_they_fill_the_budget").await;
    let mut clients = Vec::new();
    for number in 0..STUCK_CLIENTS {
        let mut client = connect(&cluster, &format!("device-{number}")).await;
        let mut publish = message(&"t".repeat(9_000), Qos::AtMostOnce, 0, Bytes::new());
        publish.topic_alias = Some(NonZeroU16::MIN);
        client.send(&Packet::Publish(publish)).await;
        clients.push(client);
    }
    assert_recovers_while_sending(
        &cluster,
        &mut clients,
        &wire::encode(&Packet::Pingreq, VERSION),
    )
    .await;
}

#[tokio::test]
async fn paused_publishers_leave_room_in_the_budget() {
    let name = "paused_publishers_leave_room_in_the_budget";
    let single = ClusterOptions {
        nodes: 1,
        limits: "buffers_max_bytes = \"4MiB\"\npublish_rate = 1",
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let publish = message("t", Qos::AtLeastOnce, 1, Bytes::from(vec![b'x'; 150]));
    let batch = wire::encode(&Packet::Publish(publish), VERSION).repeat(75);
    let mut paused = Vec::new();
    for number in 0..STUCK_CLIENTS {
        paused.push(connect(&cluster, &format!("paused-{number}")).await);
    }
    for client in &mut paused {
        assert!(client.write(&batch).await);
        assert!(matches!(client.recv().await, Some(Packet::Puback(_))));
    }
    let mut publisher = connect(&cluster, "large").await;
    assert!(publisher.is_acknowledged(100_000).await);
}

#[tokio::test]
async fn a_decrypted_record_counts_only_once_while_its_publisher_is_paused() {
    /// The budget has room for one record of each client, but not for two.
    const CLIENTS: usize = 220;
    let name = "a_decrypted_record_counts_only_once_while_its_publisher_is_paused";
    let directory = tempfile::tempdir().unwrap();
    let (files, port) = (tls::Files::new(directory.path()), Port::reserve());
    let single = ClusterOptions {
        nodes: 1,
        listeners: listener("mqtts", &port, &files.server()),
        limits: "buffers_max_bytes = \"4MiB\"\npublish_rate = 1",
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let connector = tls::connector(&files.authority, None, &tls::BOTH);
    let publish = message("t", Qos::AtLeastOnce, 1, Bytes::from(vec![b'x'; 150]));
    let batch = wire::encode(&Packet::Publish(publish), VERSION).repeat(75);
    let mut paused = Vec::new();
    for number in 0..CLIENTS {
        let mut stream = tls::connected(&port, &connector, &format!("paused-{number}")).await;
        stream.write_all(&batch).await.unwrap();
        paused.push(stream);
    }
    for stream in &mut paused {
        // These bytes include the third PUBACK, which the rate limit delays by two seconds.
        let mut responses = [0; 15];
        let read = timeout(IN_TIME, stream.read_exact(&mut responses)).await;
        read.expect("the client is acknowledged in time").unwrap();
    }
    let closed = "holdfast_connections_closed_total";
    let closed = cluster.metric(1, closed, ("reason", "overload")).await;
    assert!(closed < 1.0, "{closed}");
}

#[tokio::test]
async fn a_trickle_of_bytes_does_not_protect_an_unfinished_packet() {
    let cluster = start("a_trickle_of_bytes_does_not_protect_an_unfinished_packet").await;
    let mut stuck = start_uploads(&cluster).await;
    assert_recovers_while_sending(&cluster, &mut stuck, b"x").await;
}

#[tokio::test]
async fn a_publisher_that_waits_for_its_rate_limit_is_not_taken_for_stalled() {
    /// At the rate below, these messages wait for longer than a stalled client may.
    const MESSAGES: usize = 100;
    let name = "a_publisher_that_waits_for_its_rate_limit_is_not_taken_for_stalled";
    let single = ClusterOptions {
        nodes: 1,
        limits: "buffers_max_bytes = \"4MiB\"\npublish_rate = 10",
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let mut subscriber = connect(&cluster, "subscriber").await;
    subscriber
        .subscribe(&["all".to_owned()], Qos::AtMostOnce)
        .await;
    let mut publisher = connect(&cluster, "publisher").await;
    let publish = message("all", Qos::AtMostOnce, 0, Bytes::from(vec![b'x'; 150]));
    let packet = wire::encode(&Packet::Publish(publish), VERSION);
    assert!(publisher.write(&packet.repeat(MESSAGES)).await);

    let _stuck = start_uploads(&cluster).await;
    assert_recovers(&cluster).await;
    for _ in 0..MESSAGES {
        assert!(subscriber.take().await.is_some());
    }
}

#[tokio::test]
async fn subscribers_with_one_message_each_are_closed_if_they_fill_the_budget() {
    let name = "subscribers_with_one_message_each_are_closed_if_they_fill_the_budget";
    let single = ClusterOptions {
        nodes: 1,
        limits: "buffers_max_bytes = \"1MiB\"",
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let mut publisher = connect(&cluster, "publisher").await;
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        let name = format!("stuck-{number}");
        let options = ConnectOptions::transient(&name, VERSION).receive_maximum(1);
        let mut subscriber = Bulk::connect(cluster.mqtt(1), &options).await;
        let filters = std::slice::from_ref(&name);
        subscriber.subscribe(filters, Qos::AtLeastOnce).await;
        stuck.push((name, subscriber));
    }
    for (name, _) in &stuck {
        // The first message fills the window, and the second one waits.
        let published = publisher.publish(name, 1, payloads(2, 3_000)).await;
        assert_eq!(published.acknowledged, 2);
    }
    assert_recovers_below(&cluster, 1024.0 * 1024.0).await;
}

#[tokio::test]
async fn unfinished_tls_records_count_toward_the_budget() {
    let name = "unfinished_tls_records_count_toward_the_budget";
    let directory = tempfile::tempdir().unwrap();
    let (files, port) = (tls::Files::new(directory.path()), Port::reserve());
    let single = ClusterOptions {
        nodes: 1,
        listeners: listener("mqtts", &port, &files.server()),
        limits: LIMITS,
        ..options()
    };
    let cluster = Cluster::start(name, single).await;
    let connector = tls::connector(&files.authority, None, &tls::BOTH);
    let mut stuck = Vec::new();
    for number in 0..STUCK_CLIENTS {
        let client_id = format!("stuck-{number}");
        let (mut socket, _) = tls::connected(&port, &connector, &client_id)
            .await
            .into_inner();
        let record = tls::unfinished_record(12_000);
        socket.write_all(&record).await.unwrap();
        stuck.push(socket);
    }
    assert_recovers(&cluster).await;
}

#[tokio::test]
async fn the_start_of_a_packet_does_not_keep_the_packet_before_it_in_memory() {
    const CLIENTS: u64 = 500;
    const PAYLOAD_BYTES: u32 = 500_000;
    let cluster = start("the_start_of_a_packet_does_not_keep_the_packet_before_it_in_memory").await;
    let payload = Bytes::from(vec![b'x'; PAYLOAD_BYTES.try_into().unwrap()]);
    let publish = message("t", Qos::AtLeastOnce, 1, payload);
    let mut bytes = wire::encode(&Packet::Publish(publish), VERSION).to_vec();
    bytes.push(bytes[0]);
    let peak_before = cluster.peak_resident_bytes(1);
    let mut stuck = Vec::new();
    for number in 0..CLIENTS {
        let mut client = connect(&cluster, &format!("stuck-{number}")).await;
        assert!(client.write(&bytes).await);
        assert!(matches!(client.recv().await, Some(Packet::Puback(_))));
        stuck.push(client);
    }
    let growth = cluster.peak_resident_bytes(1) - peak_before;
    let all_packets = CLIENTS * u64::from(PAYLOAD_BYTES);
    assert!(growth < all_packets / 4, "{growth} bytes");
}
