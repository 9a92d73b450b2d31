//! `mqtt.max_packet_size` allows a message whose copies would exceed the memory of the nodes.

use bytes::Bytes;
use codec::{Packet, ProtocolVersion, Qos, ReasonCode};
use testkit::{Cluster, ClusterOptions, ConnectOptions, skip};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::LIMIT_BYTES;
use super::groups::MemoryGroups;
use crate::harness::bulk::{Bulk, message};
use crate::harness::scene::options;

const VERSION: ProtocolVersion = ProtocolVersion::V5;

/// Starts three small nodes. Returns `None` if this machine cannot limit their memory.
async fn start(name: &'static str, shards: u16) -> Option<(MemoryGroups, Cluster)> {
    let small = ClusterOptions {
        shards,
        limits: "[mqtt]\nmax_packet_size = \"256MiB\"",
        alone: true,
        ..options()
    };
    let groups = match MemoryGroups::create(&small, LIMIT_BYTES) {
        Ok(groups) => groups,
        Err(error) => {
            skip(name, &error.to_string());
            return None;
        }
    };
    let binary = groups.launcher();
    let cluster = Cluster::start(name, ClusterOptions { binary, ..small }).await;
    Some((groups, cluster))
}

/// Publishes so many MiB to an offline session, and returns the code of the PUBACK.
async fn publish(cluster: &Cluster, mebibytes: usize, retain: bool) -> ReasonCode {
    let gateway = ConnectOptions::persistent("gateway", VERSION);
    let mut gateway = Bulk::connect(cluster.mqtt(1), &gateway.clean_start(true)).await;
    let filters = ["firmware".to_owned()];
    gateway.subscribe(&filters, Qos::AtLeastOnce).await;
    gateway.disconnect().await;

    let options = ConnectOptions::transient("cloud", VERSION);
    let mut client = Bulk::connect(cluster.mqtt(2), &options).await;
    let payload = Bytes::from(vec![b'x'; mebibytes << 20]);
    let mut publish = message("firmware", Qos::AtLeastOnce, 1, payload);
    publish.retain = retain;
    client.send(&Packet::Publish(publish)).await;
    match client.recv().await {
        Some(Packet::Puback(ack)) => ack.reason_code,
        other => panic!("{other:?} instead of PUBACK"),
    }
}

#[tokio::test]
async fn a_message_is_rejected_if_its_copies_do_not_fit() {
    let name = "a_message_is_rejected_if_its_copies_do_not_fit";
    let Some((groups, cluster)) = start(name, 1).await else {
        return;
    };
    let code = publish(&cluster, 100, false).await;
    assert_eq!(code, ReasonCode::QuotaExceeded);
    assert_eq!(publish(&cluster, 25, false).await, ReasonCode::Success);
    assert_eq!(groups.oom_kills(), 0);
}

#[tokio::test]
async fn a_retained_message_is_rejected_if_the_copies_of_all_shards_do_not_fit() {
    let name = "a_retained_message_is_rejected_if_the_copies_of_all_shards_do_not_fit";
    let Some((groups, cluster)) = start(name, 8).await else {
        return;
    };
    let code = publish(&cluster, 20, true).await;
    assert_eq!(code, ReasonCode::QuotaExceeded);
    assert_eq!(publish(&cluster, 20, false).await, ReasonCode::Success);
    assert_eq!(groups.oom_kills(), 0);
}

#[tokio::test]
async fn the_admin_api_rejects_a_body_that_cannot_fit_at_its_header() {
    let name = "the_admin_api_rejects_a_body_that_cannot_fit_at_its_header";
    let Some((_groups, cluster)) = start(name, 1).await else {
        return;
    };
    let head = "POST /api/v1/publish HTTP/1.1\r\nhost: localhost\r\n\
                content-type: application/json\r\ncontent-length: 200000000\r\n\r\n";
    let mut stream = TcpStream::connect(cluster.admin(1)).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 413");
}

#[tokio::test]
async fn a_packet_that_cannot_fit_is_rejected_at_its_header() {
    let name = "a_packet_that_cannot_fit_is_rejected_at_its_header";
    let Some((groups, cluster)) = start(name, 1).await else {
        return;
    };
    let unsubscribe_of_100_mib = [0xA2, 0x80, 0x80, 0x80, 50];
    let publish_of_250_mib = [0x32, 0x80, 0x80, 0x80, 125];
    for header in [unsubscribe_of_100_mib, publish_of_250_mib] {
        let options = ConnectOptions::persistent("hub", VERSION);
        let mut client = Bulk::connect(cluster.mqtt(2), &options).await;
        assert!(client.write(&[&header[..], &[1; 4096]].concat()).await);
        let Some(Packet::Disconnect(disconnect)) = client.recv().await else {
            panic!("expected DISCONNECT");
        };
        assert_eq!(disconnect.reason_code, ReasonCode::QuotaExceeded);
    }
    assert_eq!(groups.oom_kills(), 0);
}
